"""Counting or flushing a database does not read the keys of the others."""

from __future__ import annotations

import pytest

from raftkv.kv.apply.chunked_commands import cut
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state import database_counts, database_index
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, check_invariants, rehearsed, reload, scripting

SET, WHOLE = int(Opcode.SET), int(Opcode.WHOLE)
KEY = prefix_of(1) + b"k"


def by_sets_in_a_row(store):
    apply(store, [(SET, KEY, b"v"), (SET, KEY, b"v")])
    return store


def by_a_swap(store):
    apply(store, [(SET, b"k", b"v")])
    apply(store, [(int(Opcode.SWAPDB), 0, 1)])
    return store


def by_parts_that_divide_the_name(store):
    for part in cut((SET, KEY, b"v" * 20), 7, lambda: 4):
        apply(store, [part])
    apply(store, [(WHOLE, 7)])
    return store


def by_parts_with_a_snapshot_between(store):
    *first, last = cut((SET, KEY, b"v" * 100), 7, lambda: 30)
    apply(store, first)
    store = reload(store)
    apply(store, [last, (WHOLE, 7)])
    return store


def by_a_snapshot_with_a_long_string(store):
    apply(store, [(SET, KEY, bytes(3 << 20))])
    return reload(store)


def by_a_snapshot_with_a_large_set(store):
    apply(store, [(int(Opcode.SADD), KEY, *(b"%d" % number for number in range(20_000)))])
    return reload(store)


@pytest.mark.parametrize(
    "way",
    [
        by_sets_in_a_row,
        by_a_swap,
        by_parts_that_divide_the_name,
        by_parts_with_a_snapshot_between,
        by_a_snapshot_with_a_long_string,
        by_a_snapshot_with_a_large_set,
    ],
)
def test_the_first_key_of_another_database_is_kept_apart(way):
    store = way(KvStore())
    apply(store, [(SET, b"own", b"v")])
    assert store.execute((int(Opcode.KEYS), b"*")) == [b"own"]
    assert apply(store, [(int(Opcode.DBSIZE),), (int(Opcode.FLUSH), 0)]) == [1, "OK"]
    assert store.execute((int(Opcode.EXISTS), KEY)) == 1
    check_invariants(store)


DBSIZE, FLUSH, EXEC = int(Opcode.DBSIZE), int(Opcode.FLUSH), int(Opcode.EXEC)
NAMED, SINGLY = 20, 5


@pytest.fixture
def low_limits(monkeypatch):
    monkeypatch.setattr(database_index, "NAMED_MAX", NAMED)
    monkeypatch.setattr(database_counts, "NAMED_MAX", NAMED)
    monkeypatch.setattr(database_counts, "_REMOVED_SINGLY_MAX", SINGLY)


def fill(store, database, count):
    apply(store, [(SET, prefix_of(database) + b"%d" % number, b"v") for number in range(count)])


class Unwalkable(dict):
    """A bucket that allows lookups but no iteration."""

    def __iter__(self):
        raise AssertionError("the store is walked")

    items = keys = __iter__


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize(("small", "large"), [(1, 0), (0, 1)])
@pytest.mark.parametrize("count", [0, SINGLY, NAMED])
def test_a_small_database_does_not_walk_the_store(small, large, count):
    store = KvStore()
    fill(store, large, 100)
    fill(store, small, count)
    store = reload(store)
    keyspace = store._keyspace
    keyspace.buckets = [Unwalkable(bucket) for bucket in keyspace.buckets]
    in_transaction = (EXEC, 0, 2, 3, SET, prefix_of(large) + b"new", b"v", 2, DBSIZE, small)
    swap = (int(Opcode.SWAPDB), small, 2)
    commands = [(DBSIZE, small), in_transaction, swap, swap, (FLUSH, small), (DBSIZE, None)]
    assert apply(store, commands) == [count, ["OK", count], "OK", "OK", "OK", [[large, 101, 0, 0]]]
    # A flush of too many keys to record truncates the history.
    assert (store.history.compacted == store.revision) == (count > SINGLY)


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize("count", [SINGLY, NAMED, NAMED + 1])
@pytest.mark.parametrize("flush", [(FLUSH,), (FLUSH, 0), (FLUSH, 1)])
def test_a_flush_that_is_rolled_back_leaves_the_counts(count, flush):
    store = KvStore()
    fill(store, 0, count)
    fill(store, 1, count)
    rehearsed(store, scripting(), (1, 1, 1), [(SET, KEY, b"v"), flush, (SET, KEY, b"v")])
    check_invariants(store)
    assert apply(store, [(DBSIZE, 1), flush, (DBSIZE, 1)])[::2] == [count, count * (0 in flush)]
    check_invariants(store)


@pytest.mark.usefixtures("low_limits")
def test_a_database_that_has_been_large_is_flushed_whole():
    store = KvStore()
    fill(store, 0, 1)
    fill(store, 1, NAMED + 1)
    apply(store, [(int(Opcode.DEL), prefix_of(1) + b"0", prefix_of(1) + b"1"), (FLUSH, 1)])
    assert store.execute((DBSIZE, None)) == [[0, 1, 0, 0]]
    check_invariants(store)
