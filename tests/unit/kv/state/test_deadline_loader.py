"""Loading deadlines in bulk gives the same index as adding them, in bounded steps."""

from __future__ import annotations

import random

import pytest

from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.expiry.deadline_index import (
    BIN_ITEMS_MAX,
    NEVER,
    DeadlineIndex,
    DeadlineLoader,
)
from raftkv.kv.store import KvStore
from tests.support.kv.commands import command
from tests.support.kv.driver import apply, check_invariants, reload

COUNT = 3 * BIN_ITEMS_MAX
DEADLINES = {
    "equal": lambda *_: 0,
    "ascending": lambda number, _: number // 20,
    "descending": lambda number, _: -number,
    "random": lambda _, dice: dice.randrange(10**9),
    "mostly equal": lambda number, dice: 50 if number % 4 else dice.randrange(100),
}


@pytest.mark.parametrize("in_hash_order", [True, False])
@pytest.mark.parametrize("kind", DEADLINES)
def test_items_are_sorted_in_bounded_steps_and_share_their_deadlines(kind, in_hash_order):
    dice, index = random.Random(1), DeadlineIndex()
    items = [((1 << 40) + DEADLINES[kind](number, dice), b"%d" % number) for number in range(COUNT)]
    if in_hash_order:
        items.sort(key=lambda item: bucket_of(item[1]))
    loader = DeadlineLoader(index)
    shared = [loader.add(ms, key, bucket_of(key)) for ms, key in items]
    assert shared == [ms for ms, _ in items]
    assert len(set(map(id, shared))) < len(set(shared)) + COUNT // 50
    while (before := len(index)) < COUNT:
        assert loader.build_slice() == (len(index) < COUNT)
        assert 0 < len(index) - before <= BIN_ITEMS_MAX
    assert (list(index), index.first) == (sorted(items), min(items))
    for item in items:
        index.discard(*item)
    assert (len(index), index.first_ms) == (0, NEVER)


def test_a_loaded_store_expires_keys_and_fields_like_the_original():
    dice, store = random.Random(1), KvStore()
    store._keyspace.raise_cluster_version(NEWEST)
    commands = [command("SET", key, "v", "PX", dice.randrange(1, 9)) for key in range(5000)]
    for key in range(5000, 5100):
        commands.append(command("HSET", key, "a", 1, "b", 2))
        commands.append(command("HPEXPIRE", key, dice.randrange(1, 9), "FIELDS", 1, "a"))
    apply(store, commands, at_ms=1000)
    loaded = reload(store)
    check_invariants(loaded)
    assert len(loaded._keyspace.field_deadlines) == 100
    while store.status.next_deadline_ms is not None:
        for one in (store, loaded):
            apply(one, [], at_ms=2000)
        assert loaded.state_hash == store.state_hash
    assert list(loaded.start_snapshot().slices()) == list(store.start_snapshot().slices())
