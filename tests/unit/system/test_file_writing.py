"""Files outside the data directory are as durable as the log."""

import errno
import fcntl
import os
import sys

import pytest

from raftkv.system.file_writing import replace_file


@pytest.fixture
def macos(monkeypatch):
    """Return a function that installs the handler of F_FULLFSYNC."""
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    return lambda handler: monkeypatch.setattr(fcntl, "fcntl", handler)


def failing_with(number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    return fail


def test_on_macos_a_file_and_its_name_leave_the_drive_cache(tmp_path, macos):
    synced = []
    macos(lambda descriptor, request: synced.append((os.fstat(descriptor).st_ino, request)))
    replace_file(tmp_path / "keys", b"new")
    assert synced == [(path.stat().st_ino, 51) for path in (tmp_path / "keys", tmp_path)]


def test_a_file_system_without_a_full_sync_is_still_written(tmp_path, macos):
    macos(failing_with(errno.ENOTSUP))
    replace_file(tmp_path / "keys", b"new")
    assert (tmp_path / "keys").read_bytes() == b"new"


def test_a_failed_full_sync_keeps_the_old_content(tmp_path, macos):
    (tmp_path / "keys").write_bytes(b"old")
    macos(failing_with(errno.EIO))
    with pytest.raises(OSError, match="Input/output"):
        replace_file(tmp_path / "keys", b"new")
    assert (tmp_path / "keys").read_bytes() == b"old"
