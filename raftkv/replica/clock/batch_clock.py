"""The leader's clock: timestamps batches, and decides when an empty batch must advance time.

Keys expire by log time only, and leases and sessions by lease time. So time must advance in the log
even without writes: when a deadline is due, and about once per second while any key has a TTL, so
that stale TTLs do not freeze. It advances more often while leases exist, because the time since a
leader's last stamp is lost with that leader, which lengthens every lease.

Every batch has two timestamps:
* Log time decides expiry, and never decreases. A term starts at the electing quorum's estimate
  (never below an earlier stamp), and continues with the leader's boot clock. It slews slowly
  towards a majority of the voters' wall clocks, less the replicated offset of wall time. So one
  wrong clock cannot expire or freeze keys, and a new leader changes no TTL.
* Lease time advances only while there is a leader, so an election never shortens a lease. It also
  excludes long stalls of the leader, during which no renewal could be received, and long periods
  in which full disks refuse every renewal.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine.core import RaftCore
from raftkv.kv.store import KvStore
from raftkv.replica.clock.wall_clocks import majority_error_ms
from raftkv.seams import Clock
from raftkv.types import LeaderTime, Term

# Limit: minimum time between two empty batches, unless a read waits for one, or no client waits
# while expired keys do.
TICK_INTERVAL_MS: Final = 20
# Maximum age of log time on an idle cluster while any key has a TTL.
FRESH_MS: Final = 1000
# Maximum age of lease time while leases exist. An election may lengthen leases by this much extra.
LEASE_FRESH_MS: Final = 200
# Limit: lease time that passes after the last entry while the disks are full. A gateway's session
# lives longer, and may hold a pop that is still to be returned.
FULL_DISKS_LEASE_MS: Final = 30_000
# How often the leader samples the voters' wall clocks.
STEERING_INTERVAL_MS: Final = 1000
# How long a cluster's first leader waits for the wall clocks of all voters.
WALL_CLOCKS_WAIT_MS: Final = 1000

# Maximum rate at which log time runs faster or slower than the boot clock while it approaches the
# wall clocks: a ten-minute lock is off by at most three seconds.
SLEW_RATE: Final = 0.005
_NEVER_MS: Final = 1 << 61


class LogTime:
    """The leader's clocks for key expiry (log time) and leases (lease time) during one term.

    Attributes:
        read_ms: Monotonic time of the last `advance`.
    """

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
        self.read_ms = now_ms

    def advance(self, now_ms: int, aim_ms: int | None) -> None:
        """Advance log time by the elapsed monotonic time.

        Args:
            now_ms: Monotonic time.
            aim_ms: The log time that fits the voters' wall clocks, approached slowly; or None.
        """
        elapsed = now_ms - self.read_ms
        if elapsed <= 0:
            return
        self.read_ms = now_ms
        steady = self._log_time + elapsed
        error = aim_ms - steady if aim_ms is not None else 0.0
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
        return self._lease_base + self.read_ms - self._started_ms


class BatchClock:
    """Provides the timestamps (log time and lease time) of the leader's log entries.

    Attributes:
        term: Term of the last call to `lead`.
    """

    def __init__(self, clock: Clock, core: RaftCore) -> None:
        self._clock = clock
        self._core = core
        self.term: Term | None = None
        self._time: LogTime | None = None
        self._stamped_ms = 0
        self._stamped_log_ms = self._stamped_lease_ms = 0
        self._is_awaited = False
        self._reading: LeaderTime | None = None
        self._reading_ms = 0
        # The log time that fits the voters' wall clocks, minus the boot clock.
        self._aim_ms: int | None = None
        self._steered_ms = clock.now_ms() - STEERING_INTERVAL_MS
        self._waiting_term: Term | None = None
        self._waiting_ms = 0
        self._deadlines: tuple[int | None, int | None] = (None, None)
        self._deadlines_index = -1

    def begin(self, now_ms: int, store: KvStore) -> bool:
        """Return whether this leader knows the current log time, and so can timestamp batches."""
        term = self._core.term
        if term != self.term:
            present_ms = self._present_ms(now_ms, store)
            if not present_ms:
                return False
            self.lead(term, present_ms, store)
        return True

    def _present_ms(self, now_ms: int, store: KvStore) -> int:
        """Return the log time at which this leader starts, or 0 if it is not known yet."""
        core = self._core
        known_ms = core.quorum_log_time_ms
        if known_ms:
            return known_ms
        # No voter has an estimate: the cluster is new or restored, or the clock files are lost.
        if core.term != self._waiting_term:
            self._waiting_term, self._waiting_ms = core.term, now_ms
        if store.applied_index < core.log.last_index:
            # The log may hold a step of the offset.
            return 0
        if core.all_wall_clocks_known or now_ms - self._waiting_ms >= WALL_CLOCKS_WAIT_MS:
            return self._by_wall_clocks_ms(store)
        return 0

    def _by_wall_clocks_ms(self, store: KvStore) -> int:
        return (self._core.voters_wall_ms or self._clock.wall_ms()) - store.wall_offset_ms

    def wall_errors(self, store: KvStore, since_ms: int) -> list[tuple[int, int]]:
        """Return the errors of the voters' clocks that were read after `since_ms`.

        See `replica.clock.wall_clocks`. There are none until this leader knows the log time.
        """
        if self.term != self._core.term:
            return []
        time = self._advance(store)
        own_ms = time.log_time_ms + store.wall_offset_ms - time.read_ms
        return [(low - own_ms, high - own_ms) for low, high in self._core.wall_offsets(since_ms)]

    def steer(self, now_ms: int, store: KvStore) -> None:
        """About once per second, adjust the log's clock towards a majority of the wall clocks."""
        if now_ms < self._steered_ms + STEERING_INTERVAL_MS:
            return
        self._steered_ms = now_ms
        error_ms = majority_error_ms(self.wall_errors(store, 0), self._core.configuration.quorum)
        if error_ms:
            time = self._advance(store)
            self._aim_ms = time.log_time_ms + error_ms - time.read_ms
        else:
            self._aim_ms = None

    def lead(self, term: Term, present_ms: int, store: KvStore) -> None:
        """Start the clocks for a new term; does nothing if the term is unchanged.

        Args:
            term: This leader's term.
            present_ms: The electing quorum's estimate of the current log time.
            store: This node's store.
        """
        if term == self.term:
            return
        self.term = term
        self._time = LogTime(
            log_time_ms=store.log_time_ms,
            lease_time_ms=store.lease_time_ms,
            present_ms=present_ms,
            now_ms=self._clock.now_ms(),
        )
        self._stamped_ms = self._stamped_log_ms = 0
        self._stamped_lease_ms = store.lease_time_ms
        self._reading = None

    def read(self, now_ms: int, store: KvStore) -> LeaderTime:
        """Return the timestamps that a batch would get now. This node must be the leader."""
        if not self.begin(now_ms, store):
            return LeaderTime(self._by_wall_clocks_ms(store), store.lease_time_ms)
        reading = self._reading
        if reading is None or now_ms != self._reading_ms:
            time = self._advance(store)
            reading = self._reading = LeaderTime(time.log_time_ms, time.lease_time_ms)
            self._reading_ms = now_ms
        return reading

    def request_tick(self, time: LeaderTime) -> bool:
        """Make an empty batch due, unless a batch has reached `time`; return whether it is new."""
        if self._is_awaited or (
            time.log_time_ms <= self._stamped_log_ms
            and time.lease_time_ms <= self._stamped_lease_ms
        ):
            return False
        self._is_awaited = True
        return True

    def hurry(self, store: KvStore) -> bool:
        """Make an empty batch due at once, unless an entry is in flight; return whether it is."""
        is_applied = store.applied_index == self._core.log.last_index
        self._is_awaited = self._is_awaited or is_applied
        return is_applied

    def stamp(self, store: KvStore) -> tuple[int, int]:
        """Return the timestamps (log time and lease time) for a batch proposed now."""
        time = self._advance(store)
        self._stamped_ms = self._clock.now_ms()
        self._stamped_log_ms, self._stamped_lease_ms = time.log_time_ms, time.lease_time_ms
        self._is_awaited = False
        return self._stamped_log_ms, self._stamped_lease_ms

    def pause_leases(self, paused_ms: int, store: KvStore) -> None:
        """Stop the lease clock for a period in which this leader could not receive renewals."""
        if self._core.is_leader and self.term == self._core.term:
            # The voters' clocks may have been read before an earlier pause.
            self._aim_ms = None
            self._advance(store).pause_leases(paused_ms, self._stamped_lease_ms)
            self._reading = None

    def tick_due(self, now_ms: int, store: KvStore) -> bool:
        """Whether an empty batch should be proposed now to advance the replicated clocks."""
        due_ms = self.next_tick_ms(store)
        return due_ms is not None and now_ms >= due_ms

    def next_tick_ms(self, store: KvStore) -> int | None:
        """Return the monotonic time at which an empty batch is due, or None if nothing expires."""
        if store.applied_index != self._deadlines_index:
            # Only applying an entry changes them.
            self._deadlines_index = store.applied_index
            self._deadlines = (store.status.next_deadline_ms, store.status.next_lease_deadline_ms)
        deadline, lease_deadline = self._deadlines
        if (deadline is None and lease_deadline is None) or self._time is None:
            return None
        time = self._advance(store)
        now_ms = time.read_ms
        if self._is_awaited:
            return now_ms
        due_ms = _NEVER_MS
        if deadline is not None:
            expiry_ms = now_ms + max(0, deadline - time.log_time_ms)
            due_ms = min(expiry_ms, self._stamped_ms + FRESH_MS)
        if lease_deadline is not None:
            due_ms = min(due_ms, now_ms + max(0, lease_deadline - time.lease_time_ms))
        if store.status.lease_count:
            due_ms = min(due_ms, self._stamped_ms + LEASE_FRESH_MS)
        return max(due_ms, self._stamped_ms + TICK_INTERVAL_MS)

    def _advance(self, store: KvStore) -> LogTime:
        if self._time is None:
            raise AssertionError("cannot timestamp a batch: this node is not the leader")
        now_ms, aim_ms = self._clock.now_ms(), self._aim_ms
        self._time.advance(now_ms, None if aim_ms is None else now_ms + aim_ms)
        # The log may hold later times than the store did when this term began.
        logged_ms = store.lease_time_ms
        self._time.catch_up(store.log_time_ms, logged_ms)
        excess_ms = self._time.lease_time_ms - logged_ms - FULL_DISKS_LEASE_MS
        if excess_ms > 0 and not self._core.takes_entries:
            self._time.pause_leases(excess_ms, self._stamped_lease_ms)
        return self._time
