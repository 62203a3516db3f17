"""Looks for missing files each second, and rereads all files at a throttled pace.

All reads run on a worker of their own, one at a time, so that a slow sector delays no write.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv.errors import DamagedDataError, DirectoryInUseError, DirectoryLostError, FileLostError
from raftkv.replica.context import ReplicaContext
from raftkv.replica.snapshots.schedule import SnapshotSchedule
from raftkv.seams import Device, Worker
from raftkv.storage import damaged_files
from raftkv.storage.damage import FILE_DAMAGE
from raftkv.storage.file_checks import Check, check_segment, check_zeros, quick_check
from raftkv.storage.snapshots import SnapshotStore
from raftkv.storage.wal_format import NEXT_NAME, segment_name
from raftkv.storage.wal_segments import ExpectedFile, PreparedSegment, Segment

QUICK_CHECK_MS: Final = 1000
HANGING_MS: Final = 10_000
# A pass runs this many times as fast if there is a reason to expect damage.
HURRY_FACTOR: Final = 16
# Steps start in turns that happen anyway, and may make up for this much of a wait.
_CREDIT_MS: Final = 200

_Findings = list[DamagedDataError | FileLostError]


class Scrubber:
    """Finds damage, and reports it to `ReplicaContext.repair_or_fail`.

    Attributes:
        checked_ms: Wall clock time at which the last complete pass began; recovery is the first.
        passes: Number of complete passes, not counting recovery.
        read_bytes: Bytes that passes have read.
        quick_checks: Number of finished quick checks.
        set_aside: Number of files in `damaged/`, as of the last quick check.
    """

    def __init__(
        self,
        context: ReplicaContext,
        *,
        snapshots: SnapshotStore,
        schedule: SnapshotSchedule,
        disk_id: str,
        worker: Worker,
        device: Device | None,
    ) -> None:
        self._context = context
        self._settings = context.config.storage
        self._snapshots = snapshots
        self._schedule = schedule
        self._disk_id = disk_id
        self._worker = worker
        self._device = device
        self._is_working = self._is_hurried = self._wants_pass = self._has_same_prepared = False
        # Counts the calls of `cancel`; the result of an earlier job is void.
        self._generation = 0
        self._checks: deque[Check] = deque()
        self._snapshot_names: list[str] = []
        self._quick_ms = now_ms = context.clock.now_ms()
        self._step_ms: float = now_ms + self._interval_ms
        self._begun_ms = self.checked_ms = context.clock.wall_ms()
        self.passes = self.read_bytes = self.quick_checks = 0
        self.set_aside = len(context.disk.names(damaged_files.DIRECTORY))
        self._turn_ms = self._waited_ms = 0
        self._error = ""

    @property
    def error(self) -> str:
        """Why the files cannot be checked; otherwise empty."""
        return "the disk does not answer" if self._waited_ms > HANGING_MS else self._error

    @property
    def _interval_ms(self) -> int:
        return 1000 * self._settings.scrub_interval_seconds

    def hurry(self) -> None:
        """Check everything soon, and faster than usual."""
        self._is_hurried = self._wants_pass = True
        self._quick_ms = 0

    def cancel(self) -> None:
        """Drop the pass and the job in progress; a quick check is the next job."""
        self._generation += 1
        # The files are closed when the worker, too, has let go of them.
        self._checks.clear()
        self._quick_ms = 0

    def turn(self, now_ms: int) -> None:
        """Start the job that is due, if none is running."""
        if self._is_working:
            # Counted in steps, so that a stall of this node's own loop counts little.
            self._waited_ms += min(now_ms - self._turn_ms, QUICK_CHECK_MS)
            self._turn_ms = now_ms
            return
        self._turn_ms = now_ms
        if now_ms >= self._quick_ms:
            self._quick_ms = now_ms + QUICK_CHECK_MS
            self._submit(self.quick_job(), self._quick_check_done)
        elif self._checks and now_ms >= self._step_ms:
            self._submit(partial(next, self._checks[0], None), self._step_done)

    def _submit(self, job: Callable[[], object], done: Callable[[object], None]) -> None:
        self._is_working = True
        wal = self._context.wal
        self._worker.submit(job, partial(self._finished, self._generation, wal.prepared, done))

    def _finished(
        self,
        generation: int,
        prepared: PreparedSegment | None,
        done: Callable[[object], None],
        outcome: object,
    ) -> None:
        self._is_working, self._waited_ms = False, 0
        if generation != self._generation or self._context.stopped is not None:
            return
        self._has_same_prepared = prepared is self._context.wal.prepared
        done(outcome)
        if generation == self._generation and self._context.stopped is None:
            self.turn(self._context.clock.now_ms())

    def _report(self, error: DamagedDataError | FileLostError) -> None:
        # The name of the prepared segment passes to another file at each rotation.
        if self._has_same_prepared or error.file != self._context.disk.path(NEXT_NAME):
            self._context.repair_or_fail(error)

    def note_failure(self, error: BaseException) -> None:
        """Stop if the directory is gone. Other errors, such as too many open files, may pass."""
        if isinstance(error, DirectoryLostError | DirectoryInUseError):
            self._context.fail(error)
            return
        if not self._error:
            self._context.observer.event("file_check_failed", reason=repr(error))
        self._error = str(error) or repr(error)
        self._checks.clear()
        self._wants_pass = True

    # ------------------------------------------------------------- quick check

    def quick_job(self) -> Callable[[], _Findings]:
        """Return a blocking job that looks for missing files among those that exist now."""
        return partial(
            self._look, self._context.wal.expected_files(), self._schedule.snapshot_index
        )

    def _look(self, segments: list[ExpectedFile], snapshot_index: int) -> _Findings:
        disk = self._context.disk
        if self._device is not None:
            self._device.keep_directory()
        self.set_aside = len(disk.names(damaged_files.DIRECTORY))
        self._snapshot_names = self._snapshots.names()
        return quick_check(
            disk,
            self._snapshots,
            segments=segments,
            snapshot_index=snapshot_index,
            disk_id=self._disk_id,
        )

    def _quick_check_done(self, outcome: object) -> None:
        self.quick_checks += 1
        if isinstance(outcome, BaseException):
            self.note_failure(outcome)
            return
        assert isinstance(outcome, list)
        now_ms = self._context.clock.now_ms()
        if not self._checks and (self._wants_pass or now_ms >= self._step_ms):
            self._begin_pass(now_ms)
        for error in outcome:
            self._report(error)

    # -------------------------------------------------------------------- pass

    def _begin_pass(self, now_ms: int) -> None:
        self._wants_pass = False
        self._step_ms, self._begun_ms = now_ms, self._context.clock.wall_ms()
        self._checks.extend(map(self._check_snapshot, reversed(self._snapshot_names)))
        self._checks.extend(map(self._check_segment, self._context.wal.segment_copies()))
        if (prepared := self._context.wal.prepared) is not None:
            self._checks.append(self._check_prepared(prepared))

    def _check_snapshot(self, name: str) -> Check:
        self._drop_cache(name, 0)
        yield from self._snapshots.check(name)

    def _check_segment(self, segment: Segment) -> Check:
        # A write into a page that is not cached would have to read it first.
        self._drop_cache(segment_name(segment.number), 0 if segment.marked else segment.end)
        yield from check_segment(self._context.disk, segment)

    def _check_prepared(self, prepared: PreparedSegment) -> Check:
        steps = check_zeros(self._context.disk, prepared.name, 0, prepared.size)
        while self._context.wal.prepared is prepared and (size := next(steps, 0)):
            yield size

    def _drop_cache(self, name: str, size: int) -> None:
        if self._device is not None:
            self._device.drop_cache(name, size)

    def _step_done(self, outcome: object) -> None:
        now_ms = self._context.clock.now_ms()
        if isinstance(outcome, int):
            pace = self._settings.scrub_bytes_per_second * (HURRY_FACTOR if self._is_hurried else 1)
            self._step_ms = max(self._step_ms, now_ms - _CREDIT_MS) + 1000 * outcome / pace
            self.read_bytes += outcome
            return
        if isinstance(outcome, FILE_DAMAGE):
            self._report(outcome)
        elif isinstance(outcome, BaseException) and not isinstance(outcome, FileNotFoundError):
            self.note_failure(outcome)
        if not self._checks:
            return
        self._checks.popleft()
        if not self._checks:
            self.passes += 1
            self.checked_ms, self._error = self._begun_ms, ""
            self._is_hurried = self._wants_pass
            self._step_ms = now_ms + self._interval_ms
