"""Compares random ACL rules, and random requests under them, with Redis.

    python -m tests.support.differential.access --rules 5000 [--seed 1]

Each ACL SETUSER must give the same reply and the same user, apart from password hashes and the
display of command rules. Requests must then be allowed or denied alike, for the same reason.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections import Counter
from random import Random
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.acl.command_sets import CATEGORIES, CONTAINERS, NAMES
from raftkv.kv.acl.setuser import prepared
from raftkv.kv.acl.users import User
from tests.support.differential.catalog import CATALOG
from tests.support.differential.draw import Draw, Words
from tests.support.differential.redis_process import Failed, RedisConnection, running_redis

_NAME: Final = b"somebody"
_PLAIN: Final = [
    "on", "off", "nopass", "resetpass", "allkeys", "resetkeys", "allchannels", "resetchannels",
    "allcommands", "nocommands", "clearselectors", "reset", "~*", "&*", "+@all", "-@all", "ON",
    "AllKeys", "sanitize-payload",
]  # fmt: skip
_PATTERNS: Final = ["a*", "b", "*b", "[ab]", "?", "{t}*", "ab*", "*", "", "[^a]*", "\\*"]
# Rules that are rejected or have no effect.
_WRONG: Final = [
    "foo", "+", "-", "+foo", "-foo", "+@foo", "%", "%~a", "%RR~a", "%X~a", "~a\tb", "&a b", "+get|",
    "+client|", "+client|foo", "-select|0", "+config|get|x", "+get|a|b", "#12", "!12", "<no", ")",
    "(on)", "((~a))", "(+foo)", "(~* ~a)", "", "+@", "-@read|x",
]  # fmt: skip
_REQUESTS: Final = [
    "publish a x", "publish b x", "spublish a x", "subscribe a b", "subscribe b", "ssubscribe a",
    "psubscribe a*", "psubscribe b", "unsubscribe a", "client id", "client kill 1", "config get x",
    "config set a b", "client list", "ping", "echo a", "select 0", "select 1", "multi", "exec",
    "watch a", "eval x 1 a", "eval_ro x 2 a b", "script load x", "function list", "acl whoami",
    "acl list", "flushall", "flushdb", "swapdb 0 1", "info", "save", "slowlog get", "monitor",
    "keys *", "xread streams a b 0 0", "xreadgroup group g c streams b >", "xadd a * f v",
    "xgroup create a g 0", "xinfo stream b", "pfadd a x", "pfcount a b", "pfmerge a b", "auth x",
    "command count", "memory usage a", "object encoding b", "readonly", "cluster info", "reset",
    "wait 0 0", "type a", "role", "lastsave", "time", "hello 3",
]  # fmt: skip
# We deny these in more cases, because the reply could reveal unreadable keys.
_STRICTER: Final = frozenset((b"RANDOMKEY", b"SORT", b"SORT_RO"))


class Access:
    """Generates rules and requests, and compares their effects."""

    def __init__(self, redis: RedisConnection, seed: int) -> None:
        self.redis = redis
        self.random = Random(seed)
        self.draw = Draw(seed, lambda _: "string")
        self.seen: Counter[str] = Counter()
        listed = redis.call(b"COMMAND", b"LIST")
        theirs = {name.decode() for name in listed}
        self.names = sorted(NAMES & theirs)
        self.user = User(1)
        self.acl_checker = AclChecker(self.user)

    def check(self) -> None:
        """Change the user once and send some requests."""
        if self.random.random() < 0.2:
            self._start_anew()
        rules = self._rules()
        expected = self.redis.call(b"ACL", b"SETUSER", _NAME, *rules)
        try:
            user = self.user
            for rule in prepared(user, rules, bytes(16)):
                user = user.with_rule(rule, checks_names=False)
            self.user = user
            actual = "OK"
        except CommandError as error:
            actual = error.message
        self.seen["refused" if isinstance(expected, Failed) else "taken"] += 1
        assert _without_secret(expected.text) == actual.replace("(redacted)", ""), rules
        self._check_user(rules)
        self.acl_checker = AclChecker(self.user)
        for _ in range(5):
            self._check_request(self._request())

    def _start_anew(self) -> None:
        self.redis.call(b"ACL", b"DELUSER", _NAME)
        self.user = User(1)

    def _check_user(self, rules: Words) -> None:
        found = self.redis.call(b"ACL", b"GETUSER", _NAME)
        if found is None:
            return
        described = dict(zip(found[::2], found[1::2], strict=True))
        flags = [flag for flag in described[b"flags"] if b"payload" not in flag]
        assert flags == self.user.flags(), rules
        assert len(described[b"passwords"]) == len(self.user.passwords), rules
        own, *others = self.user.selectors
        assert described[b"keys"] == own.shown_keys(), rules
        assert described[b"channels"] == own.shown_channels(), rules
        for theirs, ours in zip(described[b"selectors"], others, strict=True):
            assert theirs[3] == ours.shown_keys(), rules
            assert theirs[5] == ours.shown_channels(), rules

    def _check_request(self, words: Words) -> None:
        if words[0].upper() in _STRICTER or not self.redis.call(b"ACL", b"GETUSER", _NAME):
            return
        expected = self.redis.call(b"ACL", b"DRYRUN", _NAME, *words)
        if isinstance(expected, Failed):
            return  # The request itself is invalid.
        refusal = self.acl_checker.refusal(words)
        actual = b"OK"
        if refusal is not None:
            # Redis shows a name up to its first NUL.
            shown = refusal._replace(subject=refusal.subject.split(b"\0", 1)[0])
            actual = shown.explanation(b"")
        self.seen["allowed" if refusal is None else refusal.reason] += 1
        theirs = expected if isinstance(expected, bytes) else expected.text.encode()
        if theirs != actual:
            # Redis finds no keys if their count is invalid.
            keys = self.redis.call(b"COMMAND", b"GETKEYS", *words)
            assert isinstance(keys, Failed), (words, self.user.rules(), theirs, actual)

    # --------------------------------------------------------------- generators

    def _rules(self) -> Words:
        return [self._rule() for _ in range(self.random.randint(1, 5))]

    def _rule(self) -> bytes:
        random, number = self.random, self.random.random()
        if number < 0.05:
            return random.choice(_WRONG).encode()
        if number < 0.07:
            return random.choice((b">", b"<")) + random.choice((b"pw", b"other"))
        if number < 0.2:
            return random.choice(_PLAIN).encode()
        if number < 0.3:
            inside = [self._of_selector() for _ in range(random.randint(0, 3))]
            return b"(%b)" % b" ".join(inside)
        return self._of_selector()

    def _of_selector(self) -> bytes:
        random = self.random
        kind = random.choice(("keys", "channels", "command", "command", "category", "category"))
        if kind == "keys":
            return (random.choice(("~", "~", "%R~", "%W~", "%rw~")) + self._pattern()).encode()
        if kind == "channels":
            return ("&" + self._pattern()).encode()
        sign = random.choice("++-")
        if kind == "category":
            return (sign + "@" + random.choice(CATEGORIES[: CATEGORIES.index("json")])).encode()
        name = random.choice(self.names)
        if sign == "+" and "|" not in name and name not in CONTAINERS and random.random() < 0.1:
            name += "|" + random.choice(("0", "A", "b"))
        return (sign + name).encode()

    def _pattern(self) -> str:
        return self.random.choice(_PATTERNS)

    def _request(self) -> Words:
        if self.random.random() < 0.4:
            return [word.encode() for word in self.random.choice(_REQUESTS).split()]
        name = self.random.choice(sorted(CATALOG))
        self.draw.begin(name)
        return [name.upper().encode(), *CATALOG[name](self.draw)]


def _without_secret(text: str) -> str:
    """Return a Redis error with any possible password removed."""
    head, quote, rest = text.partition("modifier '")
    if rest[:1] in ("<", ">", "#", "!"):
        return f"{head}{quote}{rest[0]}'{rest.partition(chr(39))[2]}"
    return text


def main() -> int:
    parser = argparse.ArgumentParser(description="Compare rules of access with redis-server.")
    parser.add_argument("--rules", type=int, default=5000, help="changes of a user")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--redis-server", default=shutil.which("redis-server"))
    arguments = parser.parse_args()
    if arguments.redis_server is None:
        parser.error("there is no redis-server on this machine")
    with running_redis(arguments.redis_server) as redis:
        access = Access(redis, arguments.seed)
        for _ in range(arguments.rules):
            access.check()
    print(f"{arguments.rules} changes, all alike: {dict(access.seen)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
