"""Counting, listing or flushing a database does not read the keys of the others."""

from __future__ import annotations

import random

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.chunked_commands import cut
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import MARK, prefix_of
from raftkv.kv.catalog.opcodes import Opcode, ScriptKind
from raftkv.kv.commands import exec_reads
from raftkv.kv.state import database_index, flushing
from raftkv.kv.store import KvStore
from raftkv.server.commands.kv_lease import parse_lease
from tests.support.kv.commands import command, counted
from tests.support.kv.driver import (
    apply,
    apply_scripts,
    check_invariants,
    rehearsed,
    reload,
    scripting,
    store_at,
)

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
    monkeypatch.setattr(flushing, "NAMED_MAX", NAMED)
    monkeypatch.setattr(flushing, "_REMOVED_SINGLY_MAX", SINGLY)
    monkeypatch.setattr(flushing, "_TOMBSTONED_MAX", SINGLY)


def fill(store, database, count):
    apply(store, [(SET, prefix_of(database) + b"%d" % number, b"v") for number in range(count)])


class Unwalkable(dict):
    """A bucket that allows lookups but no iteration."""

    def __iter__(self):
        raise AssertionError("the store is walked")

    items = keys = copy = __iter__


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
    assert apply(store, commands) == [
        count,
        ["OK", count],
        "OK",
        "OK",
        "OK",
        [[large, 101, 0, 0, 0]],
    ]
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
    assert store.execute((DBSIZE, None)) == [[0, 1, 0, 0, 0]]
    check_invariants(store)


PAIRS = pytest.mark.parametrize(("small", "large"), [(1, 0), (0, 1), (2, 1)])


def store_of(counts, version=cluster_version.NEWEST):
    store = store_at(version)
    for database, count in counts.items():
        fill(store, database, count)
    return store


def forbid_walks(store):
    store._keyspace.buckets = [Unwalkable(bucket) for bucket in store._keyspace.buckets]


def logged_listings(database):
    pattern = prefix_of(database) + b"*"
    scan, keys = (Opcode.EXEC_SCAN, 0, pattern, 10, None), (Opcode.EXEC_KEYS, pattern)
    return (EXEC, 0, *counted([scan, keys, (Opcode.RANDOMKEY, 7, database)]))


@pytest.mark.usefixtures("low_limits")
@PAIRS
@pytest.mark.parametrize("count", [0, 5, 2 * NAMED])
def test_a_small_database_is_listed_as_if_it_were_alone(small, large, count, monkeypatch):
    monkeypatch.setattr(exec_reads, "EXAMINED_KEYS_MAX", 3000)
    pattern = prefix_of(small) + b"*"
    script = b"redis.call('SELECT', %d) return {redis.call('SCAN', 0), #redis.call('KEYS', '*')}"
    commands = [(Opcode.EVAL, int(ScriptKind.TEXT), script % small, 0), logged_listings(small)]

    def listings(store):
        return (
            store.execute((Opcode.SCAN, 0, pattern, 10, None)),
            sorted(store.execute((Opcode.KEYS, pattern))),
            apply_scripts(store, scripting(), (1, 1, 1), commands),
        )

    expected = listings(store_of({small: count}))
    assert expected[2][0][1] == count
    store = reload(store_of({large: 500, small: count}))
    if count > NAMED:
        # This listing collects the names.
        assert listings(store) == expected
    forbid_walks(store)
    fill(store, large, 1000)
    assert listings(store) == expected


def test_a_logged_page_of_version_4_counts_the_keys_of_all_databases():
    store = store_of({0: 500, 1: 5}, cluster_version.VERSION_4)
    (((cursor, page), keys, _),) = apply(store, [logged_listings(1)])
    assert cursor == store.execute((Opcode.SCAN, 0, MARK + b"*", 10, None))[0] != b"0"
    apply(store, [(Opcode.SET_LEVEL, cluster_version.VERSION_5)])
    cursor, rest = store.execute((Opcode.SCAN, int(cursor), prefix_of(1) + b"*", 10, None))
    assert (cursor, sorted(page + rest)) == (b"0", keys)


@pytest.mark.usefixtures("low_limits")
@PAIRS
def test_listings_hold_on_nodes_whose_indexes_differ(small, large):
    dice, prefix = random.Random(small), prefix_of(small)
    stores = [store_of({large: 400, small: 2 * NAMED}) for _ in range(2)]
    kept = {prefix + b"%d" % number for number in range(2 * NAMED)}
    frozen = stores[0].sliced((Opcode.KEYS, prefix + b"*"))
    cursor, seen = None, set()
    while cursor != b"0":
        scan = (Opcode.SCAN, int(cursor or 0), prefix + b"*", 12, None)
        cursor, keys = dice.choice(stores).execute(scan)
        seen.update(keys)
        names = [prefix_of(one) + b"x%d" % dice.randrange(9) for one in (small, large) * 5]
        writes = [dice.choice(((SET, name, b"v"), (Opcode.DEL, name))) for name in names]
        stores[1] = reload(stores[1])
        for store in stores:
            apply(store, writes)
            check_invariants(store)
            apply(store, [logged_listings(small)])
        assert stores[0].state_hash == stores[1].state_hash
    assert kept <= seen <= kept | {prefix + b"x%d" % number for number in range(9)}
    apply(stores[0], [(Opcode.DEL, prefix + b"0"), (FLUSH, large), (FLUSH, small)])
    with pytest.raises(StopIteration) as stop:
        [next(frozen) for _ in range(100)]
    assert set(stop.value.value) == kept


@pytest.mark.usefixtures("low_limits")
@PAIRS
@pytest.mark.parametrize("flushes_large", [False, True])
def test_a_flush_beside_a_database_of_another_size_walks_nothing(small, large, flushes_large):
    store = store_of({large: 500, small: 2 * NAMED})
    for prefix in map(prefix_of, (small, large)):
        fields = (b"%d" % number for number in range(400))
        commands = [
            command(b"EXPIRE", prefix + b"0", b"9"),
            command(b"HSET", prefix + b"h", *fields),
            command(b"HEXPIRE", prefix + b"h", b"9", b"FIELDS", b"1", b"0"),
            parse_lease([b"KV", b"LEASE", b"GRANT", b"9000"], Limits()),
        ]
        lease = b"%d" % apply(store, commands)[-1]
        apply(store, [parse_lease([b"KV", b"LEASE", b"ATTACH", lease, prefix + b"1"], Limits())])
    goes, stays = (large, small) if flushes_large else (small, large)
    rehearsed(store, scripting(), (1, 1, 1), [(FLUSH, goes)])
    check_invariants(store)
    count = len(store.execute((Opcode.KEYS, prefix_of(stays) + b"*")))
    forbid_walks(store)
    assert apply(store, [(FLUSH, goes), (DBSIZE, None)]) == ["OK", [[stays, count, 1, 9000, 1]]]
    keyspace = store._keyspace
    keyspace.buckets = [dict(dict.items(bucket)) for bucket in keyspace.buckets]
    while keyspace.free_slice():
        pass
    check_invariants(store)
    assert keyspace.leases.bound == 1
    assert len(store.execute(command(b"HKEYS", prefix_of(stays) + b"h"))) == 200


def test_a_small_database_is_counted_while_a_large_one_expires():
    store = store_of({0: 3})
    names = [prefix_of(1) + b"%d" % number for number in range(600)]
    apply(store, [command(b"SET", name, b"v", b"PX", b"1") for name in names])
    apply(store, [command(b"PEXPIRE", b"0", b"2")])
    assert apply(store, [(DBSIZE, 0), (DBSIZE, 1), (DBSIZE, 2)], at_ms=5) == [2, 0, 0]
    assert store.status.is_expiring


def test_the_sample_of_randomkey_counts_as_no_use_of_its_keys():
    store = store_of({1: 50})
    before = store.status.counts
    assert store.execute((Opcode.RANDOMKEY, 7, 1))
    assert store.status.counts == before
