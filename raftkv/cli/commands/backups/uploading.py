"""`raftkv backup follow s3://...`: the same loop on a working copy, reporting what is stored."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raftkv.backup.archive_writer import SET_ASIDE_SUFFIX, ArchiveWriter
from raftkv.backup.follow import NO_SPACE, ArchiveFollower, BackedUp, Outcome, Stalled
from raftkv.backup.records import BackupError
from raftkv.backup.s3.bucket import OutageError, Prefix
from raftkv.backup.s3.publisher import LOG_FILE_BYTES
from raftkv.backup.s3.tree import Tree
from raftkv.backup.s3.tree_writer import TreeWriter
from raftkv.backup.s3.uploader import Uploader
from raftkv.backup.s3.working_copy import StaleCopyError, WorkingCopy
from raftkv.cli.commands.backups.following import Following
from raftkv.cli.commands.backups.progress import Reporter
from raftkv.errors import RaftKvError
from raftkv.seams import DataKeys

_RETRY_S: Final = 1.0
# After a full disk, the uploads get at least this time to make room for a base.
_FREEING_S: Final = 5.0


class _CopyWriter(ArchiveWriter):
    """Leaves retention to the uploader, because only the store has the old files."""

    def __init__(self, copy: WorkingCopy, keys: DataKeys, url: str, uploader: Uploader) -> None:
        super().__init__(copy.directory, keys, log_file_bytes=LOG_FILE_BYTES, name=url)
        self._uploader = uploader

    def prune(self, since_ms: int, meanwhile: Callable[[], None]) -> list[Path]:
        self._uploader.prune(since_ms)
        return []

    def delete_unused(self) -> None:
        for path in self.directory.glob(f"*{SET_ASIDE_SUFFIX}"):
            path.unlink()


class Uploading(Following):
    """One run of the command with a URL."""

    _stall_title = "the archive is not up to date"

    def run(self, keys: DataKeys | None, interval_s: float, *, once: bool) -> None:
        assert keys is not None
        prefix = Prefix(self._directory)
        self._keys, self._tree, self._copy = keys, Tree(prefix), WorkingCopy(prefix)
        try:
            is_usable = self._copy.is_usable(keys)
            while True:
                if not is_usable:
                    self._fetch(once=once)
                self._uploader = Uploader(self._copy, TreeWriter(prefix), self._keys)
                with contextlib.closing(self._uploader), contextlib.suppress(StaleCopyError):
                    return self._run_on_copy(interval_s, once=once)
                is_usable = False
        except BrokenPipeError:
            raise
        except OSError as error:
            raise RaftKvError(self._describe(error)) from error
        finally:
            self._copy.close()

    def _run_on_copy(self, interval_s: float, *, once: bool) -> None:
        try:
            super().run(self._keys, interval_s, once=once)
        except BackupError:
            if not self._uploader.has_started:
                # The copy may be all that is left of another cluster's archive.
                with contextlib.suppress(OutageError):
                    self._tree.load_index()
                    self._copy.origin_in(self._tree, self._keys)
            raise

    def _describe(self, error: OSError) -> str:
        return f"cannot write to {self._copy.directory}: {error.strerror or error}"

    def _fetch(self, *, once: bool) -> None:
        reporter = Reporter(self._directory, None, as_json=self._target.json)
        end_s = time.monotonic() + self._target.deadline_s
        while True:
            try:
                return self._copy.fetch(self._tree, self._keys)
            except OutageError as error:
                if once and time.monotonic() > end_s:
                    raise
                reporter.report(Stalled([str(error)]))
            time.sleep(_RETRY_S)

    def _open(self, keys: DataKeys) -> ArchiveWriter:
        self._keys = keys
        self._uploader.use_keys(keys)
        self._writer = _CopyWriter(self._copy, keys, self._directory, self._uploader)
        return self._writer

    def _complete_ms(self, writer: ArchiveWriter) -> None:
        """The working copy may be far ahead of the store, so its age says nothing."""

    def _step(self, follower: ArchiveFollower) -> Outcome:
        start_s = time.monotonic()
        if self._uploader.is_freeing_log:
            self._free_log()
        try:
            return follower.step()
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            # The log since the last base may be what leaves no room for the next one.
            stalled = Stalled([self._describe(error)])
            # The cluster spends at most a fifth of its time on bases that do not fit.
            follower.require_base(max(_FREEING_S, 4 * (time.monotonic() - start_s)), stalled)
            self._writer.delete_unused()
            self._free_log()
            return stalled

    def _free_log(self) -> None:
        if span := self._writer.span:
            self._uploader.free_log(span.last_index)

    def _report(self, reporter: Reporter, outcome: Outcome) -> None:
        if isinstance(outcome, BackedUp) and outcome.history:
            outcome = outcome._replace(history=self._tree.root / outcome.history.name)
        for stored in self._uploader.submit(outcome):
            super()._report(reporter, stored)

    def _finish(self, reporter: Reporter) -> None:
        served_s, has_ended = time.monotonic(), False
        while not has_ended:
            has_ended = self._uploader.finish(_RETRY_S)
            for stored in self._uploader.collect():
                super()._report(reporter, stored)
            if not (failure := self._uploader.failure):
                served_s = time.monotonic()
            elif time.monotonic() - served_s > self._target.deadline_s:
                raise RaftKvError(f"{self._directory} is not up to date: {failure}")
