"""The local archive into which `follow` writes, and from which it uploads.

It has the newest base, the log after it if that fits, and whatever is not stored yet. Invariant: it
is uploaded only if it continues the stored archive; otherwise it is fetched again.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import time
import zlib
from hashlib import blake2b
from typing import Final

from raftkv.backup import archive
from raftkv.backup.follow import NO_SPACE
from raftkv.backup.new_file import new_file, sync_file
from raftkv.backup.records import BackupError
from raftkv.backup.s3.bucket import Prefix
from raftkv.backup.s3.cache import cache_directory
from raftkv.backup.s3.index import ARCHIVE_FILE, INDEX_NAME, StoredFile
from raftkv.backup.s3.tree import StoredPath, Tree
from raftkv.backup.s3.tree_writer import other_writer
from raftkv.errors import DamagedDataError
from raftkv.seams import DataKeys
from raftkv.system.file_writing import PRIVATE

# A writer that leaves the index unchanged for this long loses the prefix.
TAKEOVER_S: Final = 15.0
_POLL_S: Final = 0.5
# The record of origins is overwritten in place, which works on a full disk too.
_ORIGINS_BYTES: Final = 256


class StaleCopyError(BackupError):
    """The working copy does not continue the stored archive."""


class WorkingCopy:
    """Opens the working copy of a prefix, and locks it until `close`.

    Attributes:
        origins: What it continues: ids of its own writers, or the version of a fetched index.
    """

    def __init__(self, prefix: Prefix) -> None:
        digest = blake2b(f"{prefix.endpoint} {prefix.url}".encode(), digest_size=8).hexdigest()
        home = cache_directory() / f"follow-{digest}"
        self.directory = home / "archive"
        try:
            home.parent.mkdir(0o700, parents=True, exist_ok=True)
            home.mkdir(0o700, exist_ok=True)
            descriptor = os.open(home / "origins", os.O_RDWR | os.O_CREAT, PRIVATE)
        except OSError as error:
            raise BackupError(
                f"cannot keep a working copy in {home}: {error.strerror}; set CACHE_DIRECTORY"
            ) from error
        self._record = os.fdopen(descriptor, "r+b", buffering=0)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self.close()
            raise other_writer(prefix) from None
        self.origins = self._record.read(_ORIGINS_BYTES).decode(errors="replace").split()

    def close(self) -> None:
        self._record.close()

    def set_origins(self, *origins: str) -> None:
        self._record.seek(0)
        self._record.write(" ".join(origins).encode().ljust(_ORIGINS_BYTES))
        sync_file(self._record)
        self.origins = list(origins)

    @property
    def has_written(self) -> bool:
        """Whether a writer has gone on from it since it was fetched."""
        return any(":" not in origin for origin in self.origins)

    def is_usable(self, keys: DataKeys) -> bool:
        """Whether the log can be followed into it before the store has answered."""
        if not self.has_written or not self.directory.is_dir():
            return False
        *_, newest = archive.histories_of(self.directory).values()
        try:
            # A rebuilt manifest would lack the spans that only the store has.
            archive.read_manifest(newest, keys)
        except DamagedDataError, BackupError:
            return False
        return True

    def fetch(self, tree: Tree, keys: DataKeys) -> None:
        """Replace it with the newest stored files, unless their writer is alive. Stores nothing."""
        if not tree.load_index():
            if tree.prefix.own_object():
                raise BackupError(f"{tree.prefix.url} is an object; `follow` needs a prefix")
            if any(ARCHIVE_FILE.fullmatch(name) for name, _ in tree.prefix.objects()):
                raise BackupError(
                    f"{tree.prefix.url} has files of an archive, but no {INDEX_NAME}; they can be "
                    "restored, but `follow` needs a new prefix"
                )
        index, (essential, logs) = tree.index, _newest_files(tree, keys)
        if tree.etag and not index.is_released:
            end_s = time.monotonic() + TAKEOVER_S
            while time.monotonic() < end_s:
                time.sleep(_POLL_S)
                if tree.fetch_index()[1] != tree.etag:
                    raise other_writer(tree.prefix)
        self.set_origins()
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self.directory)
        self.directory.mkdir(0o700)
        self._download(essential)
        try:
            self._download(logs)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            for path in logs:
                (self.directory / path.relative).unlink(missing_ok=True)
        self.set_origins(index.version)

    def _download(self, paths: list[StoredPath]) -> None:
        for path in paths:
            target = self.directory / path.relative
            target.parent.mkdir(0o700, exist_ok=True)
            # The follower finds out what is missing, and takes a new base.
            with new_file(target, replace=True) as file, contextlib.suppress(FileNotFoundError):
                shutil.copyfileobj(path.open("rb"), file)

    def origin_in(self, tree: Tree, keys: DataKeys) -> str:
        """Return the origin by which it continues a tree, or raise `StaleCopyError`."""
        if tree.index.version in self.origins:
            return tree.index.version
        if tree.index.writer in self.origins:
            # The machine may have returned to an older copy of its disk. The last log file shows
            # that; the others may have been deleted to make room.
            essential, logs = _newest_files(tree, keys)
            kept = [path for path in logs[:-1] if (self.directory / path.relative).exists()]
            if all(
                self.begins_with(path.relative, tree.files.get(path.relative, StoredFile()))
                for path in (*essential, *kept, *logs[-1:])
                if path.name != archive.MANIFEST_NAME
            ):
                return tree.index.writer
        raise StaleCopyError(f"{self.directory} does not continue {tree.prefix.url}")

    def begins_with(self, name: str, stored: StoredFile) -> bool:
        try:
            with (self.directory / name).open("rb") as file:
                return (
                    all(zlib.crc32(file.read(piece.size)) == piece.crc for piece in stored.pieces)
                    and file.read(len(stored.tail)) == stored.tail
                )
        except FileNotFoundError:
            return False

    def read(self, name: str, offset: int, size: int) -> bytes:
        with (self.directory / name).open("rb") as file:
            file.seek(offset)
            return file.read(size)


def _newest_files(tree: Tree, keys: DataKeys) -> tuple[list[StoredPath], list[StoredPath]]:
    """Return what a restore of the newest state reads: its base and manifest, and its log."""
    if not tree.files:
        return [], []
    *_, directory = archive.histories_of(tree.root).values()
    span = archive.read_manifest(directory, keys).spans[-1]
    starts = archive.log_starts(directory, span.newest_base + 1, span.last_index)
    base = directory / archive.file_name(archive.BACKUP_PREFIX, span.newest_base)
    logs = [directory / archive.file_name(archive.LOG_PREFIX, start) for start in starts]
    return [base, directory / archive.MANIFEST_NAME], logs
