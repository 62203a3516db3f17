"""Rspamd learns and classifies mails with its Bayes filter, limits their rate, and lists them."""

import random

from tests.support.free_ports import free_port
from tests.support.sharing.recipe import UNPRIVILEGED, Recipe, fetch

# Debian's configuration would ask public block lists. This one has only modules that use Redis.
_CONFIG = """
options {{
  {options}
  pidfile = "{home}/pid";
  tempdir = "{home}";
  url_tld = "{home}/suffixes";
  filters = "";
  disable_hyperscan = true;
  disable_monitoring = true;
  dns {{ nameserver = "127.0.0.1:{unused_port}"; }}
}}
redis {{
  {redis}
}}
logging {{ type = "console"; level = "warning"; }}
actions {{ reject = 15; }}
modules {{
  path = "$PLUGINSDIR/history_redis.lua";
  path = "$PLUGINSDIR/ratelimit.lua";
}}
history_redis {{ nrows = 100000; }}
ratelimit {{ rates {{ to {{ bucket {{ burst = 100000; rate = "1 / 1h"; }} }} }} }}
classifier "bayes" {{
  backend = "redis";
  new_schema = true;
  min_learns = 10;
  tokenizer {{ name = "osb"; }}
  cache {{ }}
  statfile {{ symbol = "BAYES_HAM"; spam = false; }}
  statfile {{ symbol = "BAYES_SPAM"; spam = true; }}
}}
worker "normal" {{ bind_socket = "127.0.0.1:{scanner_port}"; count = 1; }}
worker "controller" {{ bind_socket = "127.0.0.1:{port}"; secure_ip = "127.0.0.1"; }}
"""
_KINDS = ("ham", "spam")
# The filter gives no verdict until it has learned some mails of each kind.
_TRAINING = 10
_ENVELOPE = {"From": "sender@example.org", "Rcpt": "recipient@example.net", "IP": "192.0.2.1"}


def _mail(kind, name):
    """Return a mail that begins like all of its kind, and ends like no other."""
    words = [
        "".join(source.choices("abcdefghijklmnopqrstuvwxyz", k=7))
        for source, count in ((random.Random(kind), 60), (random.Random(name), 20))
        for _ in range(count)
    ]
    head = f"From: {_ENVELOPE['From']}\r\nMessage-ID: <{name}>\r\nContent-Type: text/plain"
    return f"{head}\r\n\r\n{' '.join(words)}\r\n".encode()


class Rspamd(Recipe):
    def set_up(self):
        redis, options = self.settings("nginx")
        scanner_port = free_port()
        self._scanner = f"http://127.0.0.1:{scanner_port}"
        self.write("suffixes", "org\nnet\n")
        config = _CONFIG.format(options=options, redis=redis, home=self.home, port=self.port,
                                scanner_port=scanner_port, unused_port=free_port())  # fmt: skip
        places = [f"--var={name}={self.home}" for name in ("DBDIR", "RUNDIR")]
        self.serve(*UNPRIVILEGED, self.program, "-f", *places, "-c", self.write("conf", config))
        self.wait_for_page(f"{self.url}/ping")
        self.wait_for_page(f"{self._scanner}/ping")
        for number in range(_TRAINING):
            self._learn(f"training{number}")

    def _learn(self, name):
        for kind in _KINDS:
            learned = fetch(f"{self.url}/learn{kind}", _mail(kind, f"known.{kind}@{name}"))
            assert learned == {"success": True}

    def work(self, number):
        self._learn(number)
        for kind in _KINDS:
            result = fetch(f"{self._scanner}/checkv2", _mail(kind, f"{kind}@{number}"), _ENVELOPE)
            assert f"BAYES_{kind.upper()}" in result["symbols"], (number, result)

    def check(self, count):
        def listed():
            return [row["message-id"] for row in fetch(f"{self.url}/history")["rows"]]

        scanned = [f"{kind}@{number}" for kind in _KINDS for number in range(count)]
        self.wait_until(lambda: len(listed()) >= len(scanned), "the whole history")
        assert sorted(listed()) == sorted(scanned)
        # Rspamd's own statistics show these counters only after a delay.
        with self.connect() as store:
            learned = [int(store.hget("RS", f"learns_{kind}")) for kind in _KINDS]
        assert learned == [_TRAINING + count] * 2, (learned, count)
