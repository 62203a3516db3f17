"""Checks the lease time of every committed batch against true time.

Lease time must never gain on true time by more than the clock drift, so no lease ends early.
Between two stamps of one leader it may lose only the drift and that leader's long commands, so
otherwise only gaps between leaders extend a lease.
"""

from __future__ import annotations

import math

from raftkv.kv.store import KvStore
from raftkv.types import Term

# Maximum drift of the nodes' boot clocks.
DRIFT = 0.02
# Stamps are in whole milliseconds.
_ROUNDING_MS = 3.0


class LeaseTimeWatch:
    """Observes every batch stamp, and every store after it applies entries.

    Attributes:
        gaps_ms: Total time between the stamps of successive leaders.
        problem: Description of a violation; empty if there is none.
    """

    def __init__(self) -> None:
        self.gaps_ms = 0.0
        self.problem = ""
        # Keyed by term too, because a new leader may repeat its predecessor's last stamp.
        self._made: dict[tuple[Term, int, int], tuple[float, float]] = {}
        self._newest_index = 0
        self._stalled_ms = 0.0
        self._least_ahead_ms = math.inf
        self._last: tuple[int, float, Term] | None = None

    def stamped(
        self, now_ms: float, term: Term, log_time_ms: int, lease_time_ms: int, stalled_ms: float = 0
    ) -> None:
        """Record a stamp, committed or not. `stalled_ms` is the time spent in long commands."""
        self._made[term, lease_time_ms, log_time_ms] = (now_ms, stalled_ms)

    def note(self, store: KvStore, term: Term | None) -> None:
        """Check a store that may have applied new entries.

        Args:
            store: Any node's store.
            term: Term of its last applied entry.
        """
        if store.applied_index <= self._newest_index or term is None:
            return
        self._newest_index = store.applied_index
        made = self._made.get((term, store.lease_time_ms, store.log_time_ms))
        if made is None:
            return
        made_ms, stalled_ms = made
        lease_time_ms = store.lease_time_ms
        # The lead over the fastest possible clock must never grow.
        ahead_ms = lease_time_ms - made_ms * (1 + DRIFT)
        if ahead_ms > self._least_ahead_ms + _ROUNDING_MS:
            gain_ms = ahead_ms - self._least_ahead_ms
            self.problem = f"lease time gained {gain_ms:.0f} ms on true time"
        self._least_ahead_ms = min(self._least_ahead_ms, ahead_ms)
        if self._last is not None:
            before, before_ms, before_term = self._last
            if term == before_term:
                before_ms += stalled_ms - self._stalled_ms
            self._compare(before, before_ms, before_term, lease_time_ms, made_ms, term)
        self._last = (lease_time_ms, made_ms, term)
        self._stalled_ms = stalled_ms

    def _compare(
        self, before: int, before_ms: float, before_term: Term, now: int, now_ms: float, term: Term
    ) -> None:
        lost_ms = (now_ms - before_ms) * (1 - DRIFT) - (now - before)
        if now < before:
            self.problem = f"lease time went back by {before - now} ms"
        elif term == before_term and lost_ms > _ROUNDING_MS:
            self.problem = f"lease time lost {lost_ms:.0f} ms under one leader"
        elif term != before_term:
            self.gaps_ms += max(0.0, lost_ms)
