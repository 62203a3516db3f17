"""Frees the disk space that snapshots make obsolete, and reserves space for the next one.

If there is no space for another WAL segment, a snapshot is due immediately, provided that it frees
one. Only the newest snapshot and the log after it are kept then.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raftkv.engine.core import RaftCore
from raftkv.errors import DiskFullError
from raftkv.kv.store import KvStore
from raftkv.replica.log.disk_reserve import ReserveSize
from raftkv.replica.log.disk_space import DiskSpaceGuard
from raftkv.replica.snapshots.schedule import SnapshotSchedule
from raftkv.seams import Worker
from raftkv.storage.snapshots import SnapshotStore, SnapshotWriter
from raftkv.storage.wal import Wal
from raftkv.types import Index

# Limit: log kept for a follower that is catching up, as a multiple of the interval.
PINNED_SHARE = 2
# Time between attempts to free disk space with a snapshot, after one has failed.
SHORT_RETRY_MS = 10_000


class Compactor:
    """Has the worker delete old WAL segments and snapshot files, and resize the disk reserve.

    Attributes:
        is_clearing: The worker is removing an abandoned file or resizing the reserve, so no
            snapshot may start.
        owes_reserve: The last snapshot may have used the reserve, and `settle` has to restore it.
    """

    def __init__(
        self,
        *,
        core: RaftCore,
        wal: Wal,
        snapshots: SnapshotStore,
        background: Worker,
        schedule: SnapshotSchedule,
        space: DiskSpaceGuard,
        pinned: Callable[[], Index | None],
        wake: Callable[[], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._core = core
        self._wal = wal
        self._snapshots = snapshots
        self._background = background
        self._schedule = schedule
        self._space = space
        self._pinned = pinned
        self._wake = wake
        self._fail = fail
        self._reserve_size = ReserveSize(schedule.limits)
        self._free_space_ms = 0
        self._has_one_snapshot = self.owes_reserve = self.is_clearing = False

    def keep_from(self, index: Index, *, for_absent: bool = False) -> Index:
        """Return the first log index to keep when the log is compacted after a snapshot.

        A tail is kept for followers that lag slightly. Up to a limit, so are the entries needed by
        a follower that is receiving an older snapshot or catching up from the log. Otherwise it
        would have to start over with a snapshot, and a slow follower might never finish. If the
        disk has no space for the log, nothing is kept. The engine decides what a witness keeps.

        A snapshot that only shortens the replay passes `for_absent`. The leader then also keeps the
        log of disconnected followers that are less than an interval of bytes behind.
        """
        if self._space.missing_bytes or self._core.is_witness:
            return Index(index + 1)
        log = self._core.log
        # Old encryption keys can be removed only once the segments that need them are gone.
        is_wanted = not self._wal.has_outdated_segments
        first = log.first_within(
            index, self._schedule.limits.snapshot_keep_log_bytes if is_wanted else 0
        )
        needed = [
            at for at in (self._pinned(), self._core.lowest_follower_match()) if at is not None
        ]
        if for_absent and is_wanted and self._core.is_leader:
            oldest = Index(log.first_within(index, self._schedule.interval_bytes) - 1)
            # A new leader does not know how far its crashed predecessor got.
            matches = [peer.match_index or oldest for peer in self._core.peer_statuses()]
            needed += [match for match in matches if match >= oldest]
        if needed:
            bound = PINNED_SHARE * self._schedule.interval_bytes
            pinned = max(min(needed) + 1, log.first_within(index, bound))
            first = Index(min(first, pinned))
        return first

    def cut_wal(self) -> None:
        """Delete the WAL segments that contain only compacted entries."""
        names = self._wal.compact(self._core.log.base_index)
        if names:
            self._background.submit(partial(self._wal.remove_segments, names), self._pruned)

    def frees_log_space(self, store: KvStore, now_ms: int) -> bool:
        """Whether a snapshot is due because it would free WAL segments."""
        droppable = store.applied_index
        if self._core.is_witness:
            droppable = min(droppable, self._core.data_quorum_index)
        if self._wal.has_old_segments and droppable > self._schedule.snapshot_index:
            return now_ms >= self._free_space_ms and not self.owes_reserve
        if not self._has_one_snapshot:
            self._prune()
        return False

    def note_taken(self) -> None:
        """Delete the snapshots that a new one has made obsolete."""
        self._prune()
        self.owes_reserve = self._schedule.limits.disk_reserve_bytes_max > 0

    def note_installed(self) -> None:
        """Delete the snapshots that one from the leader has made obsolete."""
        self._background.submit(self._snapshots.prune, self._pruned)

    def note_failed(self, now_ms: int) -> None:
        """Wait before the next attempt to free space with a snapshot."""
        self._free_space_ms = now_ms + SHORT_RETRY_MS

    def _prune(self) -> None:
        self._has_one_snapshot = self._space.missing_bytes > 0
        keep = 1 if self._has_one_snapshot else 2
        self._background.submit(partial(self._snapshots.prune, keep=keep), self._pruned)

    def _pruned(self, outcome: object) -> None:
        if isinstance(outcome, BaseException):
            self._fail(outcome)

    def clear(self, writer: SnapshotWriter) -> None:
        """Have the worker remove the file of an abandoned snapshot.

        No attempt may start until then: all use the same file name, so it would lose its file.
        """
        self.is_clearing = True
        self._background.submit(writer.abort, self._cleared)

    def _cleared(self, outcome: object) -> None:
        """Allow the next snapshot, now that the cleanup of an abandoned one has ended.

        If a full disk made the cleanup fail, the next snapshot removes the leftover file.
        """
        self.is_clearing = False
        if isinstance(outcome, BaseException) and not isinstance(outcome, DiskFullError):
            self._fail(outcome)
        else:
            self._wake()

    def keep_reserve(self, store: KvStore, now_ms: int) -> None:
        """Have the worker resize the disk reserve, which a snapshot uses when the disk is full."""
        if not self._schedule.limits.disk_reserve_bytes_max or self._space.missing_bytes:
            return
        if self._reserve_size.due(now_ms):
            wanted = self._reserve_size.wanted_bytes(store, now_ms)
            self.is_clearing = True
            adjust = self._snapshots.reserve.adjust
            job = partial(adjust, wanted, self._reserve_size.left_bytes)
            self._background.submit(job, partial(self._reserve_kept, now_ms))

    def _reserve_kept(self, now_ms: int, outcome: bool | BaseException) -> None:
        if outcome is True:
            self._reserve_size.go_on(now_ms)
        self._cleared(outcome)

    def settle(self) -> None:
        """Restore the disk reserve once the segments that the last snapshot covers are deleted."""
        self.cut_wal()
        if self._wal.is_cut(self._core.log.base_index):
            self.owes_reserve = False
            self._background.submit(self._restore_reserve, self._pruned)

    def _restore_reserve(self) -> None:
        self._snapshots.reserve.restore(self._wal.segment_bytes if self._wal.needs_segment() else 0)
