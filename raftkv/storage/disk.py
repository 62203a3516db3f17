"""A node's data directory on a POSIX file system.

Manages file descriptors and the exclusive directory lock, and translates OS errors. Lack of space
becomes `DiskFullError`. Any other failure of a write, sync or directory change becomes
`DiskFailedError`, which stops the node.

Invariants: names are relative and stay inside the directory; a write completes or raises; nothing
is durable until `sync` or `sync_directory` has returned.

Worker threads may read and sync a file while the owning thread writes to it.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import sys
from collections.abc import Callable

from raftkv.errors import (
    DirectoryInUseError,
    DirectoryLostError,
    DiskFailedError,
    DiskFullError,
    FileLostError,
    NoSpaceAtSyncError,
    StorageError,
)
from raftkv.seams import DataKeys
from raftkv.storage.encryption_keys import NO_KEYS
from raftkv.system.file_writing import full_sync

LOCK_NAME = "lock"
# Linux caches a file in units as large as its writes, and a small write with its sync takes longer
# in a large unit.
_ZEROS = bytes(64 * 1024)
_NO_SPACE = frozenset((errno.ENOSPC, errno.EDQUOT))
# A bad sector, or a checksum of the file system that does not match.
_UNREADABLE = frozenset((errno.EIO, errno.EBADMSG))
# Errors from file systems that do not support fallocate.
_NO_FALLOCATE = frozenset((errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP))


def _translate(error: OSError, action: str, path: str) -> StorageError:
    text = f"{action} {path}: {error.strerror or error}"
    return DiskFullError(text) if error.errno in _NO_SPACE else DiskFailedError(text)


def _sync_failed(error: OSError, path: str) -> DiskFailedError:
    """Translate an fsync error. Even ENOSPC never becomes the recoverable `DiskFullError`."""
    text = f"cannot sync {path}: {error.strerror or error}"
    if error.errno not in _NO_SPACE:
        return DiskFailedError(text)
    return NoSpaceAtSyncError(
        f"{text}; the file system accepted the data and then ran out of space, as copy-on-write "
        "and network file systems can. Free some space, and move node.data_dir to another "
        "file system"
    )


def _is_at(path: str, file: os.stat_result | None) -> bool:
    try:
        return file is not None and os.path.samestat(os.stat(path), file)
    except FileNotFoundError, NotADirectoryError:
        return False


def sync_data(descriptor: int) -> None:
    """Make the file's bytes, and the metadata needed to read them, durable."""
    if sys.platform == "darwin":
        # On macOS, fsync leaves the data in the drive's cache.
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    else:
        os.fdatasync(descriptor)


class RealFile:
    """One open file; implements `seams.DiskFile`."""

    __slots__ = ("_descriptor", "_inode", "_on_read", "_path")

    def __init__(
        self, descriptor: int, path: str, on_read: Callable[[], None] = lambda: None
    ) -> None:
        self._on_read = on_read
        self._descriptor = descriptor
        self._path = path
        self._inode = -1

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        """Write all of `data` at `position` without making it durable.

        Raises:
            DiskFullError: The disk is full; the write may be partial.
            DiskFailedError: The write failed; the node must stop.
        """
        try:
            written = os.pwrite(self._descriptor, data, position)
            if written != len(data):
                rest = memoryview(data)[written:]
                while rest:
                    position += written
                    written = os.pwrite(self._descriptor, rest, position)
                    rest = rest[written:]
        except OSError as error:
            raise _translate(error, "cannot write", self._path) from error

    def read(self, position: int, size: int) -> bytes:
        """Return up to `size` bytes; fewer only at the end of the file.

        Raises:
            DiskFailedError: The read failed.
        """
        self._on_read()
        try:
            data = os.pread(self._descriptor, size, position)
            if len(data) == size or not data:
                return data
            parts = [data]
            got = len(data)
            while got < size:
                data = os.pread(self._descriptor, size - got, position + got)
                if not data:
                    break
                parts.append(data)
                got += len(data)
            return b"".join(parts)
        except OSError as error:
            failure = _translate(error, "cannot read", self._path)
            if error.errno in _UNREADABLE:
                failure = FileLostError(str(failure), self._path, position, f"{error.strerror}")
            raise failure from error

    def size(self) -> int:
        return self._stat().st_size

    def _stat(self) -> os.stat_result:
        try:
            return os.fstat(self._descriptor)
        except OSError as error:
            raise _translate(error, "cannot stat", self._path) from error

    def inode(self) -> int:
        """See `seams.DiskFile`. Only the first call asks the system."""
        if self._inode < 0:
            self._inode = self._stat().st_ino
        return self._inode

    def allocate(self, size: int) -> None:
        """Extend the file to `size` bytes by writing zeros.

        fallocate would reserve unwritten extents, and converting those would cost every later
        fdatasync a journal commit.

        Raises:
            DiskFullError: There is no space; the file may have grown.
        """
        position = self.size()
        while position < size:
            step = min(len(_ZEROS), size - position)
            self.write(memoryview(_ZEROS)[:step], position)
            position += step

    def take(self, size: int) -> None:
        """Reserve disk space for `size` bytes, without writing them if possible.

        Raises:
            DiskFullError: There is no space; the file may have grown.
        """
        if sys.platform == "darwin":
            self.allocate(size)
            return
        try:
            os.posix_fallocate(self._descriptor, 0, size)
        except OSError as error:
            if error.errno not in _NO_FALLOCATE:
                raise _translate(error, "cannot extend", self._path) from error
            self.allocate(size)

    def truncate(self, size: int) -> None:
        try:
            os.ftruncate(self._descriptor, size)
        except OSError as error:
            raise _translate(error, "cannot truncate", self._path) from error

    def sync(self) -> None:
        """Make all earlier writes durable. May run on a worker.

        Raises:
            NoSpaceAtSyncError: The sync failed for lack of space.
            DiskFailedError: Any other failure. After a failed sync it is unknown which bytes are on
                disk (ADR 0010).
        """
        try:
            sync_data(self._descriptor)
        except OSError as error:
            raise _sync_failed(error, self._path) from error

    def close(self) -> None:
        """Close the descriptor without syncing. Idempotent."""
        if self._descriptor >= 0:
            # Network file systems report errors of unsynced writes on close. Everything that
            # matters was synced earlier, so those errors can be ignored.
            with contextlib.suppress(OSError):
                os.close(self._descriptor)
            self._descriptor = -1


class RealDisk:
    """A data directory; implements `seams.Disk` and `seams.Device`.

    Args:
        directory: Created with mode 0700 if missing.

    Attributes:
        keys: Encryption keys. Must be set before any file is read.
        read_count: Grows with every read of a file, and so shows that a recovery makes progress.

    Raises:
        DiskFullError: There is no space to create the directory.
        DiskFailedError: The directory cannot be created, or the path is not a directory.
    """

    def __init__(self, directory: str) -> None:
        self._directory = os.path.abspath(directory)
        self._lock_descriptor = -1
        self._locked_directory: os.stat_result | None = None
        self._made: set[str] = set()
        self.keys: DataKeys = NO_KEYS
        self.read_count = 0
        try:
            if not os.path.isdir(self._directory):
                os.makedirs(self._directory, mode=0o700, exist_ok=True)
                self._sync_path(os.path.dirname(self._directory))
        except OSError as error:
            raise _translate(error, "cannot create", self._directory) from error

    def path(self, name: str) -> str:
        """Return the full path of `name`; the empty name is the data directory itself."""
        if not name:
            return self._directory
        if name.startswith("/") or ".." in name.split("/"):
            raise ValueError(f"file name {name!r} points outside the data directory")
        return os.path.join(self._directory, name)

    def lock(self) -> None:
        """Lock the directory exclusively until `unlock` or process exit.

        Raises:
            DirectoryInUseError: Another process holds the lock. The message has its pid, if known.
            DiskFailedError: The lock file cannot be opened.
        """
        path = self.path(LOCK_NAME)
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise _translate(error, "cannot open", path) from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
            os.close(descriptor)
            if not isinstance(error, BlockingIOError):
                raise _translate(error, "cannot lock", path) from error
            process = f"process {holder}" if holder else "another process"
            raise DirectoryInUseError(f"{self._directory} is in use by {process}") from error
        try:
            # The pid is only informational: a full disk must not prevent startup.
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, b"%d\n" % os.getpid(), 0)
        except OSError:
            pass
        self.unlock()
        self._lock_descriptor = descriptor
        self._locked_directory = os.stat(self._directory)

    def keep_directory(self) -> None:
        """See `seams.Device`. The directory must be locked."""
        if not _is_at(self._directory, self._locked_directory):
            raise DirectoryLostError(
                f"the data directory {self._directory} was deleted, moved or unmounted"
            )
        if not _is_at(self.path(LOCK_NAME), os.fstat(self._lock_descriptor)):
            self.lock()

    def drop_cache(self, name: str, size: int) -> None:
        """See `seams.Device`. Only Linux can."""
        if sys.platform == "linux":
            with contextlib.suppress(OSError), open(self.path(name), "rb", buffering=0) as file:
                os.posix_fadvise(file.fileno(), 0, size, os.POSIX_FADV_DONTNEED)

    def _remake(self, directory: str) -> None:
        """Create a subdirectory again if another program has deleted it."""
        if directory in self._made and not self.exists(directory):
            self.make_directory(directory)

    def unlock(self) -> None:
        """Release the lock, if it is held."""
        if self._lock_descriptor >= 0:
            os.close(self._lock_descriptor)
            self._lock_descriptor = -1

    def open(self, name: str, *, create: bool = False) -> RealFile:
        """Open a file for reading and writing; `create` makes a new, empty one with mode 0600.

        Raises:
            FileNotFoundError: `create` is false and the file does not exist.
            FileExistsError: `create` is true and the file exists.
        """
        path = self.path(name)
        if create:
            self._remake(os.path.dirname(name))
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if create else 0)
        try:
            return RealFile(os.open(path, flags, 0o600), path, self._count_read)
        except FileNotFoundError, FileExistsError:
            raise
        except OSError as error:
            raise _translate(error, "cannot open", path) from error

    def _count_read(self) -> None:
        self.read_count += 1

    def exists(self, name: str) -> bool:
        return os.path.lexists(self.path(name))

    def names(self, directory: str) -> list[str]:
        """Return the sorted file names in a directory; empty if it does not exist."""
        path = self.path(directory)
        try:
            with os.scandir(path) as found:
                return sorted(entry.name for entry in found if entry.is_file())
        except FileNotFoundError:
            return []
        except OSError as error:
            raise _translate(error, "cannot list", path) from error

    def make_directory(self, name: str) -> None:
        """Durably create a directory, unless it exists."""
        path = self.path(name)
        self._made.add(name)
        try:
            os.mkdir(path, 0o700)
        except FileExistsError:
            return
        except OSError as error:
            raise _translate(error, "cannot create", path) from error
        self._sync_path(os.path.dirname(path))

    def rename(self, source: str, target: str) -> None:
        """Replace `target` atomically; durable after `sync_directory`."""
        path = self.path(target)
        try:
            os.replace(self.path(source), path)
        except OSError as error:
            failure = _translate(error, "cannot rename to", path)
            if isinstance(error, FileNotFoundError):
                failure = FileLostError(str(failure), self.path(source), 0, "the file was deleted")
            raise failure from error

    def remove(self, name: str) -> None:
        """Delete a file if it exists; durable after `sync_directory`."""
        path = self.path(name)
        try:
            os.unlink(path)
        except FileNotFoundError:
            return
        except OSError as error:
            raise _translate(error, "cannot remove", path) from error

    def sync_directory(self, directory: str) -> None:
        """Make creations, renames and removals durable. May run on a worker.

        Raises:
            DiskFailedError: Must not be retried; the node must stop.
        """
        self._remake(directory)
        self._sync_path(self.path(directory))

    def free_bytes(self) -> int:
        """Free space available to an unprivileged process, in bytes."""
        try:
            found = os.statvfs(self._directory)
        except OSError as error:
            raise _translate(error, "cannot stat", self._directory) from error
        return found.f_bavail * found.f_frsize

    @staticmethod
    def _sync_path(path: str) -> None:
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                full_sync(descriptor)
            finally:
                os.close(descriptor)
        except OSError as error:
            raise _sync_failed(error, path) from error
