"""Replaces the data in a data directory with that of a new cluster, and keeps the original.

The directory itself cannot be renamed, because it may be a mount point. So the new data is written
to `recovering/`, and then files are moved: the old ones to `before-recovery-TOKEN/`, the new ones
into their place. Moving the new identity is the commit point. After a crash before it, the node
starts with its old data. After a crash behind it, the node refuses to start until `finish` has run.
So do releases that do not know this module, because the WAL is foreign or missing until the end.

All functions block. The caller holds the directory's lock.
"""

from __future__ import annotations

import shlex
from pathlib import Path

from raftkv.errors import DamagedDataError
from raftkv.seams import Disk, DiskFile
from raftkv.storage.identity import IDENTITY_NAME
from raftkv.storage.snapshots import DIRECTORY as SNAPSHOTS
from raftkv.storage.wal_format import DIRECTORY as WAL

STAGING = "recovering"
# Is in a directory until `raftkv restore` has completed it.
RESTORE_MARKER = "restore.partial"
# Written once the new data is complete, and removed last.
_TOKEN_NAME = f"{STAGING}/token"
_SMALL_FILE_BYTES_MAX = 1 << 16
# The other files in these directories are preallocated space or unfinished, and stay.
DATA_SUFFIXES = {SNAPSHOTS: ".snapshot", WAL: ".segment"}


class Subdirectory:
    """A directory within a disk, as a disk of its own; implements `seams.Disk`."""

    def __init__(self, disk: Disk, name: str) -> None:
        self._disk = disk
        self._name = name
        self.keys = disk.keys

    def _full(self, name: str) -> str:
        return f"{self._name}/{name}" if name else self._name

    def path(self, name: str) -> str:
        return self._disk.path(self._full(name))

    def open(self, name: str, *, create: bool = False) -> DiskFile:
        return self._disk.open(self._full(name), create=create)

    def exists(self, name: str) -> bool:
        return self._disk.exists(self._full(name))

    def names(self, directory: str) -> list[str]:
        return self._disk.names(self._full(directory))

    def make_directory(self, name: str) -> None:
        self._disk.make_directory(self._full(name))

    def rename(self, source: str, target: str) -> None:
        self._disk.rename(self._full(source), self._full(target))

    def remove(self, name: str) -> None:
        self._disk.remove(self._full(name))

    def sync_directory(self, directory: str) -> None:
        self._disk.sync_directory(self._full(directory))

    def free_bytes(self) -> int:
        return self._disk.free_bytes()


def kept_name(token: str) -> str:
    """Return the name of the subdirectory that holds the original data."""
    return f"before-recovery-{token}"


def unfinished_token(disk: Disk) -> str:
    """Return the token of a replacement that is committed but not finished, or ""."""
    if not disk.exists(_TOKEN_NAME) or disk.exists(f"{STAGING}/{IDENTITY_NAME}"):
        return ""
    return _read(disk, _TOKEN_NAME).decode("ascii", "replace")


def check_finished(disk: Disk) -> None:
    """Raise `DamagedDataError` if a restore, or a committed replacement, was interrupted."""
    if disk.exists(RESTORE_MARKER):
        advice = "Run `raftkv restore` again. To start without its data, empty the directory."
        raise DamagedDataError(disk.path(RESTORE_MARKER), 0, "a restore has not finished", advice)
    if token := unfinished_token(disk):
        command = f"raftkv recover {shlex.quote(disk.path(''))} --token {token}"
        advice = f"Nothing is lost. Finish it with `{command}`."
        raise DamagedDataError(disk.path(STAGING), 0, "a recovery was interrupted", advice)


def begin(disk: Disk) -> Disk:
    """Return an empty directory for the new data, discarding that of an uncommitted attempt."""
    check_finished(disk)
    staging = Subdirectory(disk, STAGING)
    staging.make_directory("")
    if disk.exists(_TOKEN_NAME):
        # First, because a token without an identity means that the replacement is committed.
        disk.remove(_TOKEN_NAME)
        staging.sync_directory("")
    for directory in (*DATA_SUFFIXES, ""):
        staging.make_directory(directory)
        for name in staging.names(directory):
            staging.remove(f"{directory}/{name}".lstrip("/"))
        staging.sync_directory(directory)
    return staging


def commit(disk: Disk, token: str) -> None:
    """Commit to the complete, durable data in the directory from `begin`; then call `finish`."""
    kept = kept_name(token)
    for directory in ("", *DATA_SUFFIXES):
        Subdirectory(disk, kept).make_directory(directory)
    _write(disk, f"{kept}/{IDENTITY_NAME}", _read(disk, IDENTITY_NAME))
    _write(disk, _TOKEN_NAME, token.encode())
    _move(disk, f"{STAGING}/{IDENTITY_NAME}", IDENTITY_NAME)


def finish(disk: Disk, also_kept: tuple[str, ...] = ()) -> None:
    """Complete a committed replacement, from wherever it was interrupted.

    Args:
        disk: The data directory.
        also_kept: Further files that belong to the original data, if they exist.
    """
    kept = kept_name(unfinished_token(disk))
    # A killed process may have left the commit unsynced.
    disk.sync_directory("")
    # The new snapshot moves first, so until then all data in the directory is old.
    if disk.names(f"{STAGING}/{SNAPSHOTS}"):
        for name in (*filter(disk.exists, also_kept), *_data_files(disk)):
            _move(disk, name, f"{kept}/{name}")
    for directory in DATA_SUFFIXES:
        disk.make_directory(directory)
        disk.sync_directory(f"{kept}/{directory}")
    for name in _data_files(Subdirectory(disk, STAGING)):
        _move(disk, f"{STAGING}/{name}", name)
    for directory in DATA_SUFFIXES:
        disk.sync_directory(directory)
    disk.remove(_TOKEN_NAME)
    disk.sync_directory(STAGING)


def _data_files(disk: Disk) -> list[str]:
    return [
        f"{directory}/{name}"
        for directory, suffix in DATA_SUFFIXES.items()
        for name in disk.names(directory)
        if name.endswith(suffix)
    ]


def _move(disk: Disk, source: str, target: str) -> None:
    disk.rename(source, target)
    for name in (target, source):
        disk.sync_directory(name.rpartition("/")[0])


def _read(disk: Disk, name: str) -> bytes:
    file = disk.open(name)
    try:
        return file.read(0, _SMALL_FILE_BYTES_MAX)
    finally:
        file.close()


def _write(disk: Disk, name: str, data: bytes) -> None:
    if disk.exists(name):
        disk.remove(name)
    file = disk.open(name, create=True)
    try:
        file.write(data, 0)
        file.sync()
    finally:
        file.close()
    disk.sync_directory(name.rpartition("/")[0])


def unfinished_restore(directory: Path) -> str:
    """Return an error message if a local cluster's directory has `RESTORE_MARKER`, else "".

    Without the marker, `raftkv up` would add the missing parts, and start a cluster without data.
    """
    if not (directory / RESTORE_MARKER).exists():
        return ""
    return (
        f"{directory} holds a restore that is still running or was interrupted. If it was "
        "interrupted, remove the directory and restore again"
    )
