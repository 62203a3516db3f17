"""How hashes and sets are kept: their edits in the history, and packed hashes."""

from __future__ import annotations

import random
import tracemalloc

import pytest

from raftkv.kv.algorithms import packed_map
from raftkv.kv.algorithms.persistent_map import LEAF_MAX
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, Opcode
from raftkv.kv.commands import past_values
from raftkv.kv.state.entries import VALUE
from raftkv.kv.state.history.edits import Edits
from raftkv.kv.state.history.history import BEFORE
from raftkv.kv.store import KvStore
from tests.support.cases import first_short
from tests.support.kv.commands import command
from tests.support.kv.driver import (
    apply,
    check_invariants,
    finish,
    free_all,
    reload,
    snapshot_bytes,
)
from tests.support.kv.edits import entry_at, whole_versions

# Ordinary, empty, too long to be packed, and with the markers of a packed map.
VALUES = [*[b"1", b"22", b"text"] * 8, b"", b"v" * 1100, b"\xf5", b"\xf5\xc0"]


def new_store():
    store = KvStore()
    store._keyspace.raise_cluster_version(cluster_version.VERSION_4)
    return store


def filled(store, size):
    names = [b"%d" % (number * 7 % size) for number in range(size)]
    pairs = [word for name in names for word in (name, b"1")]
    apply(store, [command("HSET", "h", *pairs), *(command("SADD", key, *names) for key in "st")])
    return store


def random_write(chooser, size):
    names = [chooser.randrange(size + 8) for _ in range(chooser.choice([1, 1, 2, 4, 10]))]
    pairs = [word for name in names for word in (name, chooser.choice(VALUES))]
    new = [word for _ in names for word in (b"n%d" % chooser.randrange(size), b"1")]
    fields, ttl_ms = ["FIELDS", len(names), *names], chooser.choice([0, 2, 9])
    requests = [
        ["HSET", "h", *pairs],
        ["HMSET", "h", *new],
        ["HSETNX", "h", *new[:2]],
        ["HDEL", "h", *names],
        ["HINCRBY", "h", names[0], 1],
        ["HINCRBYFLOAT", "h", names[0], 0.5],
        ["HGETDEL", "h", *fields],
        ["HPEXPIRE", "h", ttl_ms, *fields],
        ["HPERSIST", "h", *fields],
        ["HGETEX", "h", *chooser.choice([["PX", ttl_ms], ["PERSIST"]]), *fields],
        ["HSETEX", "h", "PX", ttl_ms, *fields[:2], *chooser.choice([pairs, new])],
        ["HSETEX", "h", "KEEPTTL", *fields[:2], *pairs],
        ["SADD", "s", *names],
        ["SADD", "s", *new[::2]],
        ["SREM", "s", *names],
        ["SPOP", "s", *chooser.choice([[], [3]])],
        ["SMOVE", *chooser.sample("st", 2), names[0]],
    ]
    return command(*chooser.choice(requests))


def content(entry):
    """Return what a past value must keep: everything but the order of a large one."""
    if entry is None:
        return None
    value = entry[VALUE]
    items = iter([item for part in value.elements() for item in part])
    elements = list(zip(*[items] * value.width, strict=True))
    ordered = elements if value.size <= LEAF_MAX else sorted(elements)
    return value.type_code, value.size, value.content_bytes, value.due_ms, ordered


def check_past(store, seen):
    """Check that the history keeps only edits, and that they lead to the values in `seen`."""
    assert all(after is None for *_, after in whole_versions(store, 3))
    for key in (b"h", b"s", b"t"):
        trail = finish(past_values.trail_of(store.history, store._keyspace.held, key, 3))
        for entry in filter(None, past_values.versions(trail)):
            assert content(entry) == content(seen[key, entry[3]])
        assert trail.edited or key == b"t"


def note(store, seen):
    for key in (b"h", b"s", b"t"):
        if entry := store._keyspace.held(key):
            seen[key, entry[3]] = entry


@pytest.mark.parametrize("seed", first_short(range(6)))
@pytest.mark.parametrize("size", [12, LEAF_MAX - 1])
def test_every_write_records_an_edit_that_restores_the_value(size, seed):
    chooser, store, seen = random.Random(seed), filled(new_store(), size), {}
    note(store, seen)
    for now_ms in range(1, 150):
        for commands in ([], [random_write(chooser, size)]):
            apply(store, commands, at_ms=now_ms)
            note(store, seen)
    check_invariants(store)
    check_past(reload(store), seen)


@pytest.mark.parametrize(
    "request_",
    [
        ["HSET", "h", *(word for number in range(60) for word in (b"n%d" % number, b""))],
        ["HSETEX", "h", "PX", 0, "FIELDS", 60, *(b"n%d" % (half // 2) for half in range(120))],
    ],
)
def test_the_order_survives_a_write_that_splits_a_packed_hash(request_):
    store = new_store()
    apply(store, [command("HSET", "h", *(w for n in range(200) for w in (bytes([199 - n]), b"")))])
    before = store.find(b"h")
    assert type(before[VALUE].root) is bytes
    apply(store, [command(*request_)])
    assert not whole_versions(store, 1)
    assert content(entry_at(store, b"h", 1)) == content(before)


def test_a_write_to_a_field_that_has_expired_but_is_still_stored_is_taken_back(monkeypatch):
    monkeypatch.setattr("raftkv.kv.store.EXPIRE_SLICE_KEYS", -1)
    store = filled(new_store(), 12)
    apply(store, [command("HPEXPIRE", "h", 5, "FIELDS", 2, 0, 1)])
    before, revision = store.find(b"h"), store.revision
    for request in (["HSET", "h", 0, "new"], ["HINCRBY", "h", 1, 1]):
        assert apply(store, [command(*request)], at_ms=10) == [1]
    assert store.revision == revision + 2
    assert not whole_versions(store, revision)
    assert content(entry_at(store, b"h", revision)) == content(before)


@pytest.mark.parametrize("size", [3, LEAF_MAX, LEAF_MAX + 1])
@pytest.mark.parametrize("field", [b"1", b"new"])
def test_single_field_update_matches_bulk_update(size, field):
    value = filled(new_store(), size).find(b"h")[VALUE]
    one, several = (
        (changed.flattened(), changed.size, changed.content_bytes, edit)
        for changed, edit in (value.with_field(field, b"text"), value.updated({field: b"text"}))
    )
    assert one == several


def test_removing_most_of_a_value_keeps_it_whole():
    store = filled(new_store(), 1000)
    before = store.find(b"s")[VALUE]
    apply(store, [command("SPOP", "s", 900), command("SPOP", "t", 400)])
    most, some = (change[BEFORE][VALUE] for change in store.history.changes_after(3, 2))
    assert most is before
    assert isinstance(some, Edits)


@pytest.mark.parametrize("seed", first_short(range(6)))
@pytest.mark.pure
def test_packing_changes_no_result_or_snapshot(seed, monkeypatch):
    def run():
        chooser, store, packed, trace = random.Random(seed), filled(new_store(), 6), 0, []
        for now_ms in range(0, 1200, 10):
            name = b"%d" % chooser.randrange(9)
            reads = [
                *(command(read, "h") for read in ("HGETALL", "HKEYS", "HVALS", "HLEN", "DUMP")),
                *(command(read, "h", name) for read in ("HGET", "HMGET", "HEXISTS", "HSTRLEN")),
                command("HMGET", "h", *range(9)),
                command("HSCAN", "h", 0),
                command("OBJECT", "ENCODING", "h"),
                (int(Opcode.HRANDFIELD), b"h", 3, 1, now_ms),
                # Only a faulty leader logs these.
                (int(Opcode.HDEL), b"h", 7, None),
                (int(Opcode.HGET), b"h", 7),
            ]
            results = apply(store, [random_write(chooser, 6), *reads], at_ms=now_ms)
            assert INTERNAL_ERROR not in results
            trace.append((results, store.dataset.used, store.history.byte_count))
            packed += type(store.find(b"h")[VALUE].root) is bytes
        return packed, (trace, store.state_hash, snapshot_bytes(store))

    packed, outcome = run()
    assert packed > 5
    monkeypatch.setattr(packed_map, "PACKED_BYTES_MAX", 0)
    assert run() == (0, outcome)


@pytest.mark.parametrize("fields_per_command", [10, 1])
def test_a_small_hash_takes_little_memory_also_after_loading(fields_per_command):
    def value_bytes(store):
        """Return what is freed, for each key, when only the values go."""
        store.history.cut(store.revision)
        free_all(store)
        held = [entry[VALUE] for _, entry, _ in store.entries()]
        for bucket in store._keyspace.buckets:
            bucket.clear()
        before = tracemalloc.get_traced_memory()[0]
        held.clear()
        return (before - tracemalloc.get_traced_memory()[0]) / 20

    store, step = new_store(), 2 * fields_per_command
    pairs = [word for number in range(10) for word in (b"field%d" % number, b"v" * 10)]
    parts = [pairs[first : first + step] for first in range(0, 20, step)]
    tracemalloc.start()
    try:
        apply(store, [command("HSET", key, *part) for key in range(20) for part in parts])
        loaded = reload(store)
        assert 200 < value_bytes(store) < 350
        assert 200 < value_bytes(loaded) < 350
    finally:
        tracemalloc.stop()
