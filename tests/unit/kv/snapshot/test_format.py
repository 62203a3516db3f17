"""Snapshot data: content, concurrent writes, pieces and loading."""

from __future__ import annotations

import random
from operator import attrgetter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.errors import ProtocolError
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.snapshot.writer import (
    PIECE_BYTES_MAX,
    PIECE_END,
    PIECE_HEADER,
    PIECE_HISTORY,
    PIECE_KEYS,
    PIECE_KEYS_MAX,
    PIECE_META,
)
from raftkv.kv.state import views
from raftkv.kv.state.batch import BatchState
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.history.history import Change, History
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.local.node_local import NodeLocal
from raftkv.kv.state.system.sessions import Sessions
from raftkv.kv.state.system.system import SystemState
from raftkv.kv.store import KvStore
from tests.support.cases import first_short
from tests.support.kv.driver import apply, check_invariants, free_all, load_snapshot, reload
from tests.support.kv.old_formats import released_bytes
from tests.support.repo import GOLDEN_KV

SET = int(Opcode.SET)
HSET = int(Opcode.HSET)
GOLDEN_FILE = GOLDEN_KV / "image-2.bin"

# Attributes that `reload` restores from the snapshot, and those that are derived.
STORE_IN_IMAGE = {"_keyspace", "applied_index", "state_hash"}
STORE_DERIVED = {
    *("dataset", "status"),  # views of the keyspace
    "_failed",  # a failed store takes no snapshot
    "_handlers",  # the program
    "_readers",  # the program
    "event_queue",  # for the server of this process
    "alarms",  # what this process saw; not replicated
}
KEYSPACE_IN_IMAGE = {
    *("buckets", "rules", "dataset", "history"),
    *(
        "lease_time_ms",
        "leases",
        "log_time_ms",
        "revision",
        "system",
        "tombstones",
        "wall_offset_ms",
        "wall_stepped_ms",
    ),
}
KEYSPACE_DERIVED = {
    *("handlers", "_switch_to"),  # from the store and the cluster version
    "batch",  # reset for each batch
    "databases",  # from the keys, or from what is gone
    *("deadlines", "field_deadlines"),  # from the entries
    "lazy_free",  # memory to be freed
    *("key_order", "orders"),  # caches
    "local",  # not replicated
    "undo",  # empty between batches; when it is shortened is not observable
    "views",  # of this process
}
SYSTEM_IN_IMAGE = {
    "move",
    "generations",
    "indexes",
    "caches",
    "backup_times",
    "chunks",
    "scripts",
    "sessions",
    "settings",
    "users",
}
BATCH_DERIVED = {
    "copied_bytes",
    "expired",
    "passes_fence",
    "random_state",
    "revision_before",
    "run_script",
    "script_effects",
    "usage",
}
LOCAL_DERIVED = {
    *("cache_reads", "lease_changes"),  # for the LRU order
    *("expired_count", "hits", "misses"),  # what happened on this node
    *("awaited", "denied", "disabled", "events", "ready"),  # for the server of this process
    *("estimate_present_ms", "present_ms", "was_flushed", "flush_count"),  # likewise
    *("at_checkpoint", "forward_markers", "published"),  # of the last batch
    *("leader_time", "met_overdue"),  # of the running read
}

SESSIONS_IN_IMAGE = {"by_id", "last_id"}
SESSIONS_DERIVED = {
    "_due",  # from the sessions
    "_retired",  # memory to be freed
    "_saved",  # only in a dry run
    "expired",  # empty between batches
    *("counts", "results", "size_bytes"),  # from the sessions
    "views",  # of this process
}


HISTORY_IN_IMAGE = {
    *("_chunks", "recent"),  # all changes; chunk boundaries are not observable
    *("byte_count", "bytes_kept", "change_count", "compacted", "revision", "revisions_kept"),
}
HISTORY_DERIVED = {
    *("cut_count", "gap_count", "on_dropped"),  # for the LRU order
    *("_edited", "_released"),  # caches
    "_chunk_bytes",  # from the changes
    "_recent_bytes",  # from the changes
    "_chunk_is_plain",  # from the changes
    "_recent_is_plain",  # from the changes
    *("dropped", "dropped_bytes", "dropped_keys", "dropped_plain"),  # memory to be freed
    "_is_cut_back",  # false between entries
    "_spared",  # only for the watches of this node
}


def changes_of(store: KvStore) -> list[Change]:
    return [change for chunk in store.history.freeze() for change in chunk]


def golden_store() -> KvStore:
    """Build the store of the golden snapshot; must not change."""
    store = KvStore()
    apply(store, [(SET, b"key", b"value"), (SET, b"", b"\x00\xff"), (SET, b"key", b"value 2")])
    store.skip(2)
    apply(
        store,
        [(int(Opcode.SET_WITH), b"mortal", b"7", 0, 60_000, None, b"set")],
        at_ms=1_700_000_000_000,
    )
    return store


def big_store(keys: int = 5000, seed: int = 1) -> KvStore:
    store = KvStore()
    chooser = random.Random(seed)
    for first in range(0, keys, 500):
        commands = [
            (int(Opcode.SET_WITH), b"key:%d" % n, b"v%d" % chooser.randrange(10**6), 0, None,
             chooser.choice([None, None, 10**9 + n]), b"set")
            for n in range(first, first + 500)
        ]  # fmt: skip
        apply(store, commands, at_ms=first)
    return store


def kinds(pieces: list[bytes]) -> list[int]:
    return [PIECE_HEADER.unpack_from(piece)[1] for piece in pieces]


def test_every_attribute_is_in_the_snapshot_or_derived() -> None:
    assert set(KvStore.__slots__) == STORE_IN_IMAGE | STORE_DERIVED
    assert set(Keyspace.__slots__) == KEYSPACE_IN_IMAGE | KEYSPACE_DERIVED
    store = big_store()
    restored = reload(store)
    for name in ("applied_index", "state_hash", "status.key_count", "status.next_deadline_ms"):
        assert attrgetter(name)(store) == attrgetter(name)(restored)
    for name in store._keyspace.dataset.__slots__:
        assert getattr(store._keyspace.dataset, name) == getattr(restored._keyspace.dataset, name)
    for name in KEYSPACE_IN_IMAGE - {"dataset", "history", "leases", "system", "tombstones"}:
        assert getattr(store._keyspace, name) == getattr(restored._keyspace, name)
    assert list(store._keyspace.deadlines) == list(restored._keyspace.deadlines)
    assert set(BatchState.__slots__) == BATCH_DERIVED
    assert set(NodeLocal.__slots__) == LOCAL_DERIVED
    assert set(SystemState.__slots__) == SYSTEM_IN_IMAGE
    for name in SYSTEM_IN_IMAGE - {"sessions"}:
        assert getattr(store._keyspace.system, name) == getattr(restored._keyspace.system, name)
    assert set(History.__slots__) == HISTORY_IN_IMAGE | HISTORY_DERIVED
    for name in HISTORY_IN_IMAGE - {"_chunks", "recent"}:
        assert getattr(store.history, name) == getattr(restored.history, name)
    assert changes_of(store) == changes_of(restored)
    check_invariants(restored)
    assert set(Sessions.__slots__) == SESSIONS_IN_IMAGE | SESSIONS_DERIVED


def test_snapshot_metadata_describes_the_store() -> None:
    store = golden_store()
    meta = store.start_snapshot().meta
    assert (meta.format, meta.applied_index, meta.revision, meta.key_count) == (5, 3, 4, 3)
    assert meta.level == store.cluster_version == 2
    assert (meta.log_time_ms, meta.lease_time_ms) == (store.log_time_ms, store.lease_time_ms)
    assert meta.state_hash == store.state_hash


def test_golden_snapshot_is_reproduced_and_loads() -> None:
    golden = GOLDEN_FILE.read_bytes()
    assert released_bytes(golden_store()) == golden
    store = loaded(golden)
    assert store.state_hash == golden_store().state_hash
    assert store.history.events(0, 100) == golden_store().history.events(0, 100)


def test_version_3_snapshot_records_the_cluster_version() -> None:
    store = golden_store()
    apply(store, [(int(Opcode.SET_LEVEL), 3)])
    golden = (GOLDEN_KV / "image-3.bin").read_bytes()
    assert released_bytes(store) == golden
    assert loaded(golden).cluster_version == 3
    with pytest.raises(ProtocolError, match="unsupported cluster version 99"):
        loaded(replaced(golden, b"\xa5level\x03", b"\xa5level\x63"))


def loaded(golden: bytes) -> KvStore:
    """Load a golden snapshot, check its keys, and return its header."""
    store = load_snapshot(golden)
    assert store._keyspace.find(b"key") == (b"value 2", 0, 1, 3, 2)
    assert store._keyspace.find(b"mortal") == (b"7", 1_700_000_060_000, 4, 4, 1)
    # Format 1 lacks these fields: the size follows from the keys, and there was no limit.
    assert store.dataset.used == golden_store().dataset.used
    assert store.dataset.maxmemory == 0
    check_invariants(store)
    return store


def test_snapshot_format_without_history_loads() -> None:
    store = loaded((GOLDEN_KV / "image-1.bin").read_bytes())
    assert store.state_hash.hex() == "b0ec8e39c0e41d8527e7589aa81a35b4"
    history = store.history
    assert (history.compacted, history.revision, history.change_count) == (4, 4, 0)
    assert history.events(4, 1) == []


def test_empty_store_survives_a_snapshot() -> None:
    image = KvStore().start_snapshot()
    pieces = list(image.slices())
    assert kinds(pieces) == [PIECE_META, PIECE_END]
    loaded = reload(KvStore())
    # Its first batch may have either format.
    assert (loaded.applied_index, loaded.cluster_version) == (0, 1)


def test_snapshot_does_not_depend_on_insertion_order() -> None:
    first, second = KvStore(), KvStore()
    numbers = list(range(3000))
    for n in numbers:
        apply(first, [(SET, b"%d" % n, b"v")])
        apply(second, [(SET, b"%d" % n, b"v")])
    # Reorders keys within their dicts without changing the state.
    for bucket in second._keyspace.buckets:
        for key in sorted(bucket, reverse=True):
            bucket[key] = bucket.pop(key)
    images = [store.start_snapshot() for store in (first, second, reload(first))]
    pieces = [list(image.slices()) for image in images]
    assert pieces[0] == pieces[1] == pieces[2]
    assert images[0].image_hash == images[1].image_hash == images[2].image_hash


def test_a_piece_is_bounded() -> None:
    store = big_store(20_000)
    apply(store, [(SET, b"big %d" % n, bytes(100_000)) for n in range(30)])
    pieces = list(store.start_snapshot().slices())
    history = store.history
    assert history.change_count > 10_000
    parts = len(pieces) - 2
    of_history = kinds(pieces).count(PIECE_HISTORY)
    expected = [*[PIECE_KEYS] * (parts - of_history), *[PIECE_HISTORY] * of_history]
    assert kinds(pieces) == [PIECE_META, *expected, PIECE_END]
    assert parts - of_history >= 20_000 // PIECE_KEYS_MAX
    assert of_history >= history.change_count // PIECE_KEYS_MAX
    assert max(map(len, pieces)) < PIECE_BYTES_MAX + 100_000 + 10_000


def test_a_bucket_larger_than_a_piece_is_cut() -> None:
    store = KvStore()
    keys = [key for n in range(60_000) if bucket_of(key := b"%d" % n) == 5]
    apply(store, [(SET, key, bytes(20_000)) for key in keys])
    assert len(keys) * 20_000 > 2 * PIECE_BYTES_MAX
    pieces = list(store.start_snapshot().slices())
    assert kinds(pieces).count(PIECE_KEYS) >= 3
    assert reload(store)._keyspace.buckets == store._keyspace.buckets


def test_writer_and_loader_compute_the_same_hash() -> None:
    image = big_store().start_snapshot()
    loader = SnapshotLoader()
    for piece in image.slices():
        loader.feed(piece)
    assert image.image_hash is not None
    assert loader.image_hash == image.image_hash


@given(st.data())
def test_loader_accepts_input_split_anywhere(data: st.DataObject) -> None:
    store = golden_store()
    content = b"".join(store.start_snapshot().slices())
    cuts = data.draw(st.lists(st.integers(0, len(content)), max_size=6).map(sorted))
    whole, loader = SnapshotLoader(), SnapshotLoader()
    whole.feed(content)
    for first, end in zip([0, *cuts], [*cuts, len(content)], strict=True):
        loader.feed(memoryview(content)[first:end])
    assert loader.image_hash == whole.image_hash
    assert loader.finish().state_hash == store.state_hash


# ------------------------------------------------------------- under writes


def random_batch(chooser: random.Random) -> list[tuple[object, ...]]:
    commands: list[tuple[object, ...]] = []
    for _ in range(20):
        key = b"key:%d" % chooser.randrange(6000)
        commands.append(
            chooser.choice(
                [
                    (SET, key, b"new"),
                    (int(Opcode.DEL), key),
                    (int(Opcode.EXPIRE), key, chooser.randrange(1, 5000), None, 0, b"pexpire"),
                    (int(Opcode.PERSIST), key),
                    (int(Opcode.RENAME), key, b"key:%d" % chooser.randrange(6000)),
                    (int(Opcode.APPEND), key, b"+", 10**6),
                ]
            )
        )
    if chooser.random() < 0.01:
        commands.append((int(Opcode.FLUSH),))
    return commands


@pytest.mark.parametrize("seed", first_short(range(8), 2))
def test_snapshot_is_unaffected_by_concurrent_writes(seed: int) -> None:
    chooser = random.Random(seed)
    store = big_store()
    expected = list(store.start_snapshot().slices())
    open_images = [(store.start_snapshot().slices(), [], expected)]
    for step in range(400):
        apply(store, random_batch(chooser), at_ms=5000 + 10 * step)
        store.free_slice()
        if step % 130 == 50:
            # Several snapshots from different times are open at once.
            moment = list(store.start_snapshot().slices())
            open_images.append((store.start_snapshot().slices(), [], moment))
        if chooser.random() < 0.3:
            slices, pieces, _ = chooser.choice(open_images)
            pieces.extend(piece for piece in [next(slices, None)] if piece is not None)
    for slices, pieces, moment in open_images:
        pieces.extend(slices)
        assert pieces == moment
    assert store._keyspace.views == []
    check_invariants(store)


def test_snapshot_counts_the_old_entries_it_retains() -> None:
    store = KvStore()
    apply(store, [(SET, b"key%d" % n, b"old") for n in range(3000)])
    image = store.start_snapshot()
    for _ in range(2):
        apply(store, [(SET, b"key%d" % n, b"new") for n in range(2000)])
    apply(store, [(SET, b"another%d" % n, b"new") for n in range(5)])
    assert image._view.noted == 2005
    assert not image.retains_too_much
    slices = image.slices()
    next(slices)
    next(slices)
    assert 0 < image._view.noted < 2005
    for _ in slices:
        pass
    assert image._view.noted == image._view.noted_bytes == 0


def test_snapshot_reports_retaining_too_many_entries_bytes_or_collections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(views, "NOTED_ENTRIES_MAX", 20)
    monkeypatch.setattr(views, "NOTED_BYTES_MAX", 100_000)
    monkeypatch.setattr(views, "WITHHELD_CHANGES_MAX", 50)
    keys = [b"key%d" % n for n in range(25)]
    store = KvStore()
    apply(store, [(SET, key, b"old") for key in keys] + [(HSET, b"hash", 0, b"f", b"v")])
    apply(store, [(SET, key, bytes(100_000)) for key in (b"large", b"as large")])

    image = store.start_snapshot()
    apply(store, [(SET, key, b"new") for key in keys[:19]])
    assert not image.retains_too_much
    apply(store, [(SET, key, b"new") for key in keys[19:]])
    assert image.retains_too_much
    image.close()
    assert not image.retains_too_much

    image = store.start_snapshot()
    apply(store, [(SET, keys[0], b"newer")])
    large = [word for n in range(9000) for word in (b"field %d" % n, b"value")]
    apply(store, [(HSET, b"many", 0, *large), (HSET, b"many", 0, b"f", b"v")])
    # A collection shares its content with its next version.
    assert not image.retains_too_much
    apply(store, [(SET, b"large", b"small")])
    assert not image.retains_too_much, "one value alone"
    apply(store, [(SET, b"as large", b"small")])
    assert image.retains_too_much
    assert image._view.noted == 4
    image.close()

    image = store.start_snapshot()
    # Small collections would be freed immediately.
    fields = [word for n in range(100) for word in (b"f%d" % n, b"v")]
    for number in range(60):
        apply(store, [(HSET, b"hash", 0, *fields, b"f", b"v%d" % number)])
    assert not image.retains_too_much
    store.history.compact(store.revision - 5)
    free_all(store)
    assert image._view.noted == 1
    assert image.retains_too_much
    image.close()
    assert not image.retains_too_much


def test_closed_snapshot_releases_its_view() -> None:
    store = big_store()
    image = store.start_snapshot()
    slices = image.slices()
    next(slices)
    next(slices)
    image.close()
    image.close()
    assert store._keyspace.views == []
    other = store.start_snapshot().slices()
    next(other)
    del other
    assert store._keyspace.views == []


# ----------------------------------------------------------------- refusals


def pieces_of_golden() -> list[bytes]:
    return list(golden_store().start_snapshot().slices())


def load(pieces: list[bytes]) -> KvStore:
    return load_snapshot(*pieces)


def test_truncated_snapshot_is_rejected() -> None:
    content = b"".join(pieces_of_golden())
    for size in range(len(content)):
        loader = SnapshotLoader()
        loader.feed(content[:size])
        with pytest.raises(ProtocolError, match="truncated"):
            loader.finish()


@pytest.mark.parametrize("order", [(1, 0, 2), (0, 0, 1, 2), (0, 2, 1), (0, 1, 2, 2), (0, 1, 1, 2)])
def test_pieces_out_of_order_are_refused(order: tuple[int, ...]) -> None:
    pieces = pieces_of_golden()
    pieces = [pieces[0], pieces[1], pieces[-1]]
    with pytest.raises(ProtocolError):
        load([pieces[number] for number in order])


def replaced(piece: bytes, old: bytes, new: bytes) -> bytes:
    assert piece.count(old) == 1
    assert len(old) == len(new)
    return piece.replace(old, new)


@pytest.mark.parametrize(
    ("number", "old", "new", "reason"),
    [
        (0, b"\xa5level\x02", b"\xa5level\x00", "unsupported cluster version 0"),
        (0, b"\xa6format\x05", b"\xa6format\x06", "snapshot format 6 is not known"),
        (0, b"\xa9key_count\x03", b"\xa9key_count\x02", "3 live keys, expected 2"),
        (0, b"\xa9key_count\x03", b"\xa9key_cound\x03", "cannot decode"),
        (0, b"\xaastate_hash\xc4\x10", b"\xaastate_hash\xc4\x0f", "cannot decode"),
        (0, b"\xa6format\x05", b"\xa6format\x01", "dataset size is missing or unexpected"),
        (1, b"mortal", b"mortel", "wrong bucket"),
        (3, b"\x91\x03", b"\x91\x04", "declares 4 keys, but contains 3"),
        (3, b"\x91\x03", b"\x92\x03", "cannot decode"),
        (3, b"\x03\x00\x00\x00\x91", b"\x63\x00\x00\x00\x91", "piece kind 99"),
        (0, b"\xa9compacted\x00", b"\xa9compacted\x01", "do not match the header"),
        (0, b"\xacchange_count\x04", b"\xacchange_count\x05", "does not have the 5 changes"),
        (2, b"\x95\x04\x00\xc4", b"\x95\x05\x00\xc4", "inconsistent change"),
        (2, b"\x95\x04\x00\xc4", b"\x95\x02\x00\xc4", "inconsistent change"),
        (2, b"\x95\x04\x00\xc4", b"\x95\x04\x01\xc4", "inconsistent change"),
        (2, b"\x95\x04\x00\xc4", b"\x95\x04\x07\xc4", "inconsistent change"),
        (2, b"\x05value\x00\x01", b"\x05value\x00\xc0", "cannot decode"),
    ],
)
def test_corrupt_snapshot_is_rejected(number: int, old: bytes, new: bytes, reason: str) -> None:
    pieces = pieces_of_golden()
    pieces[number] = replaced(pieces[number], old, new)
    with pytest.raises(ProtocolError, match=reason):
        load(pieces)


def test_random_damage_is_refused_or_changes_the_hash() -> None:
    content = b"".join(pieces_of_golden())
    intact = SnapshotLoader()
    intact.feed(content)
    for position in range(len(content)):
        damaged = bytearray(content)
        damaged[position] ^= 1 << position % 8
        loader = SnapshotLoader()
        try:
            loader.feed(bytes(damaged))
            loader.finish()
        except ProtocolError:
            continue
        assert loader.image_hash != intact.image_hash
