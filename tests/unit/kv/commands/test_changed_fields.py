"""KV GET ... SINCE: the fields of a hash that changed after one of its modify revisions."""

from __future__ import annotations

import random

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from tests.support.client.store_driver import World, reply_of
from tests.support.kv.driver import apply, reload

WRITES = (
    *["HSET h {f} {n}", "HSET h {f} {n} {g} {n}", "HDEL h {f} {g}", "HINCRBY h {f} 1"] * 4,
    "HPEXPIRE h 1500 FIELDS 2 {f} {g}", "HPERSIST h FIELDS 1 {f}", "HGETDEL h FIELDS 1 {f}",
    "HSETEX h PX 1500 FIELDS 1 {f} {n}", "HPEXPIRE h 0 FIELDS 1 {f}", "PEXPIRE h 9000", "PERSIST h",
    "DEL h", "FLUSHALL", "HSET o {f} {n}", "RENAME h o", "RENAME o h", "COPY o h REPLACE",
    "SWAPDB 0 1",
    "KV EXEC 0 2 4 HSET h {f} {n} 3 HDEL h {g}",
    "KV EXEC 0 2 4 HSET h {f} {n} 4 HSET o {g} {n}",
    "KV EXEC 0 2 2 DEL h 4 HSET h {f} {n}",
    "KV EXEC 0 2 3 RENAME h o 4 HSET h {f} {n}",
    "KV EXEC 0 3 3 RENAME h o 4 HSET o {f} {n} 3 RENAME o h",
)  # fmt: skip


def since(world, revision):
    return world.execute("KV", "GET", "h", "SINCE", str(revision))


def filled(count):
    world = World().upgraded()
    world.execute("HSET", "h", *(str(number // 2) for number in range(2 * count)))
    return world


@pytest.mark.parametrize("seed", range(6))
def test_the_changes_turn_any_earlier_copy_into_the_hash(seed):
    world, draw = filled(300), random.Random(seed)
    copies, partial = [(0, {})], 0
    for number in range(300):
        line = draw.choice(WRITES).format(f=draw.randrange(6), g=draw.randrange(6), n=number)
        world.execute(*line.split())
        world.now_s += draw.random()
        revision, copy = draw.choice(copies[-4:])
        reply = since(world, revision) or {b"value": {}, b"modify_revision": 0}
        partial += b"changed" in reply
        merged = copy | reply[b"changed"] if b"changed" in reply else reply[b"value"]
        copy = {field: value for field, value in merged.items() if value is not None}
        assert copy == world.execute("HGETALL", "h"), line
        copies.append((reply[b"modify_revision"], copy))
    assert partial > 50


def test_only_the_changes_after_the_revision_must_be_in_the_history():
    world = filled(1000)
    world.execute("SET", "other", "1")
    world.execute("HSET", "h", "7", "new")
    world.execute("HDEL", "h", "8")
    apply(world.store, [(int(Opcode.COMPACT), 2, 100, 10**6)])
    world.store = reload(world.store)
    assert since(world, 1)[b"changed"] == {b"7": b"new", b"8": None}
    apply(world.store, [(int(Opcode.COMPACT), 4, 100, 10**6)])
    assert len(since(world, 1)[b"value"]) == 999
    assert since(world, 4)[b"changed"] == {}


@pytest.mark.parametrize("revision", [0, 2, 99])
def test_a_revision_that_the_hash_never_had_returns_all_of_it(revision):
    world = filled(3)
    world.execute("SET", "other", "1")
    world.execute("HSET", "h", "1", "new")
    assert since(world, revision) == world.execute("KV", "GET", "h")


def test_another_type_is_returned_whole_and_a_bad_revision_is_refused():
    world = World()
    world.execute("SET", "h", "text")
    assert since(world, 1)[b"value"] == b"text"
    assert str(since(world, -1)) == "ERR SINCE must be a non-negative integer, got '-1'"


def test_many_changes_are_read_in_slices_at_one_revision():
    world = filled(3)
    for number in range(200):
        world.execute("HSET", "h", "1", str(number))
    steps = world.store.sliced((int(Opcode.KV_GET_AT), b"h", 1, 1))
    for _ in range(3):
        next(steps)
        world.execute("HSET", "h", "1", "later", "2", "later")
    with pytest.raises(StopIteration) as stop:
        next(steps)
    reply = reply_of(stop.value.value)
    assert (reply[b"changed"], reply[b"modify_revision"]) == ({b"1": b"199"}, 201)
