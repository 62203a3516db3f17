"""The disk of a node of the lab fails as wished, with the errors of a real one."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.errors import DiskFailedError, DiskFullError
from raftkv.lab.fault_flags import Wishes
from raftkv.lab.node import FaultyDisk


@pytest.fixture
def wishes(tmp_path: Path) -> Wishes:
    return Wishes(tmp_path / "wishes")


@pytest.fixture
def disk(tmp_path: Path, wishes: Wishes) -> FaultyDisk:
    return FaultyDisk(str(tmp_path / "data"), wishes)


def test_on_a_full_disk_no_file_grows(disk: FaultyDisk, wishes: Wishes) -> None:
    file = disk.open("file", create=True)
    file.allocate(100)
    assert disk.free_bytes() > 0
    wishes.disk_full = 1
    file.write(b"inside", 94)
    for grow in (lambda: file.write(b"x", 100), lambda: file.allocate(101), lambda: file.take(101)):
        with pytest.raises(DiskFullError):
            grow()
    assert disk.free_bytes() == 0
    wishes.clear()
    file.write(b"x", 100)
    assert file.read(94, 7) == b"insidex"
    file.close()


def test_what_fails_is_counted(disk: FaultyDisk, wishes: Wishes) -> None:
    file = disk.open("file", create=True)
    wishes.write_fails = wishes.sync_fails = 1
    with pytest.raises(DiskFailedError):
        file.write(b"x", 0)
    with pytest.raises(DiskFailedError):
        file.sync()
    with pytest.raises(DiskFailedError):
        disk.sync_directory("")
    assert (wishes.writes_failed, wishes.syncs, wishes.syncs_failed) == (1, 1, 2)
    file.close()
