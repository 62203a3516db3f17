"""What a node takes for the present log time, also when nobody leads.

Log time must go on by the time that passes, whoever leads next and whatever that node's
wall clock shows: a lock of ten minutes would end early, or never. So every node follows the
stamps of the leaders with its boot clock, which only counts, and says with its vote what log
time it has come to. That survives a restart of the process. After one of the machine, what
its own wall clock gained is all that there is.

The wall clock is compared with it, and nothing else: a node whose clock is off says so.

Owner: replica.replica. Tests: tests/unit/replica/clock/test_time_keeper.py, tests/sim.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial

from raftkv.errors import DiskFullError, StorageError
from raftkv.kv.store import KvStore
from raftkv.seams import Clock, Disk, Observer, Worker
from raftkv.storage.clock_anchor import Anchor, load_anchor, save_anchor
from raftkv.types import CLOCK_ERROR_MS_MAX

# A stamp is older when it arrives than when it was made, by more or less. The present is
# what the quickest ones show; this share of the time that passes, it may be less, because
# leaders correct log time (replica.log_time) and boot clocks are not quite alike.
DECAY = 0.01
# How often the anchor is saved. Between two, only what leaders correct is forgotten.
SAVE_INTERVAL_MS = 30_000
WATCH_INTERVAL_MS = 1000


class TimeKeeper:
    """The present log time, as far as this node knows."""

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
        """Go on from what the last process saved.

        Args:
            disk: The data directory.
            background: Saves the anchor.
            clock: Of this node.
            observer: Hears when the wall clock is wrong, and when it is right again.
            store: As recovered.
            fail: Told what must stop the node.
        """
        self._disk = disk
        self._background = background
        self._clock = clock
        self._observer = observer
        self._fail = fail
        self._at_ms = clock.now_ms()
        anchor = load_anchor(disk)
        self._log_time_ms = float(_since(anchor, clock, store.log_time_ms))
        # Built on a wall clock, or on nothing: the first stamp of a leader knows better.
        self._is_guess = anchor is None or not anchor.boot or anchor.boot != clock.boot()
        self._stamp_ms = store.log_time_ms
        # Stamps up to here were made long before they arrive, and tell nothing of now.
        self._old_index = 0
        self._due_ms = self._save_due_ms = self._at_ms
        self._is_saving = self._is_wrong = False

    def log_time_ms(self, now_ms: int) -> int:
        """Return the present log time; 0 where no leader has ever stamped one."""
        if not self._log_time_ms:
            return 0
        return int(self._log_time_ms) + max(0, now_ms - self._at_ms)

    def error_ms(self, now_ms: int) -> int:
        """Return how far this node's wall clock is ahead of log time, or behind it."""
        log_time_ms = self.log_time_ms(now_ms)
        return self._clock.wall_ms() - log_time_ms if log_time_ms else 0

    def note_old(self, last_index: int) -> None:
        """Some log, of this node or of one that is now linked, reaches so far already."""
        self._old_index = max(self._old_index, last_index)

    def note(self, index: int, stamp_ms: int, now_ms: int) -> None:
        """Take the stamp of the batch at an index, which has just been applied."""
        if index <= self._old_index or stamp_ms == self._stamp_ms:
            return
        self._stamp_ms = stamp_ms
        passed_ms = max(0, now_ms - self._at_ms)
        least_ms = self._log_time_ms + passed_ms * (1 - DECAY)
        self._log_time_ms = float(stamp_ms) if self._is_guess else max(float(stamp_ms), least_ms)
        self._is_guess = False
        self._at_ms = max(now_ms, self._at_ms)

    def turn(self, now_ms: int) -> None:
        """Look about once a second whether the wall clock is wrong, and save the anchor."""
        if now_ms < self._due_ms:
            return
        self._due_ms = now_ms + WATCH_INTERVAL_MS
        error_ms = self.error_ms(now_ms)
        if (abs(error_ms) > CLOCK_ERROR_MS_MAX) is not self._is_wrong:
            self._is_wrong = not self._is_wrong
            name = "clock_error" if self._is_wrong else "clock_corrected"
            self._observer.event(name, error_ms=error_ms)
        if self._log_time_ms and now_ms >= self._save_due_ms and not self._is_saving:
            self._save_due_ms = now_ms + SAVE_INTERVAL_MS
            self._is_saving = True
            self._background.submit(partial(save_anchor, self._disk, self._anchor()), self._saved)

    def close(self) -> None:
        """Save the anchor at an orderly end; blocks."""
        if self._log_time_ms and not self._is_saving:
            with contextlib.suppress(StorageError):
                save_anchor(self._disk, self._anchor())

    def _anchor(self) -> Anchor:
        now_ms = self._clock.now_ms()
        return Anchor(
            self.log_time_ms(now_ms), now_ms, max(0, self._clock.wall_ms()), self._clock.boot()
        )

    def _saved(self, outcome: object) -> None:
        self._is_saving = False
        if isinstance(outcome, BaseException) and not isinstance(outcome, DiskFullError):
            self._fail(outcome)


def _since(anchor: Anchor | None, clock: Clock, log_time_ms: int) -> int:
    """Return the present log time, never below that of the log; 0 where nothing tells it."""
    if anchor is None:
        return 0
    if anchor.boot and anchor.boot == clock.boot():
        passed_ms = clock.now_ms() - anchor.boot_ms
    else:
        passed_ms = clock.wall_ms() - anchor.wall_ms
    return max(log_time_ms, anchor.log_time_ms + max(0, passed_ms))
