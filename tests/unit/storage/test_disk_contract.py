"""The fake disks behave as the real one does, as long as nothing fails."""

import pytest

from raftkv.errors import DiskFailedError
from raftkv.storage.disk import RealDisk
from tests.support.sim.disk import SimDisk
from tests.support.sim.world import World
from tests.support.storage.crashing_disk import CrashingDisk
from tests.support.storage.wal_steps import append_entries, indexes, recover, sync


@pytest.fixture(params=["real", "crashing", "simulated"])
def disk(request, tmp_path):
    if request.param == "real":
        return RealDisk(str(tmp_path / "data"))
    return CrashingDisk() if request.param == "crashing" else SimDisk(World(0), "n1")


def test_files_are_written_and_read_at_positions(disk):
    file = disk.open("x", create=True)
    file.write(b"hello", 3)
    file.write(memoryview(b"HE"), 3)
    file.sync()
    assert file.read(0, 100) == b"\0\0\0HEllo"
    assert file.read(4, 2) == b"El"
    assert file.read(100, 2) == b""
    assert file.size() == 8
    file.allocate(3 * 1024 * 1024 + 5)
    assert file.size() == 3 * 1024 * 1024 + 5
    assert file.read(0, 9) == b"\0\0\0HEllo\0"
    file.allocate(5)
    file.truncate(4)
    assert file.size() == 4
    file.close()
    file.close()


def test_open_needs_the_file_and_create_needs_its_absence(disk):
    with pytest.raises(FileNotFoundError):
        disk.open("x")
    disk.open("x", create=True).close()
    with pytest.raises(FileExistsError):
        disk.open("x", create=True)
    assert disk.exists("x")
    assert not disk.exists("y")


def test_names_directories_and_removal(disk):
    assert disk.names("wal") == []
    disk.make_directory("wal")
    disk.make_directory("wal")
    for name in ("wal/b", "wal/a", "top"):
        disk.open(name, create=True).close()
    assert disk.names("wal") == ["a", "b"]
    assert disk.names("") == ["top"]
    disk.rename("wal/a", "wal/b")
    disk.sync_directory("wal")
    assert disk.names("wal") == ["b"]
    disk.remove("wal/b")
    disk.remove("wal/b")
    assert disk.names("wal") == []
    with pytest.raises(DiskFailedError):
        disk.rename("nothing", "x")


def test_an_open_file_outlives_its_name(disk):
    old, new = disk.open("old", create=True), disk.open("new", create=True)
    old.write(b"old", 0)
    disk.rename("new", "old")
    new.write(b"new", 0)
    renamed = disk.open("old")
    disk.remove("old")
    assert (old.read(0, 9), renamed.read(0, 9)) == (b"old", b"new")
    for file in (old, new, renamed):
        file.close()


def test_a_compacted_wal_is_recovered(disk):
    wal, _ = recover(disk)
    wal.prepare_segment()
    append_entries(wal, 100)
    sync(wal)
    wal.remove_segments(wal.compact(wal._segments[2].base_index))
    wal.close()
    again, log = recover(disk)
    assert indexes(log) == list(range(log.base_index + 1, 101))
    assert log.base_index > 0
    assert again.read(again.retained_from(), again.last_index, 1 << 20) == log.entries
    again.close()
