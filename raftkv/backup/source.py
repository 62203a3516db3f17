"""Opens a backup file, a pipe, a log archive, a data directory or a URL in the same way."""

from __future__ import annotations

import contextlib
import sys
import weakref
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Protocol

from raftkv.backup import archive
from raftkv.backup.archive import Block, Location, Manifest, Span
from raftkv.backup.backup_file import BackupHeader, BackupReader
from raftkv.backup.manifest_rebuild import rebuild_manifest
from raftkv.backup.node_directory import is_node_directory, open_node_directory
from raftkv.backup.records import UNREADABLE, BackupError
from raftkv.backup.s3.bucket import SCHEME
from raftkv.backup.s3.tree import open_url
from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.kv.store import KvStore
from raftkv.seams import DataKeys

STANDARD_STREAM = "-"


def locate(source: str, *, lists: bool = False, deadline_s: float = 0) -> Location:
    """Return what a path or a URL names; `lists` asks for plain objects, and not for an archive."""
    if source.startswith(SCHEME):
        return open_url(source, lists=lists, deadline_s=deadline_s)
    return Path(source)


class Backup(Protocol):
    """A snapshot, and the log entries that follow it without a gap.

    Every method raises:
        BackupError: A file cannot be opened, is of a later version, or its key is missing.
        DamagedDataError: A file is damaged or truncated.

    Attributes:
        name: The snapshot file's name in messages.
        last_index: Index of the last entry; that of the snapshot if none follows it.
        until_ms: Every write acknowledged before this time is in the snapshot or the entries.
    """

    name: str
    header: BackupHeader
    last_index: int
    until_ms: int

    @property
    def until_revision(self) -> int:
        """A revision that includes those writes; the entries may reach further."""

    def load(self) -> KvStore:
        """Verify the snapshot and return a new store with its state; once only for a pipe."""

    def verify(self) -> None:
        """Verify the snapshot."""

    def blocks(self) -> Iterator[Block]:
        """Yield the entries, up to `last_index`, in bounded memory."""


class BackupFile:
    """A `Backup` in a file or pipe, with the log of its span if it is part of an archive."""

    def __init__(self, path: str | Location, keys: DataKeys, span: Span | None = None) -> None:
        self.path = locate(path) if isinstance(path, str) else path
        self._keys = keys
        self._piped: BackupReader | None = None
        self.name = str(path)
        if path == STANDARD_STREAM:
            self.name = "standard input"
            self._piped = BackupReader(sys.stdin.buffer, self.name, keys)
        elif self.path.exists() and not self.path.is_file():
            stream = archive.open_file(self.path)
            weakref.finalize(self, stream.close)
            self._piped = BackupReader(stream, self.name, keys)
        with self._reader() as reader:
            self.header: BackupHeader = reader.header
        self.last_index: int = self.header.meta.index if span is None else span.last_index
        self.until_ms = max(self.header.time_ms, 0 if span is None else span.until_ms)
        self.until_revision = max(self.header.meta.revision, 0 if span is None else span.revision)

    def load(self) -> KvStore:
        with self._reader() as reader:
            return reader.load()

    def verify(self, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Verify the file in bounded memory, and call `meanwhile` after each piece."""
        with self._reader() as reader:
            for _ in reader.pieces():
                meanwhile()

    def blocks(self) -> Iterator[Block]:
        first, cluster_id = self.header.meta.index + 1, self.header.cluster_id
        directory = self.path.parent
        return archive.read_blocks(directory, self._keys, cluster_id, first, self.last_index)

    @contextlib.contextmanager
    def _reader(self) -> Iterator[BackupReader]:
        if self._piped is not None:
            yield self._piped
            return
        with archive.open_file(self.path) as stream:
            yield BackupReader(stream, self.name, self._keys)


class BackupHistory(list[Backup]):
    """The backups of one history that can be opened, oldest first.

    Attributes:
        number: Its number in the archive.
        is_directory: It comes from an archive or a data directory, and not from a single backup.
        others: The archive's earlier histories, unless this one was chosen by number.
        problems: The damage that was found while it was opened.
        unopened: Those problems that keep a backup out of the list.
        warnings: What a restore from it should tell the user.
        caveats: The same, given the index of the restored state.
        lost_end: Why its newest state is in none of the backups.
        deleted: Backups that began a span, and that retention has not deleted, but somebody else.
        has_expired: Whether retention, which may run meanwhile, has deleted the backup at an index.
    """

    def __init__(self, backups: Iterable[Backup] = (), number: int = 1) -> None:
        super().__init__(backups)
        self.number = number
        self.is_directory = False
        self.others: list[BackupHistory] = []
        self.problems: list[RaftKvError] = []
        self.unopened: list[RaftKvError] = []
        self.warnings: list[str] = []
        self.caveats: Callable[[int], list[str]] = lambda _index: []
        self.lost_end: RaftKvError | None = None
        self.deleted: list[Location] = []
        self.has_expired: Callable[[int], bool] = lambda _index: False


def open_backups(
    path: str, keys: DataKeys, history: int | None = None, *, deadline_s: float = 0
) -> BackupHistory:
    """Return the backups at `path`, reading only their headers. It or its `others` has one.

    Args:
        path: A backup file, a log archive, the URL of either, a data directory, or `-` for a pipe.
        keys: Encryption keys of the files.
        history: The number of one of the archive's histories; by default the newest.
        deadline_s: How long each request to an object store is repeated.

    Raises:
        BackupError, DamagedDataError: No backup can be opened.
    """
    directory = locate(path, deadline_s=deadline_s)
    if path == STANDARD_STREAM or not directory.is_dir() or is_node_directory(path):
        if history is not None:
            raise BackupError(f"{path} is not a log archive, so it has no histories")
        if path != STANDARD_STREAM and directory.is_dir():
            return _node_history(path, keys)
        return BackupHistory([BackupFile(path if isinstance(directory, Path) else directory, keys)])
    named = archive.histories_of(directory)
    # An earlier history may have been deleted on purpose.
    places = {n: one for n, one in named.items() if archive.has_files(one) or 1 < n == max(named)}
    if not places:
        raise archive.not_an_archive(directory)
    if history is not None:
        if history not in places:
            raise BackupError(
                f"{path} has no history {history}, only {', '.join(map(str, places))}"
            )
        places = {history: places[history]}
    *others, newest = (_open_history(one, keys, number) for number, one in places.items())
    newest.others = others
    if not newest and not any(others):
        assert newest.lost_end is not None
        raise newest.lost_end
    return newest


def _node_history(path: str, keys: DataKeys) -> BackupHistory:
    backups = open_node_directory(path, keys)
    history = BackupHistory(backups)
    history.is_directory = True
    history.problems += backups[-1].damage
    history.caveats = backups[-1].caveats
    return history


def open_base(
    directory: Location, keys: DataKeys, cluster_id: str, index: int, span: Span | None = None
) -> BackupFile:
    """Open a backup of an archive, and check that it is what its name says."""
    path = directory / archive.file_name(archive.BACKUP_PREFIX, index)
    if not path.is_file():
        raise DamagedDataError(str(path), 0, "the file is missing")
    backup = BackupFile(path, keys, span)
    found = (backup.header.cluster_id, backup.header.meta.index)
    if found != (cluster_id, index):
        raise DamagedDataError(
            backup.name,
            0,
            f"this is a backup of cluster {found[0]} at entry {found[1]}, "
            f"not of cluster {cluster_id} at entry {index}",
        )
    return backup


def _open_history(directory: Location, keys: DataKeys, number: int) -> BackupHistory:
    history = BackupHistory(number=number)
    history.is_directory = True
    if not archive.has_files(directory):
        history.lost_end = BackupError(f"{directory} is the newest history, but has no files")
        history.problems.append(history.lost_end)
        return history
    history.has_expired = partial(_has_expired, directory, keys)
    # Listed before the manifest is read, because a writer may be adding files.
    listed = archive.indexes_of(directory, archive.BACKUP_PREFIX)
    try:
        manifest = _manifest_of(directory, keys, history)
    except UNREADABLE as error:
        history.problems, history.lost_end = [error], error
        return history
    spans = manifest.spans
    named = {max(span.base_index, manifest.kept_from) for span in spans}
    newest = spans[-1].newest_base if spans else 0
    for index in sorted({*listed, *named, newest} - {0}):
        path = directory / archive.file_name(archive.BACKUP_PREFIX, index)
        if index != newest and not path.exists():
            if index in named and not history.has_expired(index):
                history.deleted.append(path)
            continue
        try:
            span = manifest.span_of(index)
            history.append(open_base(directory, keys, manifest.cluster_id, index, span))
        except UNREADABLE as error:
            if not history.has_expired(index):
                history.unopened.append(error)
    history.problems += history.unopened
    # Older spans may have been deleted on purpose, but a restore must not silently end early.
    if not history or (spans and history[-1].last_index < spans[-1].last_index):
        if history.deleted and not history.problems:
            lost = DamagedDataError(str(history.deleted.pop()), 0, "the newest backup is missing")
            history.problems.append(lost)
        history.problems = history.problems or [BackupError(f"{directory} has no backup yet")]
        history.lost_end = history.problems[-1]
    return history


def _has_expired(directory: Location, keys: DataKeys, index: int) -> bool:
    if (directory / archive.file_name(archive.BACKUP_PREFIX, index)).exists():
        return False
    try:
        return archive.read_manifest(directory, keys).kept_from > index
    except UNREADABLE:
        return False


def _manifest_of(directory: Location, keys: DataKeys, history: BackupHistory) -> Manifest:
    try:
        return archive.read_manifest(directory, keys)
    except DamagedDataError as error:
        manifest = rebuild_manifest(directory, keys)
        if manifest is None:
            raise
        # A copy of an archive that was being written has an old manifest, and lacks nothing.
        if not isinstance(error, archive.OutdatedManifestError):
            history.problems.append(error)
        history.warnings.append(
            f"{error}; it was rebuilt from the other files, which cannot show whether newer ones "
            "are lost"
        )
        return manifest
