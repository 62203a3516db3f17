"""Measures how far log time deviated from true time, which bounds the accuracy of expiry.

Deadlines are in log time, which leaders stamp from drifting and jumping clocks and which stands
still between batches. The clients' history is in true time. So a key may expire early by as much as
log time ever gained, and late by as much as it ever lagged. An absolute deadline applies when log
time reaches it. The same holds for leases and lease time.

A leader's stamps must still advance with its clock; otherwise a frozen log time would excuse every
key that fails to expire.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from raftkv.kv.store import KvStore
from raftkv.replica.clock.batch_clock import SLEW_RATE
from raftkv.types import Term
from tests.support.sim.checks.invariants import Violation

# Upper bound on the relative drift of simulated clocks.
_DRIFT = 0.03
# All times are whole milliseconds.
_ROUNDING_MS = 3.0


class _Stamp(NamedTuple):
    """A leader's stamp on a batch, and the true time of stamping."""

    now_ms: float
    log_time_ms: int
    lease_time_ms: int
    stalled_ms: float


class LogTimeWatch:
    """Observes every stamp, and the most advanced store after each turn.

    Attributes:
        gain_ms: Largest gain of log time on true time over any interval.
        loss_ms: Largest loss over any interval.
        least_ms: Minimum lead over true time; negative if log time lagged.
        most_ms: Maximum lead over true time.
    """

    def __init__(self, time_of: Callable[[KvStore], int], checks: Counter[str]) -> None:
        """Start observing.

        Args:
            time_of: Returns a store's time on the scale of simulated time.
            checks: Number of evaluations per invariant.
        """
        self._time_of = time_of
        self.gain_ms = 0.0
        self.loss_ms = 0.0
        self.least_ms = math.inf
        self.most_ms = -math.inf
        self._newest_index = 0
        self._checks = checks
        self._stamps: dict[tuple[str, int, Term], _Stamp] = {}

    def note(self, now_ms: float, store: KvStore, *, leads: bool) -> None:
        """Sample a store if its node leads or is the first to apply an entry."""
        if store.applied_index > self._newest_index:
            self._newest_index = store.applied_index
        elif not leads:
            return
        if not store.log_time_ms:
            return
        ahead_ms = self._time_of(store) - now_ms
        self.least_ms = min(self.least_ms, ahead_ms)
        self.most_ms = max(self.most_ms, ahead_ms)
        self.gain_ms = max(self.gain_ms, ahead_ms - self.least_ms)
        self.loss_ms = max(self.loss_ms, self.most_ms - ahead_ms)

    def stamped(
        self,
        leader: tuple[str, int, Term],
        now_ms: float,
        stamp: tuple[int, int],
        stalled_ms: float,
    ) -> None:
        """Record the two times that a leader stamps on a batch.

        Args:
            leader: Node name, life and term.
            now_ms: True time.
            stamp: Log time and lease time.
            stalled_ms: Its total time in long commands, during which lease time may pause.
        """
        name, _, term = leader
        self._checks["time_goes_on_under_a_leader"] += 1
        made = _Stamp(now_ms, *stamp, stalled_ms)
        before = self._stamps.get(leader)
        self._stamps[leader] = made
        if before is None:
            return
        passed_ms = (now_ms - before.now_ms) * (1 - _DRIFT) - _ROUNDING_MS
        log_ms = made.log_time_ms - before.log_time_ms
        lease_ms = made.lease_time_ms - before.lease_time_ms
        paused_ms = stalled_ms - before.stalled_ms
        if log_ms < passed_ms * (1 - SLEW_RATE) or lease_ms < passed_ms - paused_ms:
            raise Violation(
                f"{name} leads term {term}; in {now_ms - before.now_ms:.0f} ms log time went on "
                f"by {log_ms} ms and lease time by {lease_ms} ms",
                invariant="time_goes_on_under_a_leader",
            )
