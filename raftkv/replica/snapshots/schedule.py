"""Counts the log applied since the last snapshot, and compares it with the snapshot interval."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from raftkv.config.schema import Limits
from raftkv.kv.store import KvStore
from raftkv.replica.log.disk_reserve import store_bytes
from raftkv.replica.snapshots.interval import (
    SNAPSHOT_BYTES_PER_MS,
    UNKNOWN_REPLAY_MS,
    UncoveredLog,
    interval_bytes,
    interval_ms,
)
from raftkv.storage.snapshots import SnapshotStore
from raftkv.types import Index, SnapshotMeta, SnapshotStats

# How often the interval is adapted to the size of the store and to the free disk space.
MEASURE_MS: Final = 100
# Log bytes to wait for after a failed attempt.
RETRY_BYTES: Final = 1 << 20
# A smaller snapshot says too little about the speed of encoding.
MEASURED_BYTES_MIN: Final = 1 << 22


class SnapshotSchedule:
    """The newest snapshot, and how close the next one is to being due.

    Attributes:
        limits: Decide when a snapshot is due; CONFIG SET replaces them.
        snapshot_index: Index of the newest snapshot; 0 if there is none.
        is_lost: That snapshot is damaged or missing.
        uncovered_bytes: Size of the applied log after that snapshot.
        replay_ms: Time that this log took to apply.
        interval_bytes: Bytes of log after which a snapshot is due.
    """

    def __init__(
        self,
        limits: Limits,
        snapshots: SnapshotStore,
        *,
        log_bytes: int,
        replay_ms: int,
        snapshot_index: Index,
        snapshot_revision: int,
        wall_ms: Callable[[], int],
    ) -> None:
        self.limits = limits
        self._snapshots = snapshots
        self._log_bytes = log_bytes
        self.uncovered_bytes = log_bytes
        self.interval_bytes = limits.snapshot_log_bytes
        self._log_ms = self.replay_ms = replay_ms
        self._interval_ms = limits.snapshot_replay_ms
        self._encoded_bytes_per_ms = SNAPSHOT_BYTES_PER_MS
        self._measure_ms = 0
        self.snapshot_index = snapshot_index
        self.is_lost = False
        self._wall_ms = wall_ms
        self._saved = SnapshotStats(saved_ms=wall_ms())
        self._saved_revision = snapshot_revision

    def covers(self, index: int) -> bool:
        """Whether a snapshot at `index` would add nothing."""
        return index < self.snapshot_index or (index == self.snapshot_index and not self.is_lost)

    def note_applied(self, size: int) -> None:
        """Count bytes of applied entries since the last snapshot."""
        self._log_bytes += size
        self.uncovered_bytes += size

    def note_apply_time(self, duration_ms: int) -> None:
        """Count time spent applying entries, which a restart would spend again."""
        self._log_ms += duration_ms
        self.replay_ms += duration_ms

    @property
    def intervals(self) -> float:
        """The log since the last attempt, in intervals of bytes or of time, whichever is more."""
        return max(self._log_bytes / self.interval_bytes, self._log_ms / self._interval_ms)

    @property
    def replay_intervals(self) -> float:
        """What a restart would replay, in intervals of time; 0 if that is unknown."""
        return self.replay_ms / self._interval_ms if self.replay_ms < UNKNOWN_REPLAY_MS else 0.0

    def note_encoded(self, size_bytes: int, duration_ms: int, encoded_bytes: int) -> None:
        """Record the main thread's time to encode a store of this accounted size."""
        if size_bytes >= MEASURED_BYTES_MIN:
            # Large values are quick to encode, but not to compress, write and read back.
            cost_ms = max(1, duration_ms, encoded_bytes // SNAPSHOT_BYTES_PER_MS)
            self._encoded_bytes_per_ms = max(1, size_bytes // cost_ms)

    def measure(self, store: KvStore, now_ms: int) -> None:
        """Recompute the interval, unless that was just done."""
        if now_ms < self._measure_ms:
            return
        self._measure_ms = now_ms + MEASURE_MS
        log = UncoveredLog(
            size_bytes=self.uncovered_bytes,
            entries=store.applied_index - self.snapshot_index,
            revisions=store.revision - self._saved_revision,
        )
        self._interval_ms = interval_ms(self.limits, store_bytes(store), self._encoded_bytes_per_ms)
        self.interval_bytes = interval_bytes(
            self.limits, store_bytes(store), log, self._snapshots.free_bytes
        )

    def note_started(self) -> None:
        """Begin a new interval, because a snapshot has started."""
        self._log_bytes = self._log_ms = 0

    def note_failed(self) -> None:
        """Make another attempt due after a little more log."""
        self._saved = replace(self._saved, failed=True)
        self._log_bytes = max(0, self.interval_bytes - RETRY_BYTES)

    def note_taken(self, meta: SnapshotMeta, duration_ms: int) -> bool:
        """Record a finished snapshot; return whether it is the newest."""
        self._note_saved(meta, duration_ms)
        if self.covers(meta.index):
            return False
        self.snapshot_index, self.is_lost = meta.index, False
        self.uncovered_bytes, self.replay_ms = self._log_bytes, self._log_ms
        return True

    def note_installed(self, meta: SnapshotMeta) -> None:
        """Restart the counters after a snapshot from the leader was installed."""
        self._note_saved(meta, self._saved.duration_ms)
        self.snapshot_index, self.is_lost = meta.index, False
        self._log_bytes = self.uncovered_bytes = self._log_ms = self.replay_ms = 0

    def _note_saved(self, meta: SnapshotMeta, duration_ms: int) -> None:
        self._saved = SnapshotStats(saved_ms=self._wall_ms(), duration_ms=duration_ms)
        self._saved_revision = meta.revision

    def stats(self, revision: int, *, in_progress: bool) -> SnapshotStats:
        """Return the snapshot status, given the store's current revision."""
        changes = revision - self._saved_revision
        return replace(self._saved, in_progress=in_progress, changes=changes)
