"""Loading time is linear in the size of a value, for every type.

Compares the CPU times of two sizes in one run, so the machine's speed does not matter.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from raftkv.kv.algorithms import persistent_list
from raftkv.kv.apply.registry import COLLECTIONS
from raftkv.kv.commands.hash_value import Hash, with_times
from raftkv.kv.commands.lists import List
from raftkv.kv.commands.sets import Set
from raftkv.kv.commands.sorted_set_value import SortedSet
from raftkv.kv.commands.streams.group_value import Delivery
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb.streams import StoredGroup, StoredStream, build_stream
from raftkv.kv.state.collection import Collection, parts_of
from tests.support.costs import assert_cheaper

SIZE = 1000
GROWTH = 16
# Between linear growth (16) and quadratic growth (256).
GROWTH_MAX = 100


def names(count: int) -> list[bytes]:
    return [b"%08d" % number for number in range(count)]


def stream_of_groups(count: int) -> Stream:
    groups = [StoredGroup(name, (0, 0), 0, {}, []) for name in names(count)]
    return build_stream(StoredStream((0, 0), 0, (0, 0), [], groups))


def stream_of_consumers(count: int) -> Stream:
    group = StoredGroup(b"g", (0, 0), 0, dict.fromkeys(names(count), 1), [])
    return build_stream(StoredStream((0, 0), 0, (0, 0), [], [group]))


def stream_of_deliveries(count: int) -> Stream:
    pending = [Delivery(ms, 0, b"%d" % (ms % 9), 1, 1) for ms in range(1, count + 1)]
    group = StoredGroup(b"g", (count, 0), 0, {b"%d" % one: 1 for one in range(9)}, pending)
    return build_stream(StoredStream((count, 0), 0, (0, 0), [], [group]))


def stream_of_entries(count: int) -> Stream:
    entries = [(ms, 0, (b"field", b"value")) for ms in range(1, count + 1)]
    return build_stream(StoredStream((count, 0), count, (0, 0), entries, []))


def mortal_hash(count: int) -> Hash:
    # In a different order from the names.
    times = {name: 1 + 7919 * number % count for number, name in enumerate(names(count))}
    return with_times(Hash.empty().updated(dict.fromkeys(times, b""))[0], times)[0]


MADE: dict[str, Callable[[int], Collection]] = {
    "hash": lambda count: Hash.empty().updated(dict.fromkeys(names(count), b""))[0],
    "mortal hash": mortal_hash,
    "set": lambda count: Set.empty().extended(names(count)),
    "list": lambda count: List.empty().extended(names(count)),
    "zset": lambda count: SortedSet.of(dict.fromkeys(names(count), 1.0)),
    "groups": stream_of_groups,
    "consumers": stream_of_consumers,
    "deliveries": stream_of_deliveries,
    "entries": stream_of_entries,
}


def loaded(value: Collection, parts: list[list[object]]) -> Collection:
    """Rebuild a value from its parts, as `snapshot.loader` does."""
    again = COLLECTIONS[value.type_code].empty()
    for part in parts:
        again = again.extended(part)
        assert again.size <= value.size
    return again.with_deadline(0)[0]


@pytest.mark.slow
@pytest.mark.parametrize("kind", MADE)
def test_snapshot_load_time_is_near_linear_in_value_size(kind: str) -> None:
    loads = []
    for size in (SIZE, GROWTH * SIZE):
        value = MADE[kind](size)
        parts = [part for part, _ in parts_of(value)]
        again = loaded(value, parts)
        assert [part for part, _ in parts_of(again)] == parts
        assert (again.size, again.content_bytes) == (value.size, value.content_bytes)
        loads.append(partial(loaded, value, parts))
    assert_cheaper(loads[1], GROWTH_MAX, loads[0])


@pytest.mark.slow
@pytest.mark.parametrize("kind", MADE)
def test_dump_load_time_is_near_linear_in_value_size(kind: str) -> None:
    assert_cheaper(partial(MADE[kind], GROWTH * SIZE), GROWTH_MAX, partial(MADE[kind], SIZE))


@pytest.mark.slow
def test_a_run_in_order_costs_less_than_its_elements_one_by_one() -> None:
    node = persistent_list.replaced([], 0, 0, list(range(0, 200_000, 2)))
    for first in (100_001, 200_001):
        run = list(range(first, first + 2000))
        if first < 200_000:
            run = [first + number / 3000 for number in range(2000)]
        grown = persistent_list.updated(node, [], run)

        def singly(run=run):
            return [persistent_list.updated(node, [], [one]) for one in run]

        assert_cheaper(partial(persistent_list.updated, node, [], run), 1 / 10, singly)
        assert_cheaper(partial(persistent_list.updated, grown, run, []), 1 / 10, singly)
