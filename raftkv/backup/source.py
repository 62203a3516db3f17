"""Opens a backup file, standard input or a log archive in the same way, for restore and inspect."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

from raftkv.backup import archive
from raftkv.backup.archive import Block, Span
from raftkv.backup.backup_file import BackupHeader, BackupReader
from raftkv.backup.records import BackupError
from raftkv.errors import DamagedDataError
from raftkv.kv.store import KvStore
from raftkv.seams import DataKeys

STANDARD_STREAM = "-"


class Backup:
    """A backup, and the committed entries that follow it without a gap.

    The constructor and every method raise:
        BackupError: A file cannot be opened, is of a later version, or its key is missing.
        DamagedDataError: A file is damaged or truncated.

    Attributes:
        name: The backup file's name in messages.
        last_index: Index of the last entry; that of the backup if none follows it.
        until_ms: Every write acknowledged before this time is in the backup or the entries.
        until_revision: A revision that includes those writes; the entries may reach further.
    """

    def __init__(self, path: str, keys: DataKeys, span: Span | None = None) -> None:
        self._path = Path(path)
        self._keys = keys
        self._piped: BackupReader | None = None
        self.name = path
        if path == STANDARD_STREAM:
            self.name = "standard input"
            self._piped = BackupReader(sys.stdin.buffer, self.name, keys)
        with self._reader() as reader:
            self.header: BackupHeader = reader.header
        self.last_index: int = self.header.meta.index if span is None else span.last_index
        self.until_ms = max(self.header.time_ms, 0 if span is None else span.until_ms)
        self.until_revision = max(self.header.meta.revision, 0 if span is None else span.revision)

    def load(self) -> KvStore:
        """Verify the backup file and return a new store with its state; once only for a pipe."""
        with self._reader() as reader:
            return reader.load()

    def verify(self) -> None:
        """Verify the backup file in bounded memory."""
        with self._reader() as reader:
            for _ in reader.pieces():
                pass

    def blocks(self) -> Iterator[Block]:
        """Yield the entries after the backup, up to `last_index`, in bounded memory."""
        first, cluster_id = self.header.meta.index + 1, self.header.cluster_id
        directory = self._path.parent
        return archive.read_blocks(directory, self._keys, cluster_id, first, self.last_index)

    @contextlib.contextmanager
    def _reader(self) -> Iterator[BackupReader]:
        if self._piped is not None:
            yield self._piped
            return
        with archive.open_file(self._path) as stream:
            yield BackupReader(stream, self.name, self._keys)


def open_backups(path: str, keys: DataKeys) -> list[Backup]:
    """Return the backups at `path`, oldest first and at least one, reading only their headers.

    Args:
        path: A backup file, a log archive's directory, or `-` for standard input.
        keys: Encryption keys of the files.

    Raises:
        BackupError, DamagedDataError: As `Backup` does.
    """
    directory = Path(path)
    if path == STANDARD_STREAM or not directory.is_dir():
        return [Backup(path, keys)]
    manifest = archive.read_manifest(directory, keys)
    backups = []
    for index in archive.indexes_of(directory, archive.BACKUP_PREFIX):
        name = str(directory / archive.file_name(archive.BACKUP_PREFIX, index))
        spans = (span for span in manifest.spans if span.base_index <= index <= span.last_index)
        backup = Backup(name, keys, next(spans, None))
        found = (backup.header.cluster_id, backup.header.meta.index)
        if found != (manifest.cluster_id, index):
            raise DamagedDataError(
                name,
                0,
                f"this is a backup of cluster {found[0]} at entry {found[1]}, "
                f"not of cluster {manifest.cluster_id} at entry {index}",
            )
        backups.append(backup)
    if not backups:
        raise BackupError(f"{path} has no backup yet")
    # Older spans may have been deleted on purpose, but a restore must not silently end early.
    if manifest.spans and backups[-1].last_index < manifest.spans[-1].last_index:
        name = archive.file_name(archive.BACKUP_PREFIX, manifest.spans[-1].base_index)
        raise DamagedDataError(str(directory / name), 0, "the newest backup is missing")
    return backups
