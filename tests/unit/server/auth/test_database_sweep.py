"""No command of the table lets a bound user see or change another database.

The expectations follow from the roles of the examples' arguments, not from the product's code.
"""

from functools import partial
from typing import NamedTuple

import pytest

from raftkv.kv.acl import checker
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.table import ROWS
from tests.support.planted import assert_catches
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster
from tests.support.sweep.examples import FIXTURES, LIBRARY, SCRIPT, examples, type_of

pytestmark = pytest.mark.usefixtures("cheap_passwords")

# The examples name databases 1 and 3.
DATABASES = (0, 1, 3, 5)
SECRETS = {"m": b"hush", "10": b"7007007"}
IDS = {b"<lease>": b"7", b"<new-lease>": b"8", b"<session>": b"1"}
CALL = b"return redis.call(unpack(ARGV))"
ROUTES = ("direct", "multi", "script", "follower", "gateway")


class Position(NamedTuple):
    """The database that the user is bound to, and the one that its connection is in."""

    own: int
    selected: int


POSITIONS = {"own": Position(5, 5), "unselected": Position(5, 0), "first": Position(0, 0)}


class Sweep:
    def __init__(self, position, route):
        self.position, self.route = position, route
        self.others = [one for one in DATABASES if one != position.own]
        self.cluster = cluster = ServedCluster()
        cluster.set_user("admin", "~* &* +@all")
        cluster.set_user("app", f"~* &* +@all -@admin db={position.own}")
        self.admin = cluster.client("leader", "admin")
        self.as_admin(
            "ACL SETUSER default off",
            [b"FUNCTION", b"LOAD", LIBRARY],
            "KV LEASE GRANT 9000000 ID 7",
        )
        self.pool = ResumedClient(cluster, "admin").pool
        self.kind = self.before = None
        self.executed = 0

    def as_admin(self, *requests):
        replies = self.cluster.ask(self.admin, *requests)
        assert not [reply for reply in replies if isinstance(reply, str)], replies
        return replies

    def fill(self, database, kind, values):
        requests = [f"SELECT {database}", "FLUSHDB"]
        for key in (b"k:1", b"k:2", *([b"k:hush"] if values else [])):
            for words in FIXTURES[kind]:
                words = [key if one is None else values.get(one, one.encode()) for one in words]
                requests.append(words)
        self.as_admin(*requests, [b"SCRIPT", b"LOAD", SCRIPT])

    def state_of_others(self):
        ranges = [(f"SELECT {one}", [b"KV", b"RANGE", b"", b""]) for one in self.others]
        *replies, lease, functions = self.as_admin(
            *(one for pair in ranges for one in pair), "KV LEASE TTL 7", "FUNCTION DUMP"
        )
        return [reply[7] for reply in replies[1::2]], lease[7], functions

    def send(self, words):
        """Send one request on a new connection; return the replies that follow the setup."""
        setup = ["AUTH app any", *(["SELECT 5"] if self.position.selected else [])]
        requests = {
            "multi": ["MULTI", words, "EXEC"],
            "script": [[b"EVAL", CALL, b"0", *words]],
        }.get(self.route, [words])
        if self.route == "gateway":
            client = ResumedClient(self.cluster, "admin", self.pool)
            replies = client.ask(*setup, *requests)
            client.link.lose()
            self.pool = ResumedClient(self.cluster, "admin").pool if client.ended else self.pool
        else:
            client = self.cluster.client("follower" if self.route == "follower" else "leader")
            replies = self.cluster.ask(client, *setup, *requests)
            client.lose()
        assert replies[: len(setup)] == [b"OK"] * len(setup)
        return replies[len(setup) :]

    def check(self, row):
        if self.kind != type_of(row):
            self.kind = type_of(row)
            for database in self.others:
                self.fill(database, self.kind, {} if self.kind == "numbers" else SECRETS)
            self.as_admin("SELECT 3", "KV LEASE ATTACH 7 k:1")
            self.before = self.state_of_others()
        self.fill(self.position.own, self.kind, {})
        self.cluster.sim.run_until(self.cluster.sim.converged)
        for example in examples(row):
            for words, is_foreign in self.variants(example):
                replies = self.send(words)
                shown = repr(replies).encode()
                assert not any(secret in shown for secret in SECRETS.values()), (words, replies)
                assert b"internal error" not in shown, (words, replies)
                if is_foreign and not (row.group == "scripting" or "not_key" in row.key_flags):
                    assert is_refused(replies), (words, replies)
                self.executed += not is_refused(replies)
        assert self.state_of_others() == self.before, row.name

    def variants(self, example):
        """Yield the example, and then each of its names in turn as a stored name of database 3.

        With each comes whether one of its keys certainly is another database's.
        """
        words = [IDS.get(word.text, word.text) for word in example]
        has_keys = any(word.role == "key" for word in example)
        is_elsewhere = self.position.selected != self.position.own
        names_only = words[0] in (b"COMMAND", b"CLUSTER") or words[1:2] in ([b"EVAL"], [b"EVAL_RO"])
        yield words, has_keys and is_elsewhere and not names_only
        for at, word in enumerate(example):
            if word.text.startswith(b"k:"):
                # The position of a range is moved into the selected database instead.
                is_key = word.role == "key" and words[at - 1] != b"FROM" and not names_only
                is_foreign = is_key and not self.position.selected
                yield [*words[:at], prefix_of(3) + word.text, *words[at + 1 :]], is_foreign


def is_refused(replies):
    last = replies[-1] if replies else None
    return isinstance(last, str) or (isinstance(last, list) and [*map(type, last)] == [str])


def run(position, route, rows):
    sweep = Sweep(POSITIONS[position], route)
    for row in sorted(rows, key=type_of):
        sweep.check(row)
    return sweep.executed


@pytest.mark.parametrize(
    ("position", "route"),
    [
        pytest.param(
            position,
            route,
            marks=pytest.mark.slow
            if (position, route) == ("first", "direct")
            else pytest.mark.long,
        )
        for position in POSITIONS
        for route in ROUTES
    ],
)
def test_no_command_reaches_another_database(position, route):
    executed = run(position, route, ROWS)
    # A user whose requests all fail would pass too.
    assert executed > 300 or position == "unselected"


@pytest.mark.long
@pytest.mark.parametrize(
    ("position", "command"),
    [
        ("unselected", "EXISTS"),
        ("unselected", "KV|RANGE"),
        ("unselected", "SET"),
        ("own", "FLUSHALL"),
        ("own", "KV|FLUSHDB"),
        ("first", "SWAPDB"),
        ("own", "FUNCTION|FLUSH"),
    ],
)
def test_the_sweep_finds_a_command_that_skips_the_check(position, command):
    rows = [row for row in ROWS if row.name == command]
    test = partial(run, position, "direct", rows)
    if command == "SWAPDB":
        rows[0] = rows[0]._replace(examples=("0 3",))
    assert_catches(test, checker, "database_uses", lambda _name, _args: ())
