"""The deadline index behaves like a sorted list of (deadline, key), in a fraction of the memory."""

from __future__ import annotations

import gc
import random
import tracemalloc

import pytest

from raftkv.kv.state.expiry import deadline_index
from raftkv.kv.state.expiry.deadline_index import NEVER, DeadlineIndex
from raftkv.kv.store import KvStore
from tests.support.cases import first_short
from tests.support.kv.commands import command
from tests.support.kv.driver import apply, free_all, reload


@pytest.mark.parametrize("seed", first_short(range(10)))
def test_deadline_index_matches_a_sorted_list(seed, monkeypatch):
    monkeypatch.setattr(deadline_index, "CHUNK_ITEMS_MAX", 2 + seed)
    dice, index, model = random.Random(seed), DeadlineIndex(), set()
    for step in range(1000):
        item = (dice.randrange(1, 12), b"%d" % dice.randrange(9))
        if item not in model and dice.random() < (0.7, 0.1)[step // 125 % 2]:
            assert index.add(*item) == item[0]
            model.add(item)
        elif model and step % 5 == 0:
            assert index.pop_first() == min(model)[1]
            model.remove(min(model))
        elif step % 50 == 1:
            index = DeadlineIndex(index)
        else:
            item = dice.choice([item, *sorted(model)])
            index.discard(*item)
            model.discard(item)
        items = sorted(model)
        assert (list(index), len(index)) == (items, len(items))
        assert index.first == items[0] if items else index.first_ms == NEVER
        after_ms, time_ms = dice.randrange(12), dice.randrange(13)
        assert index.count_until(time_ms) == sum(ms <= time_ms for ms, _ in items)
        between = [key for ms, key in items if after_ms < ms <= time_ms]
        assert list(index.keys_until(time_ms, after_ms)) == between
        assert list(index.every(1 + time_ms)) == items[:: 1 + time_ms]


@pytest.mark.parametrize("is_loaded", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_shared_deadline_costs_under_40_bytes_per_key(is_loaded):
    def bytes_per_key(*options):
        commands = [command("SET", number, "value", *options) for number in range(2000)]
        store = KvStore()
        gc.collect()  # Empties the free lists, whose objects are not traced.
        tracemalloc.start()
        try:
            apply(store, commands, at_ms=1 << 40)
            store.history.cut(store.revision)
            free_all(store)
            store = reload(store) if is_loaded else store
            gc.collect()
            return tracemalloc.get_traced_memory()[0] / store.status.key_count
        finally:
            tracemalloc.stop()

    assert bytes_per_key("EX", 100) - bytes_per_key("NX") < 40
