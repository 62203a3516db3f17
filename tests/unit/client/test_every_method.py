"""Every public method of both clients and of what they make, with bytes and with text.

`COMMANDS` is carried out in order by a client, and by a pipeline at once; `OBJECTS` by a
client alone. A public method that is in neither fails `test_no_method_is_left_out`. What a
row gives is written as bytes; with `decode=True` it has to be the same as text.

The other side is the real front-end and the real store, in a process without consensus.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

import raftkv
from raftkv.client.replies import decoded
from tests.support.client.drives import BlockingAsync


class Row(NamedTuple):
    """One call of a command.

    Attributes:
        name: Of the method.
        arguments: For it.
        options: For it.
        gives: The result; or its type, where it is not always the same.
        part: What of the result is compared.
    """

    name: str
    arguments: tuple[Any, ...]
    options: dict[str, Any]
    gives: Any
    part: Callable[[Any], Any]


def row(name: str, *arguments: Any, gives: Any, part: Any = lambda it: it, **options: Any) -> Row:
    return Row(name, arguments, options, gives, part)


FAR_S = 4_000_000_000
ENTRIES = [(b"1-0", {b"f": b"v"})]
SCRIPT = "return ARGV[1]"
DIGEST = hashlib.sha1(SCRIPT.encode()).hexdigest()

COMMANDS = [
    row("flushall", gives=None),
    # Strings and numbers.
    row("set", "k", "v", gives=True),
    row("get", "k", gives=b"v"),
    row("set_get", "k", "w", gives=b"v"),
    row("getset", "k", "v", gives=b"w"),
    row("getex", "k", ex=100, gives=b"v"),
    row("getdel", "k", gives=b"v"),
    row("setnx", "k", "é", gives=True),
    row("setex", "t", 100, "v", gives=None),
    row("psetex", "t", 100_000, "v", gives=None),
    row("mset", {"a": 1, "b": "two"}, gives=None),
    row("msetnx", {"a": 1, "c": 2}, gives=False),
    row("mget", "a", "b", "none", gives=[b"1", b"two", None]),
    row("strlen", "b", gives=3),
    row("append", "b", "!", gives=4),
    row("getrange", "b", 0, 1, gives=b"tw"),
    row("substr", "b", 0, 1, gives=b"tw"),
    row("setrange", "b", 3, "?", gives=4),
    row("incr", "a", gives=2),
    row("decr", "a", gives=1),
    row("incrby", "a", 5, gives=6),
    row("decrby", "a", 5, gives=1),
    row("incrbyfloat", "a", 0.5, gives=1.5),
    row("setbit", "bits", 7, 1, gives=0),
    row("getbit", "bits", 7, gives=1),
    row("bitcount", "bits", gives=1),
    # Keys.
    row("delex", "b", ifeq="none", gives=False),
    row("delete", "a", "none", gives=1),
    row("unlink", "b", gives=1),
    row("exists", "k", "none", gives=1),
    row("touch", "k", gives=1),
    row("type", "k", gives="string"),
    row("expire", "k", 100, gives=True),
    row("pexpire", "k", 100_000, gives=True),
    row("expireat", "k", FAR_S, gives=True),
    row("pexpireat", "k", FAR_S * 1000, gives=True),
    row("expiretime", "k", gives=FAR_S),
    row("pexpiretime", "k", gives=FAR_S * 1000),
    row("ttl", "k", gives=int),
    row("pttl", "k", gives=int),
    row("persist", "k", gives=True),
    row("delete", "t", "bits", gives=2),
    row("keys", gives=[b"k"]),
    row("scan", gives=(0, [b"k"])),
    row("randomkey", gives=b"k"),
    row("copy", "k", "l", gives=True),
    row("rename", "l", "m", gives=None),
    row("renamenx", "m", "k", gives=False),
    row("dbsize", gives=2),
    row("get_revision", "k", gives="é".encode(), part=lambda entry: entry["value"]),
    row("get_revision", "none", gives=None),
    row("range_page", prefix="k", gives=b"k", part=lambda page: page["items"][0]["key"]),
    row("range_page", limit=1, keys_only=True, gives=[b"k"], part=lambda page: page["items"]),
    row("range_count", gives=2),
    row("history", gives=int, part=lambda facts: facts["newest"]),
    # Hashes.
    row("hset", "h", {"f": "v"}, gives=1),
    row("hsetnx", "h", "f", "w", gives=False),
    row("hget", "h", "f", gives=b"v"),
    row("hmget", "h", "f", "g", gives=[b"v", None]),
    row("hgetall", "h", gives={b"f": b"v"}),
    row("hexists", "h", "f", gives=True),
    row("hlen", "h", gives=1),
    row("hkeys", "h", gives=[b"f"]),
    row("hvals", "h", gives=[b"v"]),
    row("hscan", "h", gives=(0, {b"f": b"v"})),
    row("hincrby", "h", "n", 2, gives=2),
    row("hincrbyfloat", "h", "n", 0.5, gives=2.5),
    row("hdel", "h", "f", gives=1),
    # Lists.
    row("rpush", "q", "a", "b", "c", gives=3),
    row("lpush", "q", "z", gives=4),
    row("lpop", "q", gives=b"z"),
    row("rpop", "q", gives=b"c"),
    row("llen", "q", gives=2),
    row("lrange", "q", gives=[b"a", b"b"]),
    row("lindex", "q", 0, gives=b"a"),
    row("lset", "q", 0, "A", gives=None),
    row("lpos", "q", "b", gives=1),
    row("lmove", "q", "p", gives=b"A"),
    row("lrem", "q", 0, "none", gives=0),
    row("ltrim", "q", 0, 5, gives=None),
    row("blmove", "p", "q", timeout_s=1, gives=b"A"),
    row("blpop", "q", timeout_s=1, gives=(b"q", b"b")),
    row("brpop", "q", timeout_s=1, gives=(b"q", b"A")),
    # Sets.
    row("sadd", "s", "a", gives=1),
    row("sismember", "s", "a", gives=True),
    row("smismember", "s", "a", "b", gives=[True, False]),
    row("smembers", "s", gives={b"a"}),
    row("scard", "s", gives=1),
    row("srandmember", "s", gives=b"a"),
    row("sinter", "s", "s", gives={b"a"}),
    row("sunion", "s", "none", gives={b"a"}),
    row("sdiff", "s", "none", gives={b"a"}),
    row("sscan", "s", gives=(0, [b"a"])),
    row("smove", "s", "s2", "a", gives=True),
    row("spop", "s2", gives=b"a"),
    row("srem", "s", "a", gives=0),
    # Sorted sets.
    row("zadd", "z", {"a": 1, "b": 2}, gives=2),
    row("zincrby", "z", 1, "b", gives=3.0),
    row("zscore", "z", "a", gives=1.0),
    row("zmscore", "z", "a", "c", gives=[1.0, None]),
    row("zcard", "z", gives=2),
    row("zcount", "z", "-inf", "+inf", gives=2),
    row("zrank", "z", "b", gives=1),
    row("zrange", "z", 0, -1, gives=[(b"a", 1.0), (b"b", 3.0)]),
    row("zscan", "z", gives=(0, [(b"a", 1.0), (b"b", 3.0)])),
    row("zpopmin", "z", gives=[(b"a", 1.0)]),
    row("zpopmax", "z", gives=[(b"b", 3.0)]),
    row("zadd", "z", {"a": 1, "b": 2, "c": 3}, gives=3),
    row("bzpopmin", "z", timeout_s=1, gives=(b"z", b"a", 1.0)),
    row("bzpopmax", "z", timeout_s=1, gives=(b"z", b"c", 3.0)),
    row("zremrangebyscore", "z", 0, 9, gives=1),
    row("zrem", "z", "a", gives=0),
    # Messages, streams and scripts.
    row("publish", "c", "m", gives=0),
    row("xadd", "log", {"f": "v"}, "1-0", gives=b"1-0"),
    row("xlen", "log", gives=1),
    row("xrange", "log", gives=ENTRIES),
    row("xread", {"log": 0}, gives=[[b"log", ENTRIES]]),
    row("xgroup_create", "log", "g", 0, gives=None),
    row("xreadgroup", "g", "c", {"log": ">"}, gives=[[b"log", ENTRIES]]),
    row("xack", "log", "g", "1-0", gives=1),
    row("eval", "return redis.call('xlen', KEYS[1])", 1, "log", gives=1),
    row("script_load", SCRIPT, gives=DIGEST),
    row("evalsha", DIGEST, 0, "é", gives="é".encode()),
    row("execute_command", "SCRIPT EXISTS", DIGEST, gives=[1]),
    # Leases.
    row("lease_grant", 60_000, lease_id=5, gives=5),
    row("lease_keepalive", 5, gives=int),
    row("lease_attach", 5, "k", gives=1),
    row("lease_ttl", 5, keys=True, gives=[b"k"], part=lambda facts: facts["keys"]),
    row("lease_ttl", 5, gives=5, part=lambda facts: facts["id"]),
    row("lease_list", gives=[5]),
    row("lease_detach", "k", gives=1),
    row("lease_revoke", 5, gives=0),
    # The server.
    row("ping", gives=b"PONG"),
    row("echo", "é", gives="é".encode()),
    row("time", gives=float),
    row("info", "server", gives=str, part=lambda facts: facts["redis_version"]),
    row("staleness", gives=int),
    row("flushdb", gives=None),
]


def dict_rows(kind, of):
    """Return the rows of the methods that a dict and its mirror share."""
    return {
        f"{kind}.set": (lambda w: of(w).set("é", "é"), None),
        f"{kind}.get": (lambda w: of(w).get("é"), "é"),
        f"{kind}.keys": (lambda w: list(of(w).keys()), ["é"]),
        f"{kind}.values": (lambda w: list(of(w).values()), ["é"]),
        f"{kind}.items": (lambda w: list(of(w).items()), [("é", "é")]),
        f"{kind}.popitem": (lambda w: of(w).popitem(), ("é", "é")),
        f"{kind}.update": (lambda w: of(w).update(a=1, b=2), None),
        f"{kind}.setdefault": (lambda w: of(w).setdefault("c", -3), -3),
        f"{kind}.modify": (lambda w: of(w).modify("c", abs), 3),
        f"{kind}.pop": (lambda w: of(w).pop("a"), 1),
        f"{kind}.delete": (lambda w: of(w).delete("b"), None),
        f"{kind}.copy": (lambda w: of(w).copy(), {"c": 3}),
        f"{kind}.clear": (lambda w: of(w).clear(), None),
    }


def keep(world: SimpleNamespace, **made: Any) -> type:
    """Remember what a client has made for the rows after it."""
    world.__dict__.update(made)
    return type(made.popitem()[1])


def transfer(world: SimpleNamespace) -> Any:
    world.client.set("n", 1)
    return world.client.transaction(lambda one: one.incr("n").get("n"), "n")


def outcome(world: SimpleNamespace) -> Any:
    world.client.set("n", "v")
    error = raftkv.OutcomeUnknownError("lost")
    session = world.client.target._sessions.current
    numbers: list[int] = []
    session.take(1, numbers)
    error.session, error.number = session.id, numbers[0]
    return world.client.outcome(error).applied


# Method -> a call of it, and what it gives. `w` holds the client and what it has made.
OBJECTS: dict[str, tuple[Callable[[Any], Any], Any]] = {
    "Client.addresses": (lambda w: len(w.client.addresses), 1),
    "Client.from_url": (lambda w: w.client.from_url("redis://a:1").addresses, tuple),
    "Client.leader": (lambda w: w.client.leader, str),
    "Client.deadline_s": (lambda w: w.client.deadline_s, 10.0),
    "Client.execute": (lambda w: w.client.execute("SET", "e", "v"), b"OK"),
    "Client.run": (lambda w: w.client.run(raftkv.client.commands.build_get("e")), b"v"),
    "Client.converse": (
        lambda w: len(w.client.converse([raftkv.client.commands.build_get("e").request])), 1,
    ),
    "Client.scan_iter": (lambda w: list(w.client.scan_iter(match="e")), [b"e"]),
    "Client.range_iter": (lambda w: list(w.client.range_iter("e", "f", keys_only=True)), [b"e"]),
    "Client.within": (lambda w: w.client.within(5).get("e"), b"v"),
    "Client.within_at_most": (lambda w: w.client.within_at_most(5).get("e"), b"v"),
    "Client.in_background": (lambda w: w.client.in_background().get("e"), b"v"),
    "Client.reading": (lambda w: w.client.reading("stale").get("e"), b"v"),
    "Client.session": (lambda w: w.client.session().get("e"), b"v"),
    "Client.node": (lambda w: w.client.node(w.client.addresses[0]).get("e"), b"v"),
    "Client.status": (lambda w: [one.error for one in w.client.status()], [""]),
    "Client.node_status": (lambda w: w.client.node_status(w.client.addresses[0]).role, "leader"),
    "Client.members": (lambda w: [one["role"] for one in w.client.members()], ["voter"]),
    "Client.member_config": (lambda w: w.client.member_config("n2", "a:1", "a:2"), str),
    "Client.transaction": (transfer, [2, b"2"]),
    "Client.outcome": (outcome, False),
    "Client.pipeline": (lambda w: keep(w, pipeline=w.client.pipeline()), type),
    "Pipeline.command": (lambda w: len(w.pipeline.command("GET", "e")), 1),
    "Pipeline.execute": (lambda w: w.pipeline.execute(), [b"v"]),
    "Pipeline.take_calls": (lambda w: w.pipeline.take_calls(), []),
    "Client.lease": (lambda w: keep(w, lease=w.client.lease(60)), type),
    "Lease.id": (lambda w: w.lease.id, int),
    "Lease.ttl_s": (lambda w: w.lease.ttl_s, 60.0),
    "Lease.lost": (lambda w: w.lease.lost.is_set(), False),
    "Lease.remaining": (lambda w: w.lease.remaining(), float),
    "Lease.check": (lambda w: w.lease.check(), None),
    "Lease.attach": (lambda w: w.lease.attach("e"), 1),
    "Lease.tell": (lambda w: w.lease.tell("me", None), None),
    "Client.lock": (lambda w: keep(w, lock=w.client.lock("l", lease=w.lease)), type),
    "Lock.acquire": (lambda w: w.lock.acquire(), True),
    "Lock.is_held": (lambda w: w.lock.is_held, True),
    "Lock.wait_s": (lambda w: w.lock.wait_s, None),
    "Lock.lease": (lambda w: w.lock.lease.id == w.lease.id, True),
    "Lock.token": (lambda w: w.lock.token, int),
    "Lock.check": (lambda w: w.lock.check(), int),
    "Lock.remaining": (lambda w: w.lock.remaining(), float),
    "Lock.release": (lambda w: w.lock.release(), None),
    "Client.semaphore": (lambda w: keep(w, semaphore=w.client.semaphore("s", 2)), type),
    "Semaphore.acquire": (lambda w: w.semaphore.acquire(), True),
    "Semaphore.is_held": (lambda w: w.semaphore.is_held, True),
    "Semaphore.wait_s": (lambda w: w.semaphore.wait_s, None),
    "Semaphore.lease": (lambda w: w.semaphore.lease.ttl_s, 10.0),
    "Semaphore.token": (lambda w: w.semaphore.token, int),
    "Semaphore.check": (lambda w: w.semaphore.check(), int),
    "Semaphore.remaining": (lambda w: w.semaphore.remaining(), float),
    "Semaphore.release": (lambda w: w.semaphore.release(), None),
    "Client.election": (lambda w: keep(w, election=w.client.election("x", wait_s=0)), type),
    "Election.campaign": (lambda w: w.election.campaign("é"), True),
    "Election.is_held": (lambda w: w.election.is_held, True),
    "Election.wait_s": (lambda w: w.election.wait_s, 0),
    "Election.lease": (lambda w: w.election.lease.ttl_s, 10.0),
    "Election.check": (lambda w: w.election.check(), int),
    "Election.remaining": (lambda w: w.election.remaining(), float),
    "Election.leader": (lambda w: w.election.leader().value, "é".encode()),
    "Election.proclaim": (lambda w: w.election.proclaim("b"), None),
    "Election.observe": (lambda w: [it.value for it in w.election.observe(wait_s=0)], [b"b"]),
    "Election.resign": (lambda w: w.election.resign(), True),
    "Client.barrier": (lambda w: keep(w, barrier=w.client.barrier("b")), type),
    "Barrier.hold": (lambda w: w.barrier.hold(w.lease), None),
    "Barrier.release": (lambda w: w.barrier.release(), None),
    "Barrier.wait": (lambda w: w.barrier.wait(wait_s=0), True),
    "Client.counter": (lambda w: keep(w, counter=w.client.counter("c")), type),
    "Counter.add": (lambda w: w.counter.add(3), 3),
    "Counter.value": (lambda w: w.counter.value(), 3),
    "Client.queue": (lambda w: keep(w, queue=w.client.queue("w")), type),
    "Queue.put": (lambda w: w.queue.put("é"), None),
    "Queue.size": (lambda w: w.queue.size(), 1),
    "Queue.take": (
        lambda w: keep(w, item=w.queue.take(w.lease, wait_s=0)) and w.item.value, "é".encode(),
    ),
    "Queue.put_back": (lambda w: w.queue.put_back(w.item), True),
    "Queue.done": (lambda w: w.queue.done(w.queue.take(w.lease, wait_s=0)), True),
    "Lease.stop": (lambda w: w.lease.stop(), None),
    "Lease.close": (lambda w: w.lease.close(), True),
    "Client.watch": (lambda w: keep(w, watch=w.client.watch("k", prev=True)), type),
    "Watch.start": (lambda w: w.watch.start(), None),
    "Watch.next_change": (
        lambda w: w.client.set("k", "é") and w.watch.next_change(timeout_s=20).events[0][1:4:2],
        (b"k", "é".encode()),
    ),
    "Watch.revision": (lambda w: w.watch.revision, int),
    "Watch.close": (lambda w: w.watch.close(), None),
    "Client.dict": (lambda w: keep(w, dict=w.client.dict("d")), type),
    "Dict.mirror": (lambda w: keep(w, mirror=w.dict.mirror()), type),
    **dict_rows("Dict", lambda w: w.dict),
    **dict_rows("Mirror", lambda w: w.mirror),
    "Dict.contains": (lambda w: w.dict.contains("a"), False),
    "Dict.size": (lambda w: w.dict.size(), 0),
    "Mirror.refresh": (lambda w: w.mirror.refresh(), None),
    "Mirror.staleness_s": (lambda w: w.mirror.staleness_s, float),
    "Mirror.close": (lambda w: w.mirror.close(), None),
    "Client.close": (lambda w: w.client.close(), None),
}  # fmt: skip
# Made by the methods of other rows.
MADE = {"Lease.granted"}
# Tested in test_event_loops.py.
ALIASES = {"Client.aclose"}
# These need a cluster; tested in tests/integration/faults/test_roles.py.
CHANGES = {f"Client.member_{name}" for name in ("add", "promote", "demote", "remove", "move")}


@pytest.fixture(params=["sync", "async"])
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner | None]:
    if request.param == "sync":
        yield None
        return
    with asyncio.Runner() as made:
        yield made


def connected(runner: asyncio.Runner | None, address: str, decode: bool) -> Any:
    async def make() -> Any:
        return raftkv.AsyncClient(address, decode=decode)

    if runner is None:
        client: Any = raftkv.Client(address, decode=decode)
        client.target = client
        return client
    return BlockingAsync(runner.run(make()), runner)


def check(name: str, given: Any, wanted: Any, *, decode: bool) -> None:
    if isinstance(wanted, type):
        assert isinstance(given, wanted), name
    else:
        assert given == (decoded(wanted) if decode else wanted), name


@pytest.mark.parametrize("decode", [False, True])
def test_commands_return_expected_values(runner: asyncio.Runner | None, address: str, decode: bool):
    client = connected(runner, address, decode)
    try:
        for name, arguments, options, gives, part in COMMANDS:
            result = getattr(client, name)(*arguments, **options)
            check(name, part(result), gives, decode=decode)
    finally:
        client.close()


@pytest.mark.parametrize("decode", [False, True])
def test_pipelined_commands_return_expected_values(
    runner: asyncio.Runner | None, address: str, decode: bool
) -> None:
    client = connected(runner, address, decode)
    try:
        pipeline = client.pipeline()
        for name, arguments, options, _, _ in COMMANDS:
            getattr(pipeline, name)(*arguments, **options)
        results = pipeline.execute(raise_first=False)
        for (name, _, _, gives, part), result in zip(COMMANDS, results, strict=True):
            check(name, part(result), gives, decode=decode)
    finally:
        client.close()


@pytest.mark.parametrize("decode", [False, True])
def test_non_command_methods_work(runner: asyncio.Runner | None, address: str, decode: bool):
    world = SimpleNamespace(client=connected(runner, address, decode))
    try:
        world.client.flushall()
        for name, (call, gives) in OBJECTS.items():
            check(name, call(world), gives, decode=decode)
    finally:
        world.client.close()


def public_methods(kind: str) -> set[str]:
    """Names of what a class offers, with that of the class of the blocking client."""
    of_class = getattr(raftkv, kind)
    return {f"{kind.removeprefix('Async')}.{name}" for name in dir(of_class) if name[0] != "_"}


@pytest.mark.parametrize("prefix", ["", "Async"])
def test_no_method_is_left_out(prefix: str) -> None:
    commands = {one.name for one in COMMANDS}
    listed = set(OBJECTS) | MADE | ALIASES | CHANGES
    listed |= {f"{kind}.{name}" for kind in ("Client", "Pipeline") for name in commands}
    kinds = {name.split(".")[0] for name in listed}
    assert {f"Async{kind}" for kind in kinds} == {one for one in raftkv.__all__ if "Async" in one}
    for kind in kinds:
        assert public_methods(prefix + kind) - listed == set()
