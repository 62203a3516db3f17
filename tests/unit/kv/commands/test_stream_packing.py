"""Packed stream entries: their order, their content and their memory."""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.streams import packing
from raftkv.kv.commands.streams.packing import PACKED_BYTES_MAX, bound_after, prefix_of
from raftkv.kv.store import KvStore
from tests.support.kv.commands import parsed
from tests.support.kv.driver import apply, free_all, reload

# Both sides of each length at which MessagePack writes an integer differently.
EDGES = [0, *((1 << bits) + step for bits in (7, 8, 16, 32, 63) for step in (-1, 0)), (1 << 64) - 1]
NUMBERS = st.sampled_from(EDGES) | st.integers(0, (1 << 64) - 1)
LONG = b"\xff" * PACKED_BYTES_MAX
FIELDS = st.lists(st.binary(max_size=3), max_size=18).map(tuple) | st.just((b"f", LONG))
ENTRIES = st.tuples(NUMBERS, NUMBERS, FIELDS)


def packed(entry):
    return packing.pack(entry, packing.bytes_of(entry[2]))


@given(ENTRIES, NUMBERS)
def test_an_entry_unpacks_unchanged_and_sorts_by_its_id(entry, other):
    held = packed(entry)
    assert packing.unpack(held) == entry
    assert packing.unpack_all([held]) == [entry]
    for id_ in (entry[:2], (entry[0], other), (other, entry[1]), (other, other)):
        assert held.startswith(prefix_of(id_)) == (entry[:2] == id_)
        assert (held < prefix_of(id_)) == (entry[:2] < id_)
        assert (held < bound_after(id_)) == (entry[:2] <= id_)
        if id_ != entry[:2]:
            assert (held < packed((*id_, (b"f", b"v")))) == (entry[:2] < id_)


def test_reading_a_large_entry_does_not_copy_it():
    store = KvStore()
    apply(store, [parsed("XADD s 1-0 f v"), (*parsed("XADD s 2-0 f v")[:-1], LONG)])
    for node in (store, reload(store)):
        first, second = (node.execute(parsed("XRANGE s - +")) for _ in range(2))
        assert first == [[b"1-0", [b"f", b"v"]], [b"2-0", [b"f", LONG]]]
        assert first[1][1][1] is second[1][1][1]


@pytest.mark.parametrize("is_loaded", [False, True], ids=["added", "loaded"])
def test_an_entry_of_two_short_fields_takes_about_a_hundred_bytes(is_loaded):
    count, store = 1000, KvStore()
    command = parsed("XADD s * kind click data 01234567890123456789")
    tracemalloc.start()
    try:
        apply(store, [command] * count, at_ms=1_700_000_000_000)
        apply(store, [(int(Opcode.COMPACT), store.revision, 0, 0)])
        if is_loaded:
            store = reload(store)
        free_all(store)
        before, _ = tracemalloc.get_traced_memory()
        store._keyspace.held(b"s")[0].root = []
        after, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 53 < (before - after) / count < 110
