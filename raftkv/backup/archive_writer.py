"""Writes a log archive, so that a crash at any byte leaves it readable and resumable.

Invariants: files are durable before the manifest refers to them; the manifest is replaced
atomically; a log file is never reopened, so each run starts a new one after the manifest's last
entry; one process writes at a time.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from msgspec.structs import replace

from raftkv.backup import archive
from raftkv.backup.archive import Block, LogHeader, Manifest, Span
from raftkv.backup.backup_file import BackupHeader, BackupReader, Origin, write_backup
from raftkv.backup.new_file import PARTIAL_SUFFIX, new_file, sync_file
from raftkv.backup.records import BackupError, FileKind, RecordWriter
from raftkv.file_writing import create_file, sync_directory
from raftkv.seams import DataKeys

# A log file is closed once it has this size, and never changes again.
LOG_FILE_BYTES: Final = 64 * 1024 * 1024


class ArchiveWriter:
    """Opens or creates an archive, and locks it until `close`.

    Every method blocks, and raises `OSError` if the directory cannot be written.

    Attributes:
        manifest: What the archive durably holds; None until its cluster is known.

    Raises:
        BackupError: The directory is in use, has other files, or lacks its newest backup, or a key
            is missing.
        DamagedDataError: The manifest, or the start of that backup, is damaged.
    """

    def __init__(
        self, directory: Path, keys: DataKeys, *, log_file_bytes: int = LOG_FILE_BYTES
    ) -> None:
        self.directory = directory
        self._keys = keys
        self._log_file_bytes = log_file_bytes
        self._log: tuple[BinaryIO, RecordWriter] | None = None
        self._blocks = 0
        self._backup: Path | None = None
        directory.mkdir(0o700, parents=True, exist_ok=True)
        sync_directory(directory.parent)
        self._lock = os.open(directory, os.O_RDONLY)
        try:
            self.manifest = self._open()
            if self.span is not None:
                self._check_backup(self.span)
        except BaseException:
            os.close(self._lock)
            raise

    def _open(self) -> Manifest | None:
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise BackupError(f"another process is writing to {self.directory}") from None
        partial = set(self.directory.glob(f".raftkv-*{PARTIAL_SUFFIX}"))
        is_new = all(one in partial or one.name == "lost+found" for one in self.directory.iterdir())
        manifest = None if is_new else archive.read_manifest(self.directory, self._keys)
        for path in partial:
            path.unlink()
        return manifest

    def _check_backup(self, span: Span) -> None:
        """Raise unless the span has a backup that the keys open; its log is useless without one."""
        if self._backup is not None and self._backup.exists():
            return
        indexes = archive.indexes_of(self.directory, archive.BACKUP_PREFIX)
        within = (one for one in indexes if span.base_index <= one <= span.last_index)
        index = max(within, default=span.base_index)
        path = self.directory / archive.file_name(archive.BACKUP_PREFIX, index)
        if not path.exists():
            raise BackupError(
                f"{path} is missing, so the log after it cannot be restored; put it back, or use a "
                "new directory"
            )
        with archive.open_file(path) as stream:
            BackupReader(stream, str(path), self._keys)
        self._backup = path

    @property
    def span(self) -> Span | None:
        """The span that new entries continue; None until there is a backup."""
        return self.manifest.spans[-1] if self.manifest and self.manifest.spans else None

    def expect_cluster(self, cluster_id: str) -> None:
        """Bind a new archive to a cluster; raise `BackupError` if it belongs to another."""
        if self.manifest is None:
            self._save(Manifest(cluster_id=cluster_id, spans=()))
        elif self.manifest.cluster_id != cluster_id:
            raise BackupError(
                f"{self.directory} is the archive of cluster {self.manifest.cluster_id}, but this "
                f"is cluster {cluster_id}; a restored or recovered cluster needs a new directory"
            )

    def add_backup(
        self, index: int, origin: Origin, next_block: Callable[[], bytes]
    ) -> BackupHeader:
        """Store a backup of the snapshot at `index`. Raises like `write_backup`."""
        path = self.directory / archive.file_name(archive.BACKUP_PREFIX, index)
        with new_file(path, replace=True) as file:
            header = write_backup(file, origin, next_block, self._keys)
            self.expect_cluster(header.cluster_id)
        return header

    def start_span(self, header: BackupHeader) -> None:
        """Continue the log after a stored backup, which must be beyond the last entry."""
        assert self.manifest is not None
        self._close_log()
        self._backup = None
        meta = header.meta
        span = Span(
            base_index=meta.index,
            last_index=meta.index,
            last_term=meta.term,
            until_ms=header.origin.taken_ms,
            revision=meta.revision,
        )
        self._save(replace(self.manifest, spans=(*self.manifest.spans, span)))

    def append(self, block: Block | None, *, until_ms: int = 0, revision: int = 0) -> None:
        """Durably add the next entries, if any, and advance the span's time and revision."""
        span = self.span
        assert self.manifest is not None
        assert span is not None
        self._check_backup(span)
        if block is not None:
            if block.entries[0][1] != span.last_index + 1:
                raise AssertionError(
                    f"cannot archive entry {block.entries[0][1]}: the archive ends at entry "
                    f"{span.last_index}"
                )
            self._write(self.manifest.cluster_id, block)
            _, index, term = block.entries[-1]
            span = replace(span, last_index=index, last_term=term)
        span = replace(
            span, until_ms=max(span.until_ms, until_ms), revision=max(span.revision, revision)
        )
        self._save(replace(self.manifest, spans=(*self.manifest.spans[:-1], span)))

    def close(self) -> None:
        try:
            self._close_log()
        finally:
            os.close(self._lock)

    def _write(self, cluster_id: str, block: Block) -> None:
        file, writer = self._log or self._start_log(cluster_id, block.entries[0][1])
        writer.write(archive.encode_block(block, self._blocks))
        self._blocks += 1
        sync_file(file)
        if writer.size >= self._log_file_bytes:
            self._close_log()

    def _start_log(self, cluster_id: str, first: int) -> tuple[BinaryIO, RecordWriter]:
        path = self.directory / archive.file_name(archive.LOG_PREFIX, first)
        # A file of this name is an interrupted write: the manifest ends before its first entry.
        path.unlink(missing_ok=True)
        file = create_file(path)
        writer = RecordWriter(file, FileKind.LOG, self._keys)
        self._log, self._blocks = (file, writer), 0
        writer.write(msgspec.msgpack.encode(LogHeader(cluster_id=cluster_id, first_index=first)))
        sync_directory(self.directory)
        return self._log

    def _close_log(self) -> None:
        log, self._log = self._log, None
        if log is not None:
            log[0].close()

    def _save(self, manifest: Manifest) -> None:
        with new_file(self.directory / archive.MANIFEST_NAME, replace=True) as file:
            RecordWriter(file, FileKind.MANIFEST, self._keys).write(
                msgspec.msgpack.encode(manifest)
            )
        self.manifest = manifest
