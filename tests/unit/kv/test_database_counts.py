"""Database 0 sees no key of another one, whichever way the first such key came."""

from __future__ import annotations

import pytest

from raftkv.kv.commands import Opcode
from raftkv.kv.databases import prefix_of
from raftkv.kv.parts import cut
from raftkv.kv.store import KvStore
from tests.unit.kv.driver import apply, check_invariants, reload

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
