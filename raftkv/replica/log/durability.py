"""Writes the WAL once per turn, and covers all pending writes with one fsync.

One sync job runs at a time. The next job covers everything written in the meantime, so batches grow
with the disk's latency. With `sync = "interval"` or `"never"`, a write counts as durable once it is
written, which survives a process crash but not a power failure.

A failed write or fsync is never retried: `fail` stops the node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from statistics import median_low
from typing import Final

from raftkv.config.schema import DurabilityConfig
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import Ready
from raftkv.seams import Clock, Worker
from raftkv.storage.wal import Wal
from raftkv.storage.wal_segments import SyncJob
from raftkv.types import WriteSequence

# Time without writes and syncs after which a sync mark is written.
QUIET_MS: Final = 200

_SAMPLES: Final = 5


class SyncTimes:
    """The durations of the latest syncs, and of the one that is running.

    A sync ends on the thread that runs it, so a busy event loop does not look like a slow disk.
    That thread only sets `_ended_ms`.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._latest: deque[int] = deque(maxlen=_SAMPLES)
        self._begun_ms = 0
        self._ended_ms: int | None = 0

    def begin(self) -> None:
        """Record that a sync is submitted."""
        self._begun_ms, self._ended_ms = self._clock.now_ms(), None

    def run(self, sync: Callable[[], object]) -> None:
        """Run the submitted sync, on any thread."""
        sync()
        self._ended_ms = self._clock.now_ms()

    def finish(self) -> int:
        """Count the sync that has run, and return when it ended."""
        self._ended_ms = ended_ms = self._ended_ms or self._begun_ms
        self._latest.append(ended_ms - self._begun_ms)
        return ended_ms

    def running_ms(self, now_ms: int) -> int:
        """Return how long the running sync has taken so far, or 0."""
        return now_ms - self._begun_ms if self._ended_ms is None else 0

    @property
    def latest_ms(self) -> int:
        """The duration of the last completed sync, or 0."""
        return self._latest[-1] if self._latest else 0

    @property
    def typical_ms(self) -> int:
        """The median of the latest syncs, or 0."""
        return median_low(self._latest) if self._latest else 0


class Durability:
    """Writes the WAL and reports what is durable.

    Attributes:
        draining: The node is stopping, so sync immediately in every mode.
        is_held: Files are damaged, so nothing is reported as durable.
    """

    def __init__(
        self,
        *,
        settings: DurabilityConfig,
        core: RaftCore,
        wal: Wal,
        syncer: Worker,
        clock: Clock,
        report: Callable[[WriteSequence], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._always = settings.sync == "always"
        self._never = settings.sync == "never"
        self._interval_ms = settings.sync_interval_ms
        self._core = core
        self._wal = wal
        self._syncer = syncer
        self._clock = clock
        self._report = report
        self._fail = fail
        self._failed = False
        self._sync_due_ms = 0
        self._active_ms = 0
        self.times = SyncTimes(clock)
        self._mark_due = False
        self.draining = self.is_held = False

    @property
    def is_idle(self) -> bool:
        """Whether everything written is synced."""
        return self._wal.synced_sequence == self._wal.last_sequence

    @property
    def awaited_ms(self) -> int:
        """How long the last sync took, if writes wait for syncs; otherwise 0."""
        return self.times.latest_ms if self._always else 0

    def append(self, ready: Ready, *, reserve: bool) -> None:
        """Write the records of one Raft step to the WAL."""
        self._wal.append(ready.sequence, ready.records, ready.commit_hint, reserve=reserve)
        self._mark_due = True
        self._active_ms = self._clock.now_ms()
        if not self._always and not self.is_held:
            self._report(ready.sequence)

    def hold(self) -> None:
        """Go on writing and syncing, but report nothing until `release`."""
        self.is_held = True

    def release(self) -> None:
        """Report what has become durable since `hold`."""
        self.is_held = False
        self._report(self._wal.synced_sequence if self._always else self._wal.last_sequence)

    def rewrite(self) -> None:
        """Write the log from memory to a new segment; see `Wal.rewrite`."""
        log = self._core.log
        self._wal.rewrite(WriteSequence(log.last_sequence + 1), log.as_records())
        # Only now: the engine would wait for the sync of a write that found the disk full.
        log.allocate_sequence()
        self._mark_due = True

    def start_sync(self) -> None:
        """Submit a sync of all unsynced writes, unless one is already running."""
        if not (self._always or self.draining or self.is_held or self._interval_over()):
            return
        if self._wal.last_sequence != self._wal.synced_sequence and (job := self._wal.sync_job()):
            self.times.begin()
            self._syncer.submit(partial(self.times.run, job.run), partial(self._synced, job))

    def _interval_over(self) -> bool:
        if self._never:
            # Finished segments must be synced, and compaction waits for that.
            return self._wal.has_unsynced_segment
        now_ms = self._clock.now_ms()
        if now_ms < self._sync_due_ms:
            return False
        self._sync_due_ms = now_ms + self._interval_ms
        return True

    def _synced(self, job: SyncJob, outcome: object) -> None:
        """Handle the result of a sync job."""
        if self._failed:
            return
        if isinstance(outcome, BaseException):
            self._failed = True
            self._fail(outcome)
            return
        self._wal.finished(job)
        ended_ms = self.times.finish()
        if self._always:
            # Or a mark would follow each slow sync, and the next write would wait for both.
            self._active_ms = ended_ms
        if self._always and not self.is_held:
            self._report(job.sequence)
        self.start_sync()

    def mark_if_quiet(self, now_ms: int) -> None:
        """Write a sync mark when the WAL is idle, so recovery can tell damage from a torn write.

        The sync at the end of the turn covers the mark. If a sync failed here, the
        rest of the turn would still send its messages.
        """
        if self._mark_due and now_ms - self._active_ms >= QUIET_MS and self.is_idle:
            self._write_mark()

    def probe_if_quiet(self, now_ms: int, quiet_ms: int) -> None:
        """Write another sync mark if the WAL has been idle, so that a sync is measured."""
        if now_ms - self._active_ms >= quiet_ms and self.is_idle and not self.is_held:
            self._active_ms = now_ms
            self._write_mark(again=True)

    def mark(self) -> None:
        """Write a sync mark if everything is durable, and start to sync it."""
        if self._write_mark():
            self.start_sync()

    def _write_mark(self, *, again: bool = False) -> bool:
        self._mark_due = False
        if not self._wal.may_mark(again=again):
            # The engine would wait for the sync of a write that never happened.
            return False
        return self._wal.mark(self._core.allocate_sequence(), again=again)
