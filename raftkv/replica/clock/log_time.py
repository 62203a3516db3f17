"""The two timestamps that a leader writes into every batch.

* Log time decides expiry, and never decreases. A term starts at the electing quorum's estimate
  (never below an earlier stamp), and continues with the leader's boot clock. It slews slowly
  towards the voters' wall clocks, never towards the leader's alone. So one wrong clock cannot
  expire or freeze keys, and a new leader changes no TTL.
* Lease time advances only while there is a leader, so an election never shortens a lease. It also
  excludes long stalls of the leader, during which no renewal could be received.

The caller passes in all clock readings.
"""

from __future__ import annotations

from typing import Final

# Maximum rate at which log time runs faster or slower than the boot clock while it approaches the
# wall clocks: a ten-minute lock is off by at most three seconds.
SLEW_RATE: Final = 0.005


class LogTime:
    """The leader's clocks for key expiry (log time) and leases (lease time) during one term."""

    def __init__(
        self,
        *,
        log_time_ms: int,
        lease_time_ms: int,
        present_ms: int,
        now_ms: int,
    ) -> None:
        """Start a term.

        Args:
            log_time_ms: The store's log time.
            lease_time_ms: The store's lease time.
            present_ms: The electing quorum's estimate of the current log time.
            now_ms: Monotonic time.
        """
        self._log_time = float(max(log_time_ms, present_ms))
        self._lease_base = lease_time_ms
        self._started_ms = now_ms
        self._read_ms = now_ms

    def advance(self, now_ms: int, wall_ms: int | None) -> None:
        """Advance log time by the elapsed monotonic time.

        Args:
            now_ms: Monotonic time.
            wall_ms: Median wall clock of the voters, approached slowly; None if unknown.
        """
        elapsed = now_ms - self._read_ms
        if elapsed <= 0:
            return
        self._read_ms = now_ms
        steady = self._log_time + elapsed
        error = wall_ms - steady if wall_ms is not None else 0.0
        room = elapsed * SLEW_RATE
        self._log_time = steady + max(-room, min(room, error))

    def pause_leases(self, paused_ms: int, stamped_ms: int) -> None:
        """Exclude a pause from the lease clock, but never go below the last logged `stamped_ms`."""
        self._lease_base -= max(0, min(paused_ms, self.lease_time_ms - stamped_ms))

    def catch_up(self, log_time_ms: int, lease_time_ms: int) -> None:
        """Jump forward if an earlier leader wrote later timestamps.

        They come from entries that were in the log but not yet applied when the term began. Without
        the jump, time in the log would stand still until this clock had caught up. The time until
        those entries are applied belongs to the election gap, which no leader counts.
        """
        if log_time_ms > self._log_time:
            self._log_time = float(log_time_ms)
        if (behind_ms := lease_time_ms - self.lease_time_ms) > 0:
            self._lease_base += behind_ms

    @property
    def log_time_ms(self) -> int:
        """The clock for key expiry, as of the last `advance`."""
        return int(self._log_time)

    @property
    def lease_time_ms(self) -> int:
        """The clock for leases and sessions, as of the last `advance`."""
        return self._lease_base + self._read_ms - self._started_ms
