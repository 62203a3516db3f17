"""Replaces the damaged or missing files of a running node with what it has in memory.

The identity is written again. A snapshot is replaced by a new one. For the WAL, a snapshot must
first cover all entries that are not in memory. The others are then written to a new segment, whose
header holds the term and the vote, and all older segments are dropped.

Invariants: from the report until the repair is durable, no write counts as synced, so the node
neither votes nor acknowledges; no entry leaves memory meanwhile; after a crash at any point, the
directory has all that the node has promised, or is refused as damaged.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftkv.engine.ready import CompactLog
from raftkv.errors import DamagedDataError, DiskFullError, FileLostError
from raftkv.replica.context import ReplicaContext
from raftkv.replica.files.scrubber import Scrubber
from raftkv.replica.log.durable_log import DurableLog
from raftkv.replica.snapshots.lifecycle import SnapshotLifecycle
from raftkv.seams import DISK_FULL, STATES_DIFFER, Failure
from raftkv.storage import damaged_files
from raftkv.storage.damage import StrayBytesError, damaged
from raftkv.storage.file_checks import MISSING
from raftkv.storage.identity import IDENTITY_NAME, save_identity
from raftkv.storage.snapshots import index_of
from raftkv.storage.wal_format import DIRECTORY as WAL
from raftkv.storage.wal_format import NEXT_NAME
from raftkv.types import FileStats, Index

# Time between attempts while the disk is full.
RETRY_MS: Final = 1000
# Limit: applied entries that are written again. If there are more, a snapshot covers them.
REWRITE_BYTES_MAX: Final = 8 << 20
# Limit: how long a witness waits for the data voters to hold the entries that it has lost.
WITNESS_PATIENCE_MS: Final = 10_000


class FileRepair:
    """Receives all reports of damage, and runs the repair and the scrubber.

    It is also the `Completion` of the snapshots that it requests.
    """

    def __init__(
        self,
        context: ReplicaContext,
        log: DurableLog,
        snapshots: SnapshotLifecycle,
        scrubber: Scrubber,
        report_unfit: Callable[[str], None],
    ) -> None:
        self._context = context
        self._log = log
        self._snapshots = snapshots
        self.scrubber = scrubber
        self._report_unfit = report_unfit
        # By name: the damage that would keep this node from starting.
        self._damage: dict[str, DamagedDataError] = {}
        self._begun_ms = self._retry_ms = self._repairs = self._repaired_ms = 0
        self._needs_identity = self._needs_space = self._is_verifying = False
        context.on_damage = self._found
        context.on_suspicion = scrubber.hurry

    @property
    def is_active(self) -> bool:
        """Whether the node could not start from its files now."""
        return bool(self._damage)

    def stats(self) -> FileStats:
        scrubber = self.scrubber
        return FileStats(
            checked_ms=scrubber.checked_ms,
            passes=scrubber.passes,
            read_bytes=scrubber.read_bytes,
            repairs=self._repairs,
            repaired_ms=self._repaired_ms,
            repairing=next(iter(self._damage), ""),
            needs_space=self._needs_space,
            set_aside=scrubber.set_aside,
            check_error=scrubber.error,
        )

    # ------------------------------------------------------------------ reports

    def _found(self, error: DamagedDataError | FileLostError) -> None:
        """Start the repair of a file, unless the node has replaced or dropped it by now."""
        context, schedule = self._context, self._snapshots.schedule
        name = error.file.removeprefix(context.disk.path("")).lstrip("/")
        if name == IDENTITY_NAME:
            self._needs_identity = True
            self._hold(name, error)
        elif name == NEXT_NAME:
            if context.wal.discard_prepared():
                self._note_spare(name, error)
        elif name.startswith(f"{WAL}/"):
            stray = error.position if isinstance(error, StrayBytesError) else None
            if context.wal.note_damaged(name, stray_position=stray):
                self._hold(name, error)
        elif index := index_of(name):
            if 0 < schedule.snapshot_index <= index:
                if schedule.is_lost:
                    return
                schedule.is_lost = True
                self._hold(name, error)
            elif error.detail != MISSING:
                self._note_spare(name, error)
            job = partial(damaged_files.set_aside, context.disk, name)
            context.background.submit(job, self._moved)
        else:
            # A snapshot that was being written or received; its owner starts again.
            self._note_spare(name, error)

    def _note_spare(self, name: str, error: DamagedDataError | FileLostError) -> None:
        """Record damage to a file that no start needs."""
        self._note_damaged(name, error)
        self._note_repaired(name, 0)

    def _note_damaged(self, name: str, error: DamagedDataError | FileLostError) -> None:
        self._context.observer.event(
            "file_damaged", file=name, position=error.position, reason=error.detail
        )
        # Damage rarely comes alone.
        self.scrubber.hurry()

    def _note_repaired(self, name: str, duration_ms: int) -> None:
        self._repairs += 1
        self._repaired_ms = self._context.clock.wall_ms()
        self._context.observer.event("file_repaired", file=name, duration_ms=duration_ms)

    def _moved(self, outcome: object) -> None:
        if isinstance(outcome, BaseException):
            self._context.fail(outcome)

    def _hold(self, name: str, error: DamagedDataError | FileLostError) -> None:
        context = self._context
        if name in self._damage:
            return
        if not self._damage:
            self._begun_ms = context.clock.now_ms()
            self._log.durability.hold()
            if not context.core.is_witness:
                context.core.log.evict(context.store.applied_index, REWRITE_BYTES_MAX)
            context.core.log.is_pinned = True
            self.scrubber.cancel()
            self._report_unfit(f"{name} is damaged or missing")
        self._damage[name] = damaged(context.disk, name, error.position, error.detail)
        self._note_damaged(name, error)
        context.wake()

    # ------------------------------------------------------------------- repair

    def turn(self, now_ms: int) -> None:
        """Continue the repair or the checks. Call it after the records of a step are written.

        Raises:
            StorageError: The repair is impossible, and the node must stop.
        """
        if not self._damage:
            self._log.reader.retry()
            self.scrubber.turn(now_ms)
        elif now_ms >= self._retry_ms and not self._is_verifying:
            try:
                self._continue(now_ms)
            except DiskFullError:
                self._wait_for_space()

    def _continue(self, now_ms: int) -> None:
        context, snapshots = self._context, self._snapshots
        log, wal, schedule = context.core.log, context.wal, snapshots.schedule
        if self._needs_identity:
            damaged_files.set_aside(context.disk, IDENTITY_NAME)
            save_identity(context.disk, self._log.admission.identity)
            self._needs_identity = False
        if schedule.is_lost or (wal.needs_rewrite and schedule.snapshot_index < log.evicted_index):
            if not snapshots.snapshotter.is_urgent:
                snapshots.snapshotter.is_urgent = True
                snapshots.take(self)
        elif wal.needs_rewrite and log.base_index < log.evicted_index:
            self._drop_evicted(now_ms)
        elif wal.needs_rewrite:
            self._log.durability.rewrite()
        elif wal.is_damaged:
            snapshots.compactor.cut_wal()
        else:
            # The same worker deletes and moves the old files, so it has finished that by then.
            self._is_verifying = True
            context.background.submit(self.scrubber.quick_job(), self._verified)

    def _drop_evicted(self, now_ms: int) -> None:
        """Have the engine drop the entries that are only on disk. A witness may have to refuse."""
        core = self._context.core
        is_refused = core.is_witness and core.data_quorum_index < core.log.evicted_index
        if is_refused and now_ms - self._begun_ms > WITNESS_PATIENCE_MS:
            raise self.failure("this witness holds entries that too few data voters have")
        self._log.inbox.add(CompactLog(Index(core.log.evicted_index + 1)))
        self._context.wake()

    def _wait_for_space(self) -> None:
        """Try again later. Stopping would give up the intact copy in memory."""
        self._needs_space = True
        self._retry_ms = self._context.clock.now_ms() + RETRY_MS

    def resolve(self, _results: Sequence[object]) -> None:
        self._snapshots.snapshotter.is_urgent = self._needs_space = False

    def fail(self, failure: Failure) -> None:
        self._snapshots.snapshotter.is_urgent = False
        if failure is DISK_FULL:
            self._wait_for_space()
        elif failure is STATES_DIFFER and self._damage:
            self._context.fail(self.failure(failure.reason))

    def failure(self, reason: str) -> DamagedDataError:
        """Return the error that stops a node whose repair cannot finish."""
        error = next(iter(self._damage.values()))
        detail = f"{error.detail}, and was not repaired: {reason}"
        return DamagedDataError(error.file, error.position, detail, error.advice)

    def _verified(self, outcome: list[DamagedDataError | FileLostError] | BaseException) -> None:
        context = self._context
        self._is_verifying = False
        if context.stopped is not None:
            return
        if isinstance(outcome, BaseException):
            self._retry_ms = context.clock.now_ms() + RETRY_MS
            self.scrubber.note_failure(outcome)
            return
        for error in outcome:
            if error.file != context.disk.path(NEXT_NAME):
                self._found(error)
        if self._needs_identity or context.wal.is_damaged or self._snapshots.schedule.is_lost:
            return
        repaired, self._damage = self._damage, {}
        for name in repaired:
            self._note_repaired(name, context.clock.now_ms() - self._begun_ms)
        context.core.log.is_pinned = self._needs_space = False
        self._report_unfit("")
        self._log.durability.release()
        context.wake()
