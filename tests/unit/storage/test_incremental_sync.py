"""What grows is synced on its way: little is ever left to one sync."""

from __future__ import annotations

import pytest

from raftkv.errors import DiskFullError
from raftkv.storage import incremental_sync
from raftkv.storage.incremental_sync import UNSYNCED_BYTES_MAX, IncrementalSync, allocate_in_steps
from tests.support.storage.crashing_disk import CrashingDisk, CrashingFile


def opened(disk: CrashingDisk) -> CrashingFile:
    return disk.open("file", create=True)


def most_unsynced(file: CrashingFile, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Bytes that each sync of this file from now on finds."""
    found: list[int] = []
    sync = CrashingFile.sync

    def noted(one: CrashingFile) -> None:
        found.append(sum(len(write.data) for write in one.content.unsynced))
        sync(one)

    monkeypatch.setattr(CrashingFile, "sync", noted)
    return found


def test_space_is_taken_in_steps_and_all_of_it_is_durable(monkeypatch: pytest.MonkeyPatch) -> None:
    file = opened(CrashingDisk())
    found = most_unsynced(file, monkeypatch)
    wanted = 3 * UNSYNCED_BYTES_MAX + 5
    allocate_in_steps(file, wanted)
    assert found == [UNSYNCED_BYTES_MAX] * 3 + [5]
    assert bytes(file.content.durable) == bytes(wanted)


def test_allocating_beyond_the_capacity_raises_disk_full_error(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(incremental_sync, "UNSYNCED_BYTES_MAX", 1000)
    file = opened(CrashingDisk(capacity_bytes=2500))
    with pytest.raises(DiskFullError):
        allocate_in_steps(file, 4000)


def test_writes_are_synced_when_enough_has_come(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(incremental_sync, "UNSYNCED_BYTES_MAX", 1000)
    file = opened(CrashingDisk())
    found = most_unsynced(file, monkeypatch)
    syncs = IncrementalSync(file)
    for position in range(0, 3000, 300):
        file.write(b"x" * 300, position)
        syncs.note_written(300)
    assert found == [1200, 1200]
