"""Every node's estimate of the current log time, which continues while there is no leader.

Log time must advance with real time, whichever node leads next and whatever its wall clock shows.
Otherwise a ten-minute lock could end early, or never. So every node extrapolates the leaders'
stamps with its monotonic boot clock, and sends the estimate with its votes. A saved anchor carries
the estimate across a process restart. After a reboot, the elapsed time can only be taken from the
node's own wall clock. So a jump of that clock is saved at once, or it would count as downtime.

Otherwise the wall clock is only compared with the cluster's time, which is the estimate plus the
replicated offset, so that the node can log that it is wrong.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv.errors import DiskFullError, StorageError
from raftkv.kv.store import KvStore
from raftkv.seams import Clock, Disk, Observer, Worker
from raftkv.storage.clock_anchor import ClockAnchor, load_anchor, save_anchor
from raftkv.types import CLOCK_ERROR_MS_MAX

# Stamps arrive after a varying delay, so the estimate follows the fastest ones. It may fall back by
# this fraction of the elapsed time, because leaders slew log time (`replica.clock.batch_clock`) and
# boot clocks drift.
DECAY: Final = 0.01
# How often the anchor is saved. A crash loses only the slewing since the last save.
SAVE_INTERVAL_MS: Final = 30_000
WATCH_INTERVAL_MS: Final = 1000
# Older steps of the offset are not logged, so a node that catches up does not report them as news.
_STEP_AGE_MS_MAX: Final = 60_000


class TimeKeeper:
    """Estimates the current log time, the replicated clock that decides key expiry."""

    def __init__(
        self,
        *,
        disk: Disk,
        background: Worker,
        clock: Clock,
        observer: Observer,
        store: KvStore,
        fail: Callable[[BaseException], None],
    ) -> None:
        """Resume from the clock readings (the anchor) that the previous process saved.

        Args:
            disk: The data directory.
            background: Saves the anchor.
            clock: This node's clock.
            observer: Notified when the wall clock becomes wrong or right again, and of each step.
            store: The recovered store.
            fail: Stops the node.
        """
        self._disk = disk
        self._background = background
        self._clock = clock
        self._observer = observer
        self._fail = fail
        self._at_ms = clock.now_ms()
        self._boot = clock.boot()
        anchor = load_anchor(disk)
        self._log_time_ms = float(_since(anchor, clock, store.log_time_ms))
        # The estimate is based on a wall clock or is missing, so the first timestamp replaces it.
        self._is_guess = anchor is None or not anchor.boot or anchor.boot != self._boot
        self._stamp_ms = store.log_time_ms
        self._offset_ms = store.wall_offset_ms
        # The wall clock minus log time in the saved anchor; None if there is no anchor.
        self._saved_lead_ms = None if anchor is None else anchor.wall_ms - anchor.log_time_ms
        # Entries up to this index were stamped long before they are applied, so their stamps are
        # ignored.
        self._old_index = 0
        self._due_ms = self._save_due_ms = self._at_ms
        self._is_saving = self._is_wrong = False

    def log_time_ms(self, now_ms: int) -> int:
        """Return the estimated log time, or 0 if no leader has ever written a timestamp."""
        if not self._log_time_ms:
            return 0
        return int(self._log_time_ms) + (now_ms - self._at_ms if now_ms > self._at_ms else 0)

    def present_ms(self) -> int:
        """Read the clock, and return the estimated log time."""
        return self.log_time_ms(self._clock.now_ms())

    def error_ms(self, now_ms: int) -> int:
        """Return how far this node's wall clock is ahead of the cluster's time."""
        log_time_ms = self.log_time_ms(now_ms)
        return self._clock.wall_ms() - log_time_ms - self._offset_ms if log_time_ms else 0

    def note_old(self, last_index: int) -> None:
        """Ignore the timestamps of entries up to `last_index`, as they are too old to be useful."""
        self._old_index = max(self._old_index, last_index)

    def note(self, index: int, stamp_ms: int, now_ms: int) -> None:
        """Update the estimate from the timestamp of the batch just applied at `index`."""
        if index <= self._old_index or stamp_ms == self._stamp_ms:
            return
        self._stamp_ms = stamp_ms
        passed_ms = max(0, now_ms - self._at_ms)
        least_ms = self._log_time_ms + passed_ms * (1 - DECAY)
        self._log_time_ms = float(stamp_ms) if self._is_guess else max(float(stamp_ms), least_ms)
        self._is_guess = False
        self._at_ms = max(now_ms, self._at_ms)

    def note_delayed(self, last_index: int, stamp_ms: int, now_ms: int) -> None:
        """Like `note` after a long command, which has delayed all entries up to `last_index`."""
        self.note_old(last_index)
        if self._log_time_ms:
            self._log_time_ms = float(max(stamp_ms, self.log_time_ms(now_ms)))
            self._at_ms = max(now_ms, self._at_ms)

    def turn(self, now_ms: int, store: KvStore) -> None:
        """Note a step. About once per second, check the wall clock and save the readings if due."""
        if store.wall_offset_ms != self._offset_ms:
            by_ms, self._offset_ms = store.wall_offset_ms - self._offset_ms, store.wall_offset_ms
            if abs(self.log_time_ms(now_ms) - store.wall_stepped_ms) <= _STEP_AGE_MS_MAX:
                self._observer.event("clock_stepped", by_ms=by_ms, offset_ms=self._offset_ms)
        if now_ms < self._due_ms:
            return
        self._due_ms = now_ms + WATCH_INTERVAL_MS
        # A long command may have run since the turn began.
        now_ms = max(now_ms, self._clock.now_ms())
        error_ms = self.error_ms(now_ms)
        if (abs(error_ms) > CLOCK_ERROR_MS_MAX) is not self._is_wrong:
            self._is_wrong = not self._is_wrong
            name = "clock_error" if self._is_wrong else "clock_corrected"
            self._observer.event(name, error_ms=error_ms)
        if self._log_time_ms and not self._is_saving:
            self._save_if_due(now_ms)

    def _save_if_due(self, now_ms: int) -> None:
        anchor = self._anchor()
        has_jumped = self._has_jumped(anchor)
        if has_jumped or now_ms >= self._save_due_ms:
            self._save_due_ms = now_ms + SAVE_INTERVAL_MS
            self._saved_lead_ms = anchor.wall_ms - anchor.log_time_ms
            self._is_saving = True
            save = partial(save_anchor, self._disk, anchor, syncs=has_jumped)
            self._background.submit(save, self._saved)

    def _has_jumped(self, anchor: ClockAnchor) -> bool:
        """Whether the saved anchor would give another log time after a reboot than this one."""
        saved_ms, lead_ms = self._saved_lead_ms, anchor.wall_ms - anchor.log_time_ms
        return saved_ms is not None and abs(lead_ms - saved_ms) > CLOCK_ERROR_MS_MAX

    def close(self) -> None:
        """Save the clock readings to disk at an orderly shutdown. Blocks."""
        if self._log_time_ms and not self._is_saving:
            with contextlib.suppress(StorageError):
                save_anchor(self._disk, self._anchor())

    def _anchor(self) -> ClockAnchor:
        now_ms = self._clock.now_ms()
        # Without a boot id, a guess is still a guess after a restart.
        boot = "" if self._is_guess else self._boot
        return ClockAnchor(self.log_time_ms(now_ms), now_ms, max(0, self._clock.wall_ms()), boot)

    def _saved(self, outcome: object) -> None:
        self._is_saving = False
        if isinstance(outcome, BaseException) and not isinstance(outcome, DiskFullError):
            self._fail(outcome)


def _since(anchor: ClockAnchor | None, clock: Clock, log_time_ms: int) -> int:
    """Estimate the current log time from saved clock readings; return 0 if there are none.

    The estimate is never below `log_time_ms`.
    """
    if anchor is None:
        return 0
    if anchor.boot and anchor.boot == clock.boot():
        passed_ms = clock.now_ms() - anchor.boot_ms
    else:
        passed_ms = clock.wall_ms() - anchor.wall_ms
    return max(log_time_ms, anchor.log_time_ms + max(0, passed_ms))
