"""Removed data is freed in slices, whatever referenced it."""

from __future__ import annotations

import sys
import tracemalloc

import pytest

from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.history import history
from raftkv.kv.state.history.history import CHUNK_CHANGES
from raftkv.kv.state.memory import lazyfree
from raftkv.kv.store import KvStore
from tests.support.kv.commands import command
from tests.support.kv.driver import apply, apply_scripts, check_invariants, load_snapshot, scripting

SET = int(Opcode.SET)
HSET = int(Opcode.HSET)
DEL = int(Opcode.DEL)
# Guards against an endless loop; the tests need far fewer.
SLICES_MAX = 100_000
ELEMENTS = 20_000
SLICE_KEYS = 200


@pytest.fixture
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Slices that free about 200 elements."""
    monkeypatch.setattr(lazyfree, "FREE_SLICE_KEYS", SLICE_KEYS)


def free_all(store: KvStore) -> int:
    """Free everything; return the number of slices."""
    for count in range(1, SLICES_MAX):
        if not store.free_slice():
            return count
    raise AssertionError("it does not end")


def fields(count: int, value: bytes = b"v") -> list[bytes]:
    return [word for number in range(count) for word in (b"field%d" % number, value)]


def forget_history(store: KvStore) -> None:
    store.history.compact(store.revision)


def test_open_snapshot_delays_freeing_of_large_collections_only() -> None:
    """A snapshot of a million keys takes seconds, during which a busy store drops much history."""
    store = KvStore()
    apply(store, [(HSET, b"large", 0, *fields(200)), (HSET, b"small", 0, *fields(20))])
    image = store.start_snapshot()
    for _ in range(4):
        apply(store, [(SET, b"key", b"value")] * CHUNK_CHANGES)
    apply(store, [(DEL, b"large"), (DEL, b"small")])
    forget_history(store)
    free_all(store)
    held = store._keyspace.lazy_free
    for left in (store.history.dropped, store.history.dropped_plain, held.small):
        assert not left
    assert [change[2] for change in held.withheld] == [b"large"]
    list(image.slices())
    free_all(store)
    assert not held.withheld
    assert not held.nodes


def test_only_chunks_without_collections_are_dropped_unscanned() -> None:
    store = KvStore()
    apply(store, [(SET, b"key%d" % (n % 9), b"v") for n in range(CHUNK_CHANGES)])
    apply(store, [(HSET, b"h", 0, *fields(2)), (DEL, b"h")])
    apply(store, [(SET, b"key%d" % (n % 9), b"v") for n in range(CHUNK_CHANGES)])
    check_invariants(store)
    kept = store.history
    kept.compact(CHUNK_CHANGES)
    assert len(kept.dropped_plain) == 1
    assert not kept.dropped
    # Through the middle of a chunk with a collection.
    kept.compact(CHUNK_CHANGES + 20)
    assert [len(chunk) for chunk in kept.dropped] == [20]
    assert len(kept.dropped_plain) == 1


@pytest.mark.usefixtures("small_slices")
def test_abandoned_snapshot_frees_its_history_in_slices() -> None:
    store = KvStore()
    writes = [(SET, b"key%d" % (n % 100), b"v") for n in range(CHUNK_CHANGES)]
    for _ in range(20):
        apply(store, writes)
    image = store.start_snapshot()
    slices = image.slices()
    next(slices)
    forget_history(store)
    free_all(store)
    image.close()
    unread = store._keyspace.lazy_free.unread
    assert len(unread) == 20
    store.free_slice()
    assert 10 <= len(unread) < 20
    free_all(store)
    assert not unread


@pytest.mark.usefixtures("small_slices")
def test_small_collections_count_for_their_elements() -> None:
    store = KvStore()
    for _ in range(CHUNK_CHANGES // 2):
        apply(store, [(HSET, b"h", 0, *fields(50)), (DEL, b"h")])
    forget_history(store)
    slices = free_all(store)
    assert slices >= CHUNK_CHANGES // 2 * (1 + 50 / 8) / SLICE_KEYS


@pytest.mark.usefixtures("small_slices")
@pytest.mark.parametrize("in_history", [False, True])
def test_a_flush_frees_a_large_collection_in_slices(*, in_history: bool) -> None:
    store = KvStore()
    apply(store, [(HSET, b"h", 0, *fields(ELEMENTS))])
    if not in_history:
        forget_history(store)
        free_all(store)
    apply(store, [(int(Opcode.FLUSH),)])
    assert free_all(store) >= ELEMENTS / SLICE_KEYS / 4


@pytest.mark.usefixtures("small_slices")
@pytest.mark.parametrize("is_viewed", [False, True])
def test_versions_of_a_large_collection_are_freed_in_slices(
    *, is_viewed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "CHUNK_CHANGES", 4)
    store = KvStore()
    apply(store, [(HSET, b"h", 0, *fields(ELEMENTS))])
    image = store.start_snapshot()
    for number in range(12):
        apply(store, [(HSET, b"h", 0, b"field%d" % number, b"w%d" % number)])
    apply(store, [(DEL, b"h")])
    forget_history(store)
    if is_viewed:
        free_all(store)
    for _ in image.slices():
        pass
    slices = free_all(store)
    assert slices >= ELEMENTS / SLICE_KEYS / 4
    assert not store._keyspace.lazy_free.nodes


@pytest.mark.parametrize("elements", [10, 60, 200, 3000])
def test_freeing_keeps_pace_with_collection_writes(elements: int) -> None:
    """One slice per batch, with batches the size that a leader makes under load."""
    store = KvStore()
    keys = [b"h%d" % number for number in range(10)]
    apply(store, [(HSET, key, 0, *fields(elements)) for key in keys])
    held = store._keyspace.lazy_free
    most = 0
    for batch in range(40):
        writes = [
            (HSET, keys[n % 10], 0, b"field%d" % (n * 7919 % elements), b"value %d" % n)
            for n in range(batch * 400, batch * 400 + 400)
        ]
        apply(store, writes)
        store.history.compact(store.revision - 100)
        store.free_slice()
        most = max(most, len(held.small) + len(held.withheld) + len(held.nodes))
    assert most < 5000


@pytest.mark.slow
@pytest.mark.parametrize("size", [400, 1500, 4000])
def test_flushed_keys_and_string_history_are_freed_under_write_load(
    size: int,
) -> None:
    store = KvStore()
    for first in range(0, 20_000, 1000):
        apply(store, [(SET, b"old%d" % n, b"v") for n in range(first, first + 1000)])
    apply(store, [(int(Opcode.FLUSH),)])
    waiting = []
    for _ in range(300):
        apply(store, [(SET, b"key%d" % (n % 900), b"value") for n in range(size)])
        store.history.compact(store.revision - 100)
        store.free_slice()
        waiting.append(sum(map(len, store.history.dropped_plain)))
    assert not store._keyspace.lazy_free.flushed
    # The flush dropped its part of the history all at once.
    assert max(waiting) < 4 * size + 20_000
    assert max(waiting[100:]) < 3 * size + 1000


@pytest.mark.usefixtures("small_slices")
@pytest.mark.parametrize("way", ["flush", "retire"])
def test_dropping_the_whole_history_does_not_enlarge_slices(
    way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Enlarged slices (up to 10 ms each) are meant for sustained load only."""
    monkeypatch.setattr(history, "CHUNK_CHANGES", 64)
    monkeypatch.setattr(lazyfree, "CHUNK_CHANGES", 64)
    store = KvStore()
    changes = 9000
    for first in range(0, changes, 300):
        apply(store, [(SET, b"key%d" % n, b"v") for n in range(first, first + 300)])
    free_all(store)
    if way == "flush":
        apply(store, [(int(Opcode.FLUSH),)])
    else:
        store.retire()

    def waiting() -> int:
        return sum(map(len, store.history.dropped + store.history.dropped_plain))

    assert waiting() >= changes
    assert store.free_slice()
    # Not in the turn of the flush, which takes long enough.
    assert waiting() >= changes
    assert free_all(store) >= changes / SLICE_KEYS


def test_repeated_flushes_do_not_starve_freeing() -> None:
    store = KvStore()
    for _ in range(20):
        apply(store, [(SET, b"key", b"v"), (int(Opcode.FLUSH),)])
        for _ in range(3):
            store.free_slice()
    assert len(store._keyspace.lazy_free.flushed) < 5


def test_only_the_first_of_consecutive_flushes_skips_a_slice() -> None:
    store = KvStore()
    held = store._keyspace.lazy_free
    left = []
    for _ in range(3):
        apply(store, [*((SET, b"key%d" % n, b"v") for n in range(3000)), (int(Opcode.FLUSH),)])
        before = sum(len(buckets) for buckets, *_ in held.flushed)
        store.free_slice()
        left.append(before - sum(len(buckets) for buckets, *_ in held.flushed))
    assert left[0] == 0
    assert min(left[1:]) > 0


def test_flushes_of_a_nearly_empty_store_leave_nearly_nothing() -> None:
    """Thousands of pipelined flushes must not fill memory with empty dicts."""
    store = KvStore()
    apply(store, [(SET, b"key", b"v"), (int(Opcode.FLUSH),)] * 100)
    assert sum(len(buckets) for buckets, *_ in store._keyspace.lazy_free.flushed) == 100
    image = store.start_snapshot()
    apply(store, [(SET, b"key", b"v"), (int(Opcode.FLUSH),)])
    image.close()
    assert sum(len(buckets) for buckets, *_ in store._keyspace.lazy_free.flushed) <= 102


@pytest.mark.usefixtures("small_slices")
@pytest.mark.parametrize("is_viewed", [False, True])
def test_the_last_bucket_of_a_flush_is_freed_entry_by_entry(*, is_viewed: bool) -> None:
    """It releases all allocator arenas; in one step, that took 20 ms for a million keys."""
    names = [key for n in range(400_000) if bucket_of(key := b"key%d" % n) == 0]
    store = KvStore()
    apply(store, [(SET, key, b"v") for key in names])
    forget_history(store)
    free_all(store)
    image = store.start_snapshot() if is_viewed else None
    apply(store, [(int(Opcode.FLUSH),)])
    slices = free_all(store)
    if image is None:
        assert slices >= len(names) / 10
    else:
        assert slices < 10
        assert sum(b"key" in piece for piece in image.slices())


def test_flushed_keys_held_by_a_view_are_freed_in_slices() -> None:
    store = KvStore()
    for first in range(0, 20_000, 1000):
        apply(store, [(SET, b"key%d" % n, b"v") for n in range(first, first + 1000)])
    forget_history(store)
    free_all(store)
    image = store.start_snapshot()
    apply(store, [(int(Opcode.FLUSH),)])
    free_all(store)
    image.close()
    assert free_all(store) >= 10


MB = 1_000_000
LONG = ("SETRANGE", "k", 4 * MB, "x")
IN_SCRIPT = f"redis.call('setrange','k',{4 * MB},'x') redis.call('del','k') "
REMOVALS = {
    "DEL": [LONG, ("DEL", "k")],
    "SET": [LONG, ("SET", "k", "v")],
    "FLUSHALL": [LONG, ("FLUSHALL",)],
    "expiry": [LONG, ("PEXPIRE", "k", 1)],
    "script": [("EVAL", IN_SCRIPT, 0)],
    "undone script": [("EVAL", IN_SCRIPT + "return string.rep('x', 2^30)", 0)],
}


@pytest.mark.slow
@pytest.mark.long_except("True-100-*", "False-100-DEL")
@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize("entries_per_slice", [1, 10, 100])
@pytest.mark.parametrize("is_viewed", [False, True])
def test_the_backlog_is_bounded_in_bytes(removal, entries_per_slice, is_viewed):
    store, scripts = KvStore(), scripting()
    apply(store, [(int(Opcode.SET_LEVEL), NEWEST), (int(Opcode.COMPACT), 0, 1000, MB)])
    snapshot = store.start_snapshot()
    if not is_viewed:
        snapshot.close()
    commands = [command(*request) for request in REMOVALS[removal]]
    tracemalloc.start()
    try:
        for number in range(1, 41):
            apply_scripts(store, scripts, (10 * number, 10 * number, 0), commands)
            if number % entries_per_slice == 0:
                store.free_slice()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 4 * MB < peak < 70 * MB
    check_invariants(store)


def test_deletions_alone_are_freed_in_slices_however_large():
    store = KvStore()
    apply(store, [command("SETRANGE", f"k{number}", 10 * MB, "x") for number in range(6)])
    snapshot = store.start_snapshot()
    for number in range(6):
        apply(store, [command("DEL", f"k{number}")])
        forget_history(store)
        store.free_slice()
    assert len(store._keyspace.lazy_free.withheld) == 6
    snapshot.close()


@pytest.mark.slow
@pytest.mark.parametrize("earlier_flushes", [0, 1])
def test_refilling_a_flushed_store_does_not_free_it_at_once(earlier_flushes):
    store = KvStore()
    apply(store, [(SET, b"k", b"v"), (int(Opcode.FLUSH),)] * earlier_flushes)
    writes = [(SET, b"key%d" % number, bytes(10_000)) for number in range(3000)]
    apply(store, [*writes, (int(Opcode.FLUSH),), *writes, (DEL, b"key0")])
    assert free_all(store) >= 5


@pytest.mark.slow
def test_replaced_unions_do_not_pile_up_during_a_snapshot():
    store = KvStore()
    apply(store, [(int(Opcode.SET_LEVEL), NEWEST), (int(Opcode.COMPACT), 0, 1000, MB)])
    for key in "ab":
        pairs = (word for number in range(5000) for word in (number, f"{key}{number}"))
        apply(store, [command("ZADD", key, *pairs)])
    snapshot = store.start_snapshot()
    blocks = []
    for _ in range(100):
        assert apply(store, [command("ZUNIONSTORE", "d", 2, "a", "b")]) == [10_000]
        store.free_slice()
        blocks.append(sys.getallocatedblocks())
    snapshot.close()
    assert max(blocks[50:]) - max(blocks[:50]) < 100_000


@pytest.mark.usefixtures("small_slices")
def test_a_snapshot_survives_a_flush_whatever_the_reference_counts(monkeypatch):
    monkeypatch.setattr(lazyfree, "getrefcount", lambda _: 1)
    store = KvStore()
    apply(store, [(SET, b"key%d" % number, b"v") for number in range(5000)])
    apply(store, [(HSET, b"hash", *fields(1000))])
    forget_history(store)
    expected = list(store.start_snapshot().slices())
    snapshot = store.start_snapshot()
    apply(store, [(int(Opcode.FLUSH),)])
    free_all(store)
    assert list(load_snapshot(*snapshot.slices()).start_snapshot().slices()) == expected
