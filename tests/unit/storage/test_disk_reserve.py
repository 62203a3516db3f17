"""The reserve is as large as a small disk allows, and a snapshot is written into its space."""

from __future__ import annotations

import dataclasses

import pytest

from raftkv.errors import DiskFullError
from raftkv.storage.disk_reserve import FREE_SHARE, STEP_BYTES, DiskReserve
from raftkv.storage.snapshots import SnapshotStore
from raftkv.types import SnapshotMeta
from tests.support.storage.crashing_disk import CrashingDisk
from tests.support.storage.snapshots import meta_at

MIB = 1 << 20


def finished(meta: SnapshotMeta) -> SnapshotMeta:
    return dataclasses.replace(meta, image_hash=b"i" * 16)


def fill(disk: CrashingDisk) -> None:
    disk.capacity_bytes = disk.used_bytes


def test_the_reserve_grows_and_shrinks_to_the_requested_size() -> None:
    reserve = DiskReserve(CrashingDisk())
    assert not reserve.adjust(4 * MIB, 0)
    assert reserve.size() == 4 * MIB
    reserve.adjust(4 * MIB + 1000, 0)
    assert reserve.size() == 4 * MIB, "not for a little"
    reserve.adjust(MIB, 0)
    assert reserve.size() == MIB
    reserve.adjust(0, 0)
    assert reserve.size() == 0


def test_the_reserve_never_fills_a_small_disk() -> None:
    disk = CrashingDisk(capacity_bytes=10 * MIB)
    reserve = DiskReserve(disk)
    for _ in range(20):
        reserve.adjust(100 * MIB, 2 * MIB)
    assert reserve.size() == 8 * MIB // FREE_SHARE
    disk = CrashingDisk(capacity_bytes=2 * MIB)
    DiskReserve(disk).adjust(100 * MIB, 2 * MIB)
    assert disk.used_bytes == 0


def test_the_reserve_keeps_its_size_when_the_disk_fills() -> None:
    disk = CrashingDisk(capacity_bytes=10 * MIB)
    reserve = DiskReserve(disk)
    reserve.adjust(MIB, 0)
    fill(disk)
    reserve.adjust(MIB, 0)
    assert reserve.size() == MIB


def test_a_large_reserve_is_allocated_in_steps() -> None:
    reserve = DiskReserve(CrashingDisk())
    assert reserve.adjust(STEP_BYTES + MIB, 0)
    assert reserve.size() == STEP_BYTES
    assert not reserve.adjust(STEP_BYTES + MIB * 16, 0)


def test_a_snapshot_on_a_full_disk_uses_the_reserve() -> None:
    disk = CrashingDisk()
    store = SnapshotStore(disk, chunk_bytes=1000, keeps_reserve=True)
    store.reserve.adjust(MIB, 0)
    fill(disk)
    writer = store.writer(meta_at(4))
    writer.write(b"a piece")
    *_, meta = writer.finish(finished(meta_at(4)))
    assert meta is not None
    assert list(store.reader(meta)) == [b"a piece"]
    # What it did not need is kept at once.
    assert MIB - 10_000 < store.reserve.size() < MIB
    assert disk.free_bytes() == 0
    # It is what a crash leaves, too.
    again = SnapshotStore(disk.crash(), keeps_reserve=True)
    assert list(again.reader(meta)) == [b"a piece"]


def test_an_aborted_snapshot_returns_its_space_to_the_reserve() -> None:
    disk = CrashingDisk()
    store = SnapshotStore(disk, keeps_reserve=True)
    store.reserve.adjust(MIB, 0)
    fill(disk)
    store.writer(meta_at(4)).abort()
    assert store.reserve.size() == MIB
    # The same after a crash in the middle of it.
    store.writer(meta_at(5))
    assert SnapshotStore(disk.kill(), keeps_reserve=True).reserve.size() == MIB
    assert SnapshotStore(disk.kill()).reserve.size() == 0


def test_with_space_a_snapshot_leaves_the_reserve_alone() -> None:
    store = SnapshotStore(CrashingDisk(), keeps_reserve=True)
    store.reserve.adjust(MIB, 0)
    list(store.writer(meta_at(4)).finish(finished(meta_at(4))))
    assert store.reserve.size() == MIB


def test_a_snapshot_that_a_full_follower_is_sent_takes_its_space() -> None:
    sender = SnapshotStore(CrashingDisk())
    writer = sender.writer(meta_at(6))
    writer.write(b"x" * 5000)
    *_, meta = writer.finish(finished(meta_at(6)))
    assert meta is not None
    raw = sender.open_raw(meta)
    disk = CrashingDisk()
    store = SnapshotStore(disk, keeps_reserve=True)
    store.reserve.adjust(MIB, 0)
    fill(disk)
    receiver = store.receiver(raw.content_id, raw.size)
    # The log has taken what the reserve was larger by.
    disk.capacity_bytes = disk.used_bytes
    receiver.write(0, raw.read(0, raw.size))
    assert receiver.finish() == meta


def test_space_that_is_refused_at_the_sync_ends_a_snapshot_and_not_the_node() -> None:
    disk = CrashingDisk()
    store = SnapshotStore(disk)
    writer = store.writer(meta_at(4))
    disk.is_full_at_syncs = True
    with pytest.raises(DiskFullError):
        list(writer.finish(finished(meta_at(4))))
    assert disk.seen == {}


def test_freed_space_refills_the_reserve_after_a_snapshot() -> None:
    disk = CrashingDisk()
    store = SnapshotStore(disk, keeps_reserve=True)
    store.reserve.adjust(MIB, 0)
    fill(disk)
    list(store.writer(meta_at(4)).finish(finished(meta_at(4))))
    # Of what the snapshot lets go of, the log gets its segment, the reserve the rest.
    before = store.reserve.size()
    disk.capacity_bytes += 2100
    store.reserve.restore(2000)
    assert (store.reserve.size(), disk.free_bytes()) == (before + 100, 2000)
    store.reserve.restore(0)
    assert disk.free_bytes() == 2000
