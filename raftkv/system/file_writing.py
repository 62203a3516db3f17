"""Atomic, owner-only writes to user-specified paths, following symbolic links.

Renaming over a symbolic link would replace the link and leave its target outdated, so every
function here that replaces a file resolves links first.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from pathlib import Path
from typing import BinaryIO, Final

PRIVATE: Final = 0o600


class FileChangedError(Exception):
    """Another program has changed a file since the caller read it."""


def link_target(path: str | Path) -> Path:
    """Resolve a symbolic link, even a dangling one; return any other path unchanged."""
    return Path(os.path.realpath(path) if os.path.islink(path) else path)


def create_file(path: Path, mode: int = PRIVATE) -> BinaryIO:
    """Open a new file for writing; fails if the name exists, even as a link."""
    return open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb")


def replace_file(
    path: str | Path, data: bytes, *, mode: int = PRIVATE, expected: bytes | None = None
) -> None:
    """Write a whole file durably; a crash leaves the old content or the new.

    An existing file keeps its owner and group, and stays readable by that group if it was,
    because a node may depend on either to open it.

    Raises:
        FileChangedError: `expected` is given, and the file no longer has that content.
        OSError: The file cannot be written, or its owner cannot be kept.
    """
    target = link_target(path)
    temporary = target.with_name(f".{target.name}.{os.urandom(8).hex()}")
    try:
        with create_file(temporary, mode) as file:
            if target.exists():
                old = target.stat()
                os.fchown(file.fileno(), old.st_uid, old.st_gid)
                os.fchmod(file.fileno(), mode | (old.st_mode & stat.S_IRGRP))
            file.write(data)
            file.flush()
            full_sync(file.fileno())
        # After the sync, which may take long. Editors take no lock that could close the last gap.
        if expected is not None and target.read_bytes() != expected:
            raise FileChangedError(path)
        temporary.replace(target)
    finally:
        temporary.unlink(missing_ok=True)
    sync_directory(target.parent)


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable."""
    directory = os.open(path, os.O_RDONLY)
    try:
        full_sync(directory)
    finally:
        os.close(directory)


def full_sync(descriptor: int) -> None:
    """Make a file or directory durable; on macOS, fsync alone leaves it in the drive's cache."""
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Network file systems may offer only fsync.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
        else:
            return
    os.fsync(descriptor)  # noqa: TID251
