"""Views of a data directory that never change it, for offline tools.

Opening a WAL repairs it, so a tool opens it on a `ScratchDisk`, which keeps all changes in memory.
`ReadOnlyDisk` needs no write permission: a failing disk is often remounted read-only.
"""

from __future__ import annotations

import fcntl
import os
import sys

from raftkv.errors import DirectoryInUseError, DiskFailedError
from raftkv.seams import Disk, DiskFile
from raftkv.storage.disk import LOCK_NAME, RealDisk, RealFile


class ReadOnlyDisk(RealDisk):
    """An existing data directory whose files are opened for reading only."""

    def open(self, name: str, *, create: bool = False) -> RealFile:
        """Open an existing file for reading."""
        assert not create
        return RealFile(self._open(name), self.path(name))

    def lock(self) -> None:
        """Like `RealDisk.lock`, but neither create the lock file nor write to it."""
        if not self.exists(LOCK_NAME):
            return
        descriptor = self._open(LOCK_NAME)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
            os.close(descriptor)
            if not isinstance(error, BlockingIOError):
                raise DiskFailedError(f"cannot lock {self.path('')}: {error.strerror}") from error
            process = f"process {holder}" if holder else "another process"
            raise DirectoryInUseError(f"{self.path('')} is in use by {process}") from error
        self._lock_descriptor = descriptor

    @property
    def holds_lock(self) -> bool:
        """Whether `lock` found a lock file."""
        return self._lock_descriptor >= 0

    def _open(self, name: str) -> int:
        try:
            return os.open(self.path(name), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            raise
        except OSError as error:
            raise DiskFailedError(f"cannot open {self.path(name)}: {error.strerror}") from error


class _Changes:
    """The changes to one file.

    Attributes:
        source: Name of the original file; empty for a new one.
        kept: Length of the part of the original that has not been truncated.
        size: Current length.
        writes: Position and data of each write, oldest first.
    """

    def __init__(self, source: str, size: int) -> None:
        self.source = source
        self.kept = self.size = size
        self.writes: list[tuple[int, bytes]] = []


class _ScratchFile:
    """An open file of a `ScratchDisk`; implements `seams.DiskFile`."""

    def __init__(self, original: DiskFile | None, changes: _Changes) -> None:
        self._original = original
        self._changes = changes

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        self._changes.writes.append((position, bytes(data)))
        self.allocate(position + len(data))

    def read(self, position: int, size: int) -> bytes:
        changes = self._changes
        end = max(position, min(position + size, changes.size))
        data = b""
        if self._original is not None and position < changes.kept:
            data = self._original.read(position, min(end, changes.kept) - position)
        data = data.ljust(end - position, b"\0")
        if not changes.writes:
            return data
        patched = bytearray(data)
        for start, written in changes.writes:
            first, last = max(position, start), min(end, start + len(written))
            if first < last:
                patched[first - position : last - position] = written[first - start : last - start]
        return bytes(patched)

    def size(self) -> int:
        return self._changes.size

    def inode(self) -> int:
        return id(self._changes)

    def allocate(self, size: int) -> None:
        self._changes.size = max(self._changes.size, size)

    def take(self, size: int) -> None:
        self.allocate(size)

    def truncate(self, size: int) -> None:
        changes = self._changes
        changes.size, changes.kept = size, min(changes.kept, size)
        changes.writes = [(at, data[: size - at]) for at, data in changes.writes if at < size]

    def sync(self) -> None:
        pass

    def close(self) -> None:
        if self._original is not None:
            self._original.close()


class ScratchDisk:
    """A copy-on-write view of another disk, which it only reads; implements `seams.Disk`."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.keys = disk.keys
        # None for a file that was removed.
        self._changed: dict[str, _Changes | None] = {}

    def path(self, name: str) -> str:
        return self._disk.path(name)

    def open(self, name: str, *, create: bool = False) -> _ScratchFile:
        if create:
            if self.exists(name):
                raise FileExistsError(name)
            self._changed[name] = _Changes("", 0)
        changes = self._changes_of(name)
        return _ScratchFile(self._disk.open(changes.source) if changes.source else None, changes)

    def _changes_of(self, name: str) -> _Changes:
        if name not in self._changed:
            file = self._disk.open(name)
            try:
                self._changed[name] = _Changes(name, file.size())
            finally:
                file.close()
        changes = self._changed[name]
        if changes is None:
            raise FileNotFoundError(name)
        return changes

    def exists(self, name: str) -> bool:
        return self._changed[name] is not None if name in self._changed else self._disk.exists(name)

    def names(self, directory: str) -> list[str]:
        prefix = f"{directory}/" if directory else ""
        changed = (name.removeprefix(prefix) for name in self._changed if name.startswith(prefix))
        found = {*self._disk.names(directory), *(name for name in changed if "/" not in name)}
        return sorted(name for name in found if self.exists(prefix + name))

    def make_directory(self, name: str) -> None:
        pass

    def rename(self, source: str, target: str) -> None:
        self._changed[target] = self._changes_of(source)
        self._changed[source] = None

    def remove(self, name: str) -> None:
        self._changed[name] = None

    def sync_directory(self, directory: str) -> None:
        pass

    def free_bytes(self) -> int:
        return sys.maxsize
