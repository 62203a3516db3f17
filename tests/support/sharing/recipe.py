"""An installed application, with the user and the settings of docs/howto/applications.md."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

import redis

from tests.support.chaos.application import Application
from tests.support.free_ports import free_port
from tests.support.guides import blocks
from tests.support.waiting import wait_until

PAGE = "applications.md"
PATIENCE_S = 180.0
# Gitea, Rspamd and PostgreSQL refuse to run as root.
UNPRIVILEGED = (
    ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"] if os.geteuid() == 0 else []
)
_WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def fetch(url, body=None, headers=(), method=None):
    """Return the body of a successful response. A dict is sent as JSON, and JSON is decoded."""
    headers = dict(headers)
    if isinstance(body, dict):
        body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
    request = urllib.request.Request(url, body, headers, method=method)
    try:
        with _WITHOUT_PROXY.open(request, timeout=PATIENCE_S) as response:
            is_json = response.headers.get_content_type() == "application/json"
            return json.load(response) if is_json else response.read()
    except urllib.error.HTTPError as error:
        with error:
            raise OSError(f"{url}: {error.code} {error.read()[:500]}") from None


class Recipe(Application):
    """The processes of one application. A subclass has the name of its section in the guide.

    Args:
        gateway: The address that takes the place of the guide's.
        program: The path of the application's command.
    """

    def __init__(self, cluster, gateway, program):
        self.name = type(self).__name__
        directory = cluster.directory / self.name
        directory.mkdir()
        super().__init__(cluster, PATIENCE_S, directory)
        self.log = directory / "application.log"
        self.program = Path(program)
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self._gateway_port = gateway.rpartition(":")[2]
        self._servers = []
        # An unprivileged user cannot enter the directory of the test.
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory()))
        if UNPRIVILEGED:
            shutil.chown(self.home, "nobody")
        self.environment = {
            "HOME": str(self.home),
            "PATH": f"{self.program.parent}:{os.environ['PATH']}",
            "LANG": "C.UTF-8",
            "DO_NOT_TRACK": "1",
        }

    def set_up(self):
        """Start the application, and wait until it can work."""

    def work(self, number):
        """Do one job and check its result. The jobs are numbered from 0."""

    def check(self, count):
        """Check that so many jobs have each taken effect once."""

    # ------------------------------------------------------------ for subclasses

    def rules(self):
        """Return the words of the recipe's `ACL SETUSER`."""
        (command,) = blocks(self.name, page=PAGE)
        return command.split()

    def connect(self):
        """Return a client with the recipe's user, in the first of its databases."""
        user, password, database = re.search(
            r"(\w+) on >(\w+) db=(\d+)", " ".join(self.rules())
        ).groups()
        return redis.from_url(
            f"redis://{user}:{password}@127.0.0.1:{self._gateway_port}/{database}"
        )

    def settings(self, language):
        """Return the recipe's blocks in a language, with the port of the gateway."""
        found = blocks(self.name, language, page=PAGE)
        return [block.replace("6379", self._gateway_port) for block in found]

    def write(self, name, text):
        path = self.home / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        return path

    def run(self, *command):
        """Run a command to its end."""
        assert self.start(*command).wait(5 * PATIENCE_S) == 0, self.log_tail()

    def serve(self, *command):
        """Start a process that must not exit."""
        self._servers.append(self.start(*command))

    def log_tail(self):
        return self.log.read_text(errors="replace")[-3000:]

    def wait_until(self, condition, what):
        """Return the first true value of a condition; a failed request counts as false."""

        def holds():
            exited = [server.args for server in self._servers if server.poll() is not None]
            assert not exited, f"exited: {exited}\n{self.log_tail()}"
            with contextlib.suppress(OSError):
                return condition()
            return False

        what = f"{self.name}: {what}"
        return wait_until(holds, what, PATIENCE_S, details=self.log_tail, pause_s=0.05)

    def wait_for_log(self, text):
        self.wait_until(lambda: text.encode() in self.log.read_bytes(), text)

    def wait_for_page(self, url):
        self.wait_until(lambda: fetch(url) is not None, url)
