"""Watches the files from which the newest state of an archive would be restored."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

from raftkv.backup import archive
from raftkv.backup.archive import Span
from raftkv.backup.backup_file import BackupHeader
from raftkv.backup.source import open_base
from raftkv.errors import DamagedDataError
from raftkv.seams import DataKeys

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
