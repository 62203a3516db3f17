"""The real disk: positions, errors of the operating system, the lock."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.errors import (
    DirectoryInUseError,
    DiskFailedError,
    DiskFullError,
    NoSpaceAtSyncError,
)
from raftkv.storage import disk as disk_module
from raftkv.storage.disk import RealDisk
from raftkv.storage.wal import Wal
from tests.support.fakes import FakeObserver


@pytest.fixture
def disk(tmp_path: Path) -> RealDisk:
    return RealDisk(str(tmp_path / "data"))


def test_the_directory_is_made_for_its_owner_only(tmp_path: Path) -> None:
    RealDisk(str(tmp_path / "a" / "b"))
    assert (tmp_path / "a" / "b").stat().st_mode & 0o777 == 0o700
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(DiskFailedError):
        RealDisk(str(tmp_path / "file" / "data"))


def test_files_are_made_for_their_owner_only(disk: RealDisk) -> None:
    disk.open("x", create=True).close()
    assert os.stat(disk.path("x")).st_mode & 0o777 == 0o600


def test_errors_about_directories_are_disk_failures(disk: RealDisk) -> None:
    disk.open("x", create=True).close()
    disk.make_directory("wal")
    with pytest.raises(DiskFailedError):
        disk.open("x/y")
    with pytest.raises(DiskFailedError):
        disk.sync_directory("nothing")
    with pytest.raises(DiskFailedError):
        disk.remove("wal")


@pytest.mark.parametrize("name", ["../x", "/etc/passwd", "wal/../../x"])
def test_names_stay_inside_the_directory(disk: RealDisk, name: str) -> None:
    with pytest.raises(ValueError, match="outside the data directory"):
        disk.open(name)


def test_free_bytes_is_what_the_file_system_has(disk: RealDisk) -> None:
    assert 0 < disk.free_bytes() < 1 << 60


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_a_full_disk_is_distinguished_from_a_failed_write(disk: RealDisk) -> None:
    os.symlink("/dev/full", disk.path("full"))
    file = disk.open("full")
    with pytest.raises(DiskFullError, match="full"):
        file.write(b"x", 0)
    read_only = disk_module.RealFile(os.open("/dev/null", os.O_RDONLY), "null")
    with pytest.raises(DiskFailedError, match="null"):
        read_only.write(b"x", 0)


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC, errno.EDQUOT])
def test_a_sync_that_fails_is_always_a_failure(
    disk: RealDisk, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(number, os.strerror(number))

    file = disk.open("x", create=True)
    monkeypatch.setattr(disk_module, "sync_data", fail)
    with pytest.raises(DiskFailedError, match=os.strerror(number)) as caught:
        file.sync()
    # Only then does the message blame the file system, and the file may be given up.
    lacks_space = number != errno.EIO
    assert isinstance(caught.value, NoSpaceAtSyncError) == lacks_space
    assert ("copy-on-write" in str(caught.value)) == lacks_space


def test_space_is_taken_without_writing(disk: RealDisk) -> None:
    file = disk.open("x", create=True)
    file.take(1 << 20)
    assert file.size() == 1 << 20
    assert os.stat(disk.path("x")).st_blocks * 512 >= 1 << 20
    file.take(1 << 10)
    assert file.size() == 1 << 20


def test_space_is_taken_by_writing_where_there_is_no_other_way(
    disk: RealDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.EOPNOTSUPP, "not here")

    monkeypatch.setattr(os, "posix_fallocate", refuse)
    file = disk.open("x", create=True)
    file.take(100_000)
    assert file.read(0, 100_001) == bytes(100_000)


def test_a_network_file_system_that_tells_of_lost_writes_at_close_ends_nothing(
    disk: RealDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = disk.open("x", create=True)
    real_close = os.close

    def close(descriptor: int) -> None:
        real_close(descriptor)
        raise OSError(errno.ENOSPC, "no space")

    monkeypatch.setattr(os, "close", close)
    file.close()
    file.close()


def test_short_writes_are_continued(disk: RealDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    real_write, real_read = os.pwrite, os.pread
    monkeypatch.setattr(os, "pwrite", lambda fd, data, position: real_write(fd, data[:3], position))
    monkeypatch.setattr(
        os, "pread", lambda fd, size, position: real_read(fd, min(size, 2), position)
    )
    file = disk.open("x", create=True)
    file.write(b"0123456789", 5)
    assert file.read(5, 100) == b"0123456789"


def test_the_lock_keeps_a_second_process_out_and_names_the_first(disk: RealDisk) -> None:
    disk.lock()
    directory = disk.path("")
    script = (
        "import sys\n"
        "from raftkv.errors import DirectoryInUseError\n"
        "from raftkv.storage.disk import RealDisk\n"
        "try:\n"
        f"    RealDisk({directory!r}).lock()\n"
        "except DirectoryInUseError as error:\n"
        "    sys.exit(str(error))\n"
    )
    command = [sys.executable, "-c", script]
    refused = subprocess.run(command, capture_output=True, text=True, check=False)
    assert refused.stderr.strip() == f"{directory} is in use by process {os.getpid()}"
    with pytest.raises(DirectoryInUseError):
        RealDisk(directory).lock()
    disk.unlock()
    disk.unlock()
    assert subprocess.run(command, check=False).returncode == 0


def test_a_segment_takes_its_whole_length_at_once(disk: RealDisk) -> None:
    wal, _ = Wal.recover(disk, segment_bytes=16 << 20, observer=FakeObserver())
    name = "wal/" + disk.names("wal")[0]
    assert os.stat(disk.path(name)).st_size == (16 << 20)
    wal.close()
