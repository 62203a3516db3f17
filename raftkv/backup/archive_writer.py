"""Writes a log archive, so that a crash at any byte leaves it readable and resumable.

Invariants: files are durable before the manifest refers to them; the manifest is replaced
atomically; a log file is never reopened, so each run starts a new one after the manifest's last
entry; no backup or log file is overwritten; only the newest history changes; one process writes at
a time.
"""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import os
from bisect import bisect_right
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from msgspec.structs import replace

from raftkv.backup import archive, retention
from raftkv.backup.archive import Block, LogHeader, Manifest, Span
from raftkv.backup.backup_file import BackupHeader, Origin, write_backup
from raftkv.backup.manifest_rebuild import rebuild_manifest
from raftkv.backup.new_file import PARTIAL_SUFFIX, new_file, sync_file
from raftkv.backup.records import UNREADABLE, BackupError, FileKind, RecordWriter
from raftkv.backup.source import Backup, open_base
from raftkv.errors import DamagedDataError
from raftkv.seams import DataKeys
from raftkv.system.file_writing import create_file, sync_directory

# A log file is closed once it has this size, and never changes again.
LOG_FILE_BYTES: Final = 64 * 1024 * 1024
# Below the speed of ordinary commands, so that time counts only for the expensive ones.
_REPLAY_BYTES_PER_MS: Final = 2048
SET_ASIDE_SUFFIX: Final = ".unused"

_Stamp = tuple[int, int, int]


class NewestFiles:
    """The newest base of a history and the log files after it, as they were last known intact."""

    def __init__(self, directory: Path, keys: DataKeys) -> None:
        self._directory = directory
        self._keys = keys
        self._stamps: dict[Path, _Stamp | None] = {}
        self._are_verified = False

    @property
    def size(self) -> int:
        return sum(stamp[1] for stamp in self._stamps.values() if stamp)

    @property
    def have_changed(self) -> bool:
        """Whether they were never verified, or somebody else has touched them since."""
        return not self._are_verified or any(
            _stamp(path) != old for path, old in self._stamps.items()
        )

    def is_untouched(self, path: Path) -> bool:
        return path not in self._stamps or self._stamps[path] == _stamp(path)

    def note_written(self, path: Path, descriptor: int) -> None:
        if self._stamps:
            self._stamps[path] = _stamp(descriptor)

    def forget(self) -> None:
        self._stamps, self._are_verified = {}, False

    def verify(self, cluster_id: str, span: Span, meanwhile: Callable[[], None]) -> BackupHeader:
        """Read them from the disk in bounded memory; return the base's header."""
        self.forget()
        directory, index = self._directory, span.newest_base
        base = directory / archive.file_name(archive.BACKUP_PREFIX, index)
        starts = archive.log_starts(directory, index + 1, span.last_index)
        paths = [base, *(directory / archive.file_name(archive.LOG_PREFIX, one) for one in starts)]
        self._stamps = {path: _stamp(path) for path in paths}
        for path in paths:
            _drop_from_cache(path)
        backup = open_base(directory, self._keys, cluster_id, index, span)
        backup.verify(meanwhile)
        state_hash = backup.header.meta.state_hash
        for block in backup.blocks():
            state_hash = block.state_hash
            meanwhile()
        if state_hash and span.state_hash and state_hash != span.state_hash:
            raise DamagedDataError(str(paths[-1]), 0, "the file is of another history")
        self._are_verified = True
        return backup.header


def _stamp(file: Path | int) -> _Stamp | None:
    try:
        status = os.stat(file)
    except FileNotFoundError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


def _drop_from_cache(path: Path) -> None:
    if hasattr(os, "posix_fadvise"):
        with contextlib.suppress(OSError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class ArchiveWriter:
    """Opens or creates an archive, and locks it until `close`.

    Every method blocks, and raises `OSError` if the directory cannot be written. Those that
    read whole files keep calling `meanwhile`, which may append.

    Attributes:
        directory: That of the newest history.
        manifest: What it durably holds; None until its cluster is known.
        files: Those that a restore of the newest state reads.
        lost_manifest: Why the manifest was rebuilt, if it was.

    Raises:
        BackupError: The directory is in use or has only other files, or a key is missing.
    """

    def __init__(
        self,
        directory: Path,
        keys: DataKeys,
        *,
        log_file_bytes: int = LOG_FILE_BYTES,
        name: str = "",
    ) -> None:
        self._root = directory
        self._name = name or str(directory)
        self._keys = keys
        self._log_file_bytes = log_file_bytes
        self._log: tuple[Path, BinaryIO, RecordWriter] | None = None
        self._blocks = 0
        self._locks: dict[Path, int] = {}
        self._cluster_id = ""
        self.manifest: Manifest | None = None
        self.lost_manifest: DamagedDataError | None = None
        directory.mkdir(0o700, parents=True, exist_ok=True)
        sync_directory(directory.parent)
        try:
            self._open()
        except BaseException:
            self.close()
            raise

    def _enter(self, directory: Path) -> None:
        self.directory, self.files = directory, NewestFiles(directory, self._keys)
        # The indexes of its bases, or None if they may have changed. Listing them in each step
        # would cost more and more.
        self._bases: list[int] | None = None
        if directory not in self._locks:
            self._locks[directory] = os.open(directory, os.O_RDONLY)
        try:
            fcntl.flock(self._locks[directory], fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise BackupError(f"another process is writing to {directory}") from None

    def _open(self) -> None:
        self._enter(self._root)
        *earlier, directory = archive.histories_of(self._root).values()
        directory.mkdir(0o700, exist_ok=True)
        self._enter(directory)
        partial = set(directory.glob(f".raftkv-*{PARTIAL_SUFFIX}"))
        if archive.has_files(directory):
            self._read_manifest()
        elif any(not _is_leftover(one) for one in {*directory.iterdir()} - partial):
            raise archive.not_an_archive(directory)
        for path in partial:
            path.unlink()
        if self.manifest is not None:
            self._cluster_id = self.manifest.cluster_id
        for other in () if self._cluster_id else filter(archive.has_files, earlier):
            with contextlib.suppress(*UNREADABLE):
                self._cluster_id = archive.read_manifest(other, self._keys).cluster_id
        if self.span is not None:
            with contextlib.suppress(DamagedDataError):
                # Fails if its key is missing.
                base = self.open_newest_base()
                if not self.span.state_hash:
                    self._read_last_hash(base, self.span)

    def _read_manifest(self) -> None:
        try:
            self.manifest = archive.read_manifest(self.directory, self._keys)
        except DamagedDataError as error:
            self.lost_manifest = error
            self.manifest = rebuild_manifest(self.directory, self._keys)
            if self.manifest is not None:
                self._save(self.manifest)

    def _read_last_hash(self, base: Backup, span: Span) -> None:
        """Take from the files what a manifest of 0.3.0 lacks."""
        last, state_hash = span.last_index, base.header.meta.state_hash
        if last > base.header.meta.index:
            (block,) = archive.read_blocks(self.directory, self._keys, self._cluster_id, last, last)
            state_hash = block.state_hash
        self.manifest = self._with_span(replace(span, state_hash=state_hash))

    def close(self) -> None:
        try:
            self.close_log()
        finally:
            while self._locks:
                os.close(self._locks.popitem()[1])

    @property
    def span(self) -> Span | None:
        """The span that new entries continue; None until there is a backup."""
        return self.manifest.spans[-1] if self.manifest and self.manifest.spans else None

    def expect_cluster(self, cluster_id: str) -> None:
        """Bind a new archive to a cluster; raise `BackupError` if it belongs to another."""
        if self._cluster_id not in ("", cluster_id):
            raise BackupError(
                f"{self._name} is the archive of cluster {self._cluster_id}, but this "
                f"is cluster {cluster_id}; a restored or recovered cluster needs a new directory"
            )
        self._cluster_id = cluster_id
        if self.manifest is None:
            self._save(Manifest(cluster_id=cluster_id, spans=()))

    def is_past(self, index: int) -> bool:
        """Whether this history has gone beyond an entry."""
        last = self.span.last_index if self.span else 0
        return max(last, archive.last_named_index(self.directory)) > index

    def start_history(self) -> None:
        """Leave the present files as they are for good, and go on in a new subdirectory."""
        self.close_log()
        number = max(archive.histories_of(self._root)) + 1
        directory = self._root / f"{archive.HISTORY_PREFIX}{number}"
        create_file(directory.with_suffix(archive.BEGUN_SUFFIX)).close()
        directory.mkdir(0o700)
        sync_directory(self._root)
        self._enter(directory)
        self._save(Manifest(cluster_id=self._cluster_id, spans=()))

    # ------------------------------------------------------------ bases

    def _newest_base_index(self, span: Span) -> int:
        if self._bases is None:
            self._bases = archive.indexes_of(self.directory, archive.BACKUP_PREFIX)
        count = bisect_right(self._bases, span.last_index)
        return max(span.base_index, self._bases[count - 1] if count else 0)

    @property
    def has_proved_base(self) -> bool:
        """Whether continuity is proved since the base that a restore of the newest state loads."""
        return self.span is not None and self.span.newest_base >= self._newest_base_index(self.span)

    def open_newest_base(self) -> Backup:
        """Open that base. Raises like `Backup`."""
        assert self.span is not None
        self._bases = None
        index = self._newest_base_index(self.span)
        return open_base(self.directory, self._keys, self._cluster_id, index, self.span)

    def verify_newest(self, meanwhile: Callable[[], None]) -> BackupHeader:
        """Verify the proved base and the log after it; return its header. Raises like `Backup`."""
        assert self.span is not None
        self._bases = None
        self._leave_touched_log()
        return self.files.verify(self._cluster_id, self.span, meanwhile)

    def add_backup(
        self,
        index: int,
        origin: Origin,
        next_block: Callable[[], bytes],
        confirm: Callable[[BackupHeader], None] = lambda _header: None,
    ) -> BackupHeader:
        """Store the snapshot at `index`, unless `confirm` raises. Raises like `write_backup`."""
        path = self.directory / archive.file_name(archive.BACKUP_PREFIX, index)
        try:
            with contextlib.suppress(FileExistsError), new_file(path, replace=False) as file:
                header = write_backup(file, origin, next_block, self._keys)
                self.expect_cluster(header.cluster_id)
                confirm(header)
                if not self._has_backup(header):
                    _set_aside(path)
        finally:
            self._bases = None
        return header

    def _has_backup(self, header: BackupHeader) -> bool:
        try:
            found = open_base(self.directory, self._keys, self._cluster_id, header.meta.index)
            found.verify()
        except UNREADABLE:
            return False
        return found.header.meta.state_hash == header.meta.state_hash

    def start_span(self, header: BackupHeader) -> None:
        """Continue the log after a stored backup, which must not be before the last entry."""
        assert self.manifest is not None
        self.close_log()
        self.files.forget()
        span = replace(Span.at(header), newest_base=header.meta.index)
        self._save(replace(self.manifest, spans=(*self.manifest.spans, span)))

    def adopt_base(self, header: BackupHeader) -> None:
        """Make a stored backup inside the span its newest base."""
        assert self.span is not None
        self.close_log()
        self.files.forget()
        self._save(
            self._with_span(replace(self.span, newest_base=header.meta.index, replay_bytes=0))
        )

    def prune(self, since_ms: int, meanwhile: Callable[[], None]) -> list[Path]:
        """Delete and return the files that no restore to this time or a later one needs."""
        assert self.manifest is not None
        index = retention.oldest_needed_base(
            self.directory, self._keys, self.manifest, since_ms, meanwhile
        )
        manifest = self.manifest
        if index == manifest.kept_from:
            return []
        manifest = manifest.keeping_from(index)
        # Readers should learn of it first, but a full disk has room for that only afterwards.
        with contextlib.suppress(OSError):
            self._save(manifest)
        files = list(retention.expired_files(self.directory, self._keys, manifest))
        for path in files:
            path.unlink(missing_ok=True)
        if self.manifest is not manifest:
            self._save(manifest)
        return files

    # ------------------------------------------------------------ the log

    def append(
        self,
        block: Block,
        *,
        until_ms: int = 0,
        revision: int = 0,
        apply_ms: int = 0,
        wall_offset_ms: int = 0,
    ) -> Span:
        """Durably add the next entries, if any, and advance the span's time and revision.

        `apply_ms` is the processor time that a node needed for them, as far as it is known.
        `wall_offset_ms` is the offset at `until_ms`.
        """
        cost = max(block.replay_bytes, apply_ms * _REPLAY_BYTES_PER_MS)
        try:
            return self._append(block, until_ms, wall_offset_ms, revision, cost)
        except OSError:
            # The file may end with an interrupted write.
            with contextlib.suppress(OSError):
                self.close_log()
            raise

    def _append(
        self, block: Block, until_ms: int, offset_ms: int, revision: int, cost: int
    ) -> Span:
        span = self.span
        assert span is not None
        self._check_directory()
        if block.entries:
            if block.entries[0][1] != span.last_index + 1:
                raise AssertionError(
                    f"cannot archive entry {block.entries[0][1]}: the archive ends at entry "
                    f"{span.last_index}"
                )
            self._write(block)
            _, index, term = block.entries[-1]
            span = replace(span, last_index=index, last_term=term, state_hash=b"")
        span = replace(
            span,
            until_ms=max(span.until_ms, until_ms),
            wall_offset_ms=offset_ms if until_ms else span.wall_offset_ms,
            revision=max(span.revision, revision),
            state_hash=block.state_hash or span.state_hash,
            replay_bytes=span.replay_bytes + cost,
        )
        self._save(self._with_span(span))
        return span

    def close_log(self) -> None:
        """Make the next entry begin a new file."""
        log, self._log = self._log, None
        if log is not None:
            log[1].close()

    def _leave_touched_log(self) -> None:
        if self._log is not None and not self.files.is_untouched(self._log[0]):
            self.close_log()

    def _write(self, block: Block) -> None:
        self._leave_touched_log()
        path, file, writer = self._log or self._start_log(block.entries[0][1])
        writer.write(archive.encode_block(block, self._blocks))
        self._blocks += 1
        file.flush()
        self.files.note_written(path, file.fileno())
        sync_file(file)
        if writer.size >= self._log_file_bytes:
            self.close_log()

    def _start_log(self, first: int) -> tuple[Path, BinaryIO, RecordWriter]:
        path = self.directory / archive.file_name(archive.LOG_PREFIX, first)
        _set_aside(path)
        file = create_file(path)
        writer = RecordWriter(file, FileKind.LOG, self._keys)
        self._log, self._blocks = (path, file, writer), 0
        header = LogHeader(cluster_id=self._cluster_id, first_index=first)
        writer.write(msgspec.msgpack.encode(header))
        sync_directory(self.directory)
        return self._log

    # ------------------------------------------------------------ the manifest

    def _check_directory(self) -> None:
        if not os.path.samestat(self.directory.stat(), os.fstat(self._locks[self.directory])):
            raise BackupError(f"{self.directory} was replaced by another directory")

    def _with_span(self, span: Span) -> Manifest:
        assert self.manifest is not None
        return replace(self.manifest, spans=(*self.manifest.spans[:-1], span))

    def _save(self, manifest: Manifest) -> None:
        self._check_directory()
        with new_file(self.directory / archive.MANIFEST_NAME, replace=True) as file:
            file.write(archive.encode_manifest(manifest, self._keys))
        self.manifest = manifest


def _set_aside(path: Path) -> None:
    """Free a name. A file that has it is damaged or an interrupted write, and is never read."""
    if path.is_file() and not path.stat().st_size:
        path.unlink()
    elif os.path.lexists(path):
        names = (f"{path}.{number}{SET_ASIDE_SUFFIX}" for number in itertools.count(1))
        path.rename(next(name for name in names if not os.path.lexists(name)))


def _is_leftover(path: Path) -> bool:
    return path.name == "lost+found" or path.suffix == SET_ASIDE_SUFFIX
