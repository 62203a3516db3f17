"""The loop of `raftkv backup follow`: pauses, reports, and a key file that may change."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.follow import ArchiveFollower, Followed, Outcome, Policy, Stalled
from raftkv.backup.nodes import Nodes
from raftkv.cli import terminal
from raftkv.cli.commands.backups.progress import Reporter
from raftkv.cli.target import Target
from raftkv.errors import ConfigError, RaftKvError
from raftkv.kv.state.wall_time import to_log_time
from raftkv.seams import DataKeys
from raftkv.storage.encryption_keys import load_data_keys
from raftkv.system.malloc import trim_heap

# Time between two reports of the archive's progress to the cluster; each is a log entry.
RECORD_S: Final = 30.0


class Following:
    """One run of the command."""

    _stall_title = "no node can serve the log"

    def __init__(
        self, nodes: Nodes, directory: str, policy: Policy, target: Target, key_file: str | None,
        *, wall_ms: Callable[[], int],
    ) -> None:  # fmt: skip
        self._nodes = nodes
        self._directory = directory
        self._policy = policy
        self._target = target
        self._wall_ms = wall_ms
        self._key_file = key_file or ""
        self._key_text = self._read_key_file()
        self._record_due_s = time.monotonic()

    def run(self, keys: DataKeys | None, interval_s: float, *, once: bool) -> None:
        """Follow until interrupted, or `once` until up to date. Raises as the follower does."""
        while keys is not None:
            self._nodes.use_keys(keys)
            with contextlib.closing(self._open(keys)) as writer:
                keys = self._follow(writer, interval_s, once=once)

    def _follow(self, writer: ArchiveWriter, interval_s: float, *, once: bool) -> DataKeys | None:
        """Return the keys if they change, so that the archive is opened and checked with them."""
        reporter = Reporter(self._directory, self._complete_ms(writer), as_json=self._target.json)
        if writer.lost_manifest:
            reporter.damaged(writer.lost_manifest, "it was rebuilt")
        if conflict := self._nodes.compare_clusters(is_urgent=True):
            terminal.echo_warning(conflict)
        follower = ArchiveFollower(
            self._nodes, writer, self._policy, now_s=time.monotonic, wall_ms=self._wall_ms
        )
        follower.on_progress = partial(self._report, reporter)
        served_s = time.monotonic()
        while (keys := self._changed_keys()) is None:
            outcome = self._step(follower)
            self._report(reporter, outcome)
            if not isinstance(outcome, Stalled):
                served_s = time.monotonic()
            elif once and time.monotonic() - served_s > self._target.deadline_s:
                raise RaftKvError(f"{self._stall_title}: {'; '.join(outcome.reasons)}")
            is_current = isinstance(outcome, Followed) and not outcome.lag_entries
            if once and is_current:
                self._finish(reporter)
                break
            if is_current or isinstance(outcome, Stalled):
                trim_heap()
                time.sleep(interval_s)
        return keys

    def _open(self, keys: DataKeys) -> ArchiveWriter:
        return ArchiveWriter(Path(self._directory), keys)

    def _complete_ms(self, writer: ArchiveWriter) -> int | None:
        """Return the time from which the lag counts until the first progress."""
        return self._wall_ms() if writer.span is None else writer.span.until_wall_ms

    def _step(self, follower: ArchiveFollower) -> Outcome:
        return follower.step()

    def _finish(self, reporter: Reporter) -> None:
        """Wait until all is stored; in a directory, it already is."""

    def _report(self, reporter: Reporter, outcome: Outcome) -> None:
        reporter.report(outcome)
        is_due = time.monotonic() >= self._record_due_s
        if is_due and isinstance(outcome, Followed) and not outcome.lag_entries:
            own_ms = to_log_time(self._wall_ms(), outcome.span.wall_offset_ms)
            self._nodes.report("ARCHIVE", outcome.span.until_ms or own_ms)
            self._record_due_s = time.monotonic() + RECORD_S

    def _read_key_file(self) -> bytes:
        with contextlib.suppress(OSError):
            if os.path.isfile(self._key_file):
                return Path(self._key_file).read_bytes()
        return b""

    def _changed_keys(self) -> DataKeys | None:
        if (text := self._read_key_file()) == self._key_text:
            return None
        self._key_text = text
        try:
            return load_data_keys(self._key_file)
        except ConfigError:
            terminal.echo_warning(f"{self._key_file} is missing or invalid; its keys stay in use")
            return None
