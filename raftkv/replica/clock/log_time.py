"""The two times that a leader stamps on every batch.

* Log time judges expiry. It is monotone, starts a term at what the quorum that
  elected the leader took for the present log time (never below what was stamped
  before), and goes on with the leader's boot clock. The wall clocks of the voters
  steer it, slowly, and never that of the leader alone: no wrong clock kills or
  freezes keys, and a new leader changes no time to live.
* Lease time counts only what passed while some leader led, so that an election
  never shortens a lease. Nor does it count a long stall of the leader, in which no
  renewal could be heard.

Pure arithmetic on clock readings that the caller passes in.
Owner: replica.replica. Tests: tests/unit/replica/clock/test_log_time.py.
"""

from __future__ import annotations

# Log time runs at most this much faster or slower than the boot clock while it
# approaches the wall clocks: a lock of ten minutes lives three seconds more or less.
SLEW_RATE = 0.005


class LogTime:
    """Stamps of one term of one leader."""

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
            log_time_ms: Of the store.
            lease_time_ms: Of the store.
            present_ms: What the electing quorum takes for the present log time.
            now_ms: Boot clock.
        """
        self._log_time = float(max(log_time_ms, present_ms))
        self._lease_base = lease_time_ms
        self._started_ms = now_ms
        self._read_ms = now_ms

    def advance(self, now_ms: int, wall_ms: int | None) -> None:
        """Move log time along with the boot clock.

        Args:
            now_ms: Boot clock.
            wall_ms: Median wall clock of the voters, approached slowly; None if unknown.
        """
        elapsed = max(0, now_ms - self._read_ms)
        self._read_ms = max(self._read_ms, now_ms)
        steady = self._log_time + elapsed
        error = wall_ms - steady if wall_ms is not None else 0.0
        room = elapsed * SLEW_RATE
        self._log_time = steady + max(-room, min(room, error))

    def pause_leases(self, paused_ms: int, stamped_ms: int) -> None:
        """Take time out of lease time, but never go back behind `stamped_ms`, the last stamp."""
        self._lease_base -= max(0, min(paused_ms, self.lease_time_ms - stamped_ms))

    def catch_up(self, log_time_ms: int, lease_time_ms: int) -> None:
        """Go on from later times that were stamped before this term, where there are any.

        They come with the entries that were in the log, and not applied, when it began.
        Times that stayed below them would stand still in the log until they had caught
        up. What passes until they are applied is part of the gap that no leader counts.
        """
        self._log_time = max(self._log_time, float(log_time_ms))
        self._lease_base += max(0, lease_time_ms - self.lease_time_ms)

    @property
    def log_time_ms(self) -> int:
        """Log time as of the last `advance`."""
        return int(self._log_time)

    @property
    def lease_time_ms(self) -> int:
        """Lease time as of the last `advance`."""
        return self._lease_base + self._read_ms - self._started_ms
