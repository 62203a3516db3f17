"""After any write command and one pass, the target equals the source, in both directions."""

import contextlib
import random

import pytest

from raftkv.kv.catalog.table import ROWS
from raftkv.migrate.live import hot_collections
from raftkv.migrate.live import server as live_server
from raftkv.migrate.live.cluster import ClusterSource, ClusterTarget
from raftkv.migrate.live.copier import Copier
from raftkv.migrate.live.errors import BeginAgainError
from raftkv.migrate.live.server import LiveServer
from raftkv.migrate.live.targets import RedisTarget
from tests.support.cluster.moves import (
    EVERY_DATABASE,
    Redis,
    address_of,
    differences,
    plan_of,
    servers,
)
from tests.support.cluster.wire import Wire
from tests.support.sweep.cases import cases_of
from tests.support.sweep.examples import LIBRARY
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TOKEN = 7
WRITES = [
    row
    for row in ROWS
    if ("write" in row.flags or row.name == "PFCOUNT")
    and not row.name.startswith(("KV|", "RAFT|", "FT.", "JSON."))
]
SCRIPT = "redis.call('SELECT', 1) return redis.call('RPUSH', KEYS[1], 'x')"
DIRECTIONS = pytest.mark.parametrize("is_inward", [True, False], ids=["in", "out"])


class Pair:
    """A copier between a Redis and the cluster, and a plain connection to each."""

    def __init__(self, cluster, redis, stack, is_inward):
        self._stack, self._is_inward = stack, is_inward
        self._plan = plan_of(cluster, redis, stack, is_inward=is_inward)
        self._leader = cluster.wait_for_leader().client
        wires = [stack.enter_context(Wire(one)) for one in (redis.address, self._leader)]
        number = wires[1].call("RAFT", "MOVESTATE")[0]
        wires[1].call("RAFT", "MOVESET", number, TOKEN, 0xFFFF * is_inward, "", "")
        self.source, self.target = wires if is_inward else wires[::-1]
        self._connections = stack.enter_context(contextlib.ExitStack())
        self.restarts = -1
        self._begin()

    def _begin(self):
        self._connections.close()
        clients, redis = self._plan.clients, LiveServer(self._plan.address)
        self._connections.callback(redis.close)
        if self._is_inward:
            sides = redis, ClusterTarget(clients, EVERY_DATABASE, TOKEN)
        else:
            node = ClusterSource(address_of(self._leader), clients, None, TOKEN)
            self._connections.callback(node.close)
            sides = node, RedisTarget(redis, EVERY_DATABASE)
        self.copier = Copier(*sides, EVERY_DATABASE)
        self.restarts += 1
        list(self.copier.copy_all())
        self.copier.catch_up()

    def after(self, *requests):
        """Send requests to the source, make one pass, and return the differences."""
        self.replies = self.source.pipeline(list(requests))
        try:
            self.copier.catch_up()
        except BeginAgainError:
            self._begin()
        return differences(self.source, self.target)

    def clear(self):
        for database in (1, 0):
            keys = self.source.pipeline([("SELECT", database), ("KEYS", "*")])[1]
            self.source.call("DEL", "none", *keys)


@pytest.fixture(params=servers("redis-8.8"))
def server(request):
    return request.param


@pytest.fixture
def pair(cluster, tmp_path, server, is_inward):
    with Redis(tmp_path, server=server) as redis, contextlib.ExitStack() as stack:
        yield Pair(cluster, redis, stack, is_inward)


def sweep(pair, rows):
    """Return the commands that were executed, and those whose result the target has refused."""
    executed, refused = set(), set()
    for row in rows:
        for case in cases_of(row, varied=False):
            may_be_missing = "blocking" not in row.flags
            library = [("FUNCTION", "LOAD", "REPLACE", LIBRARY)] * (row.group == "scripting")
            for fixtures in (case.fixtures() + library, *[[]] * may_be_missing):
                pair.clear()
                assert pair.after(*fixtures) == []
                unequal = pair.after(case.words)
                if not isinstance(pair.replies[0], Exception):
                    executed.add(row.name)
                if pair.copier.obstacles:
                    refused.add(row.name)
                else:
                    assert unequal == [], case.words
    return executed, refused


@pytest.mark.long_except("*-in")
@DIRECTIONS
def test_the_target_equals_the_source_after_every_write_command(pair, server, is_inward):
    executed, refused = sweep(pair, WRITES)

    assert pair.after(("EVAL", SCRIPT, 1, "scripted")) == []
    known = {row.name for row in WRITES if pair.source.call("COMMAND", "INFO", row.name)[0]}
    assert known - executed == set()
    assert len(executed) > 95
    # Only a Redis that lacks a feature cannot hold its results.
    lacking = {"HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT", "HSETEX", "HGETEX", "XNACK"}
    assert refused <= (set() if is_inward or server == "redis-8.8" else lacking)


@pytest.mark.long_except("*-in")
@DIRECTIONS
def test_a_stream_that_is_copied_entry_by_entry_follows_every_command(pair, monkeypatch, server):
    monkeypatch.setattr(live_server, "_STREAM_BYTES", 0)

    executed, refused = sweep(pair, [row for row in WRITES if row.group == "stream"])

    assert {"XADD", "XACK", "XSETID", "XGROUP|DELCONSUMER", "XAUTOCLAIM"} <= executed
    assert refused <= (set() if server == "redis-8.8" else {"XNACK"})


@DIRECTIONS
def test_a_large_stream_that_is_replaced_by_one_with_the_same_ids(pair):
    def entries(key, middle):
        return [
            ("XADD", key, f"{n}-0", "n", middle if n == 500 else "x" * 99) for n in range(1, 999)
        ]

    assert pair.after(*entries("stream", "secret")) == []
    assert pair.after(*entries("redacted", "hidden"), ("RENAME", "redacted", "stream")) == []


def collection_request(choose: random.Random):
    name, number = f"m{choose.randrange(260)}", choose.choice([1, 0.1, "inf", -1e300, 2**60])
    key = choose.choice(["list", "hash", "set", "zset"])
    return choose.choice([
        ("LPUSH", "list", name), ("RPUSH", "list", name, name), ("LPOP", "list"), ("RPOP", "list"),
        ("LSET", "list", choose.randrange(-9, 9), name), ("LREM", "list", 1, name),
        ("HSET", "hash", name, number), ("HSET", "hash", name, ""), ("HDEL", "hash", name),
        ("SADD", "set", name), ("SREM", "set", name), ("ZADD", "zset", number, name),
        ("ZREM", "zset", name), ("PEXPIRE", key, 900_000), ("PERSIST", key),
    ])  # fmt: skip


@DIRECTIONS
def test_only_the_changes_of_a_large_collection_are_written(pair, monkeypatch):
    monkeypatch.setattr(hot_collections, "_LARGE_BYTES", 0)
    choose, names = random.Random(1), [f"m{one}" for one in range(200)]
    pairs = [word for name in names for word in (5, name)]
    assert not pair.after(
        ("RPUSH", "list", *names), ("SADD", "set", *names), ("ZADD", "zset", *pairs),
        ("HSET", "hash", *pairs[::-1]),
    )  # fmt: skip
    put, whole = pair.copier._target.put, []
    pair.copier._target.put = lambda *arguments: whole.append(1) or put(*arguments)

    for _ in range(60):
        requests = [tuple(map(str, collection_request(choose))) for _ in range(8)]
        assert pair.after(*requests) == [], requests

    assert len(whole) < 5
    assert pair.after(("RENAME", "set", "list"), ("DEL", "hash"), ("SET", "zset", 1)) == []
    pair.source.call("PEXPIRE", "list", 2000)
    pair.copier.catch_up()
    pair.source.call("PERSIST", "list")
    wait_until(lambda: not pair.target.call("EXISTS", "list"))
    assert pair.after(("SADD", "list", "new")) == []


def stream_request(choose: random.Random, last: int):
    id_, group = f"{choose.randint(max(last - 12, 1), last + 1)}-0", choose.choice("gh")
    consumer = choose.choice("abc")
    rare = [
        ("DEL", "s"), ("XGROUP", "DESTROY", "s", group), ("XGROUP", "SETID", "s", group, id_),
        ("XGROUP", "DELCONSUMER", "s", group, consumer), ("XTRIM", "s", "MAXLEN", 0),
        ("PEXPIRE", "s", 900_000), ("PERSIST", "s"), ("RENAME", "other", "s"),
    ]  # fmt: skip
    return choose.choice([
        *[("XADD", "s", f"{last + 1}-0", "n", choose.random())] * 4,
        ("XADD", "other", f"{last + 1}-0", "n", choose.random()),
        *[("XREADGROUP", "GROUP", group, consumer, "COUNT", 3, "STREAMS", "s", ">")] * 2,
        ("XREADGROUP", "GROUP", group, consumer, "STREAMS", "s", 0), ("XACK", "s", group, id_),
        ("XCLAIM", "s", group, consumer, 0, id_), ("XAUTOCLAIM", "s", group, consumer, 0, id_),
        ("XDEL", "s", id_), ("XTRIM", "s", "MAXLEN", 10), choose.choice(rare),
        ("XGROUP", "CREATE", "s", group, 0, "MKSTREAM"),
    ])  # fmt: skip


@pytest.mark.long_except("*-in")
@DIRECTIONS
def test_a_stream_follows_random_changes_also_in_the_middle_of_a_pass(pair, monkeypatch):
    monkeypatch.setattr(live_server, "_STREAM_BYTES", 0)
    choose, sent = random.Random(1), []

    def change(count):
        for _ in range(count):
            sent.append(tuple(map(str, stream_request(choose, len(sent)))))
            pair.source.call(*sent[-1])

    for _ in range(150):
        change(choose.randint(1, 12))
        pair.copier._target.before_write = lambda: change(choose.randint(0, 1))
        pair.copier.catch_up()
        pair.copier._target.before_write = lambda: None
        if choose.random() < 0.7:
            assert (pair.after(), pair.copier.obstacles) == ([], []), sent[-25:]
    assert pair.restarts == 0


@pytest.mark.parametrize(("server", "is_inward"), [("redis-7.0", False)])
def test_a_node_names_each_of_many_keys_that_change_at_once(pair):
    assert pair.after(("MSET", *(f"k{one // 2}" for one in range(20_000)))) == []
    assert pair.restarts == 0
