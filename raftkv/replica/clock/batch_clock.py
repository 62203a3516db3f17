"""Where log time begins for a leader, what it stamps, and when it only moves time.

Keys expire by log time alone, leases and sessions by lease time, so time must move in
the log also when nobody writes: when a deadline is due, and about once a second while
any key has one, so that TTL replies do not freeze. While there are leases it moves
oftener: what passed since the last stamp of a leader is lost with it, and makes
every lease longer.

Owner: replica.replica. Tests: tests/unit/replica/clock/test_batch_clock.py.
"""

from __future__ import annotations

from raftkv.engine.core import RaftCore
from raftkv.kv.store import KvStore
from raftkv.replica.clock.log_time import LogTime
from raftkv.seams import Clock
from raftkv.types import Term

# Limit: time-only batches come at most this often.
TICK_INTERVAL_MS = 20
# While keys with a deadline exist, log time is at most this old on an idle cluster.
FRESH_MS = 1000
# While leases exist, lease time is. A part of what an election lengthens them by.
LEASE_FRESH_MS = 200
# How often a leader looks at the wall clocks of the voters.
STEERING_INTERVAL_MS = 1000
# How long the first leader of all waits for the wall clocks of all voters.
WALLS_WAIT_MS = 1000


class BatchClock:
    """Both replicated times, while this node leads.

    Attributes:
        term: Of the last `lead`.
    """

    def __init__(self, clock: Clock, core: RaftCore) -> None:
        self._clock = clock
        self._core = core
        self.term: Term | None = None
        self._time: LogTime | None = None
        self._stamped_ms = 0
        self._stamped_lease_ms = 0
        self._wall_offset_ms: int | None = None
        self._steered_ms = clock.now_ms() - STEERING_INTERVAL_MS
        self._waiting_term: Term | None = None
        self._waiting_ms = 0

    def begin(self, now_ms: int, store: KvStore) -> bool:
        """Return whether this leader can stamp: it has to know where log time stands."""
        term = self._core.term
        if term != self.term:
            present_ms = self._present_ms(now_ms)
            if not present_ms:
                return False
            self.lead(term, present_ms, store)
        return True

    def _present_ms(self, now_ms: int) -> int:
        """Return the log time at which this leader begins; 0 while it is not known."""
        core = self._core
        known_ms = core.quorum_log_time_ms
        if known_ms:
            return known_ms
        # Nobody has followed it: the cluster is new, or was of a version before 0.2.0.
        if core.term != self._waiting_term:
            self._waiting_term, self._waiting_ms = core.term, now_ms
        if core.all_walls_known or now_ms - self._waiting_ms >= WALLS_WAIT_MS:
            return core.voters_wall_ms or self._clock.wall_ms()
        return 0

    def steer(self, now_ms: int) -> None:
        """Look about once a second at the wall clocks of the voters, and approach their median."""
        if now_ms < self._steered_ms + STEERING_INTERVAL_MS:
            return
        self._steered_ms = now_ms
        wall_ms = self._core.voters_wall_ms
        self._wall_offset_ms = None if wall_ms is None else wall_ms - now_ms

    def lead(self, term: Term, present_ms: int, store: KvStore) -> None:
        """Begin a term of this leader; harmless when repeated.

        Args:
            term: Of this leader.
            present_ms: What the quorum that elected it takes for the present log time.
            store: Of this node.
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
        self._stamped_ms = 0
        self._stamped_lease_ms = store.lease_time_ms

    def stamp(self, store: KvStore) -> tuple[int, int]:
        """Return log time and lease time for a batch made now."""
        time = self._advance(store)
        self._stamped_ms = self._clock.now_ms()
        self._stamped_lease_ms = time.lease_time_ms
        return time.log_time_ms, time.lease_time_ms

    def pause_leases(self, paused_ms: int, store: KvStore) -> None:
        """Keep time in which this leader could hear no renewal out of lease time."""
        if self._core.is_leader and self.term == self._core.term:
            self._advance(store).pause_leases(paused_ms, self._stamped_lease_ms)

    def tick_due(self, now_ms: int, store: KvStore) -> bool:
        """Whether time should move although nobody writes."""
        due_ms = self.next_tick_ms(store)
        return due_ms is not None and now_ms >= due_ms

    def next_tick_ms(self, store: KvStore) -> int | None:
        """Return the boot time at which a time-only batch is due, if anything has a deadline."""
        deadline, lease_deadline = store.next_deadline_ms, store.next_lease_deadline_ms
        if (deadline is None and lease_deadline is None) or self._time is None:
            return None
        time = self._advance(store)
        now_ms = self._clock.now_ms()
        due: list[int] = []
        if deadline is not None:
            due.append(now_ms + max(0, deadline - time.log_time_ms))
            due.append(self._stamped_ms + FRESH_MS)
        if lease_deadline is not None:
            due.append(now_ms + max(0, lease_deadline - time.lease_time_ms))
        if store.lease_count:
            due.append(self._stamped_ms + LEASE_FRESH_MS)
        return max(min(due), self._stamped_ms + TICK_INTERVAL_MS)

    def _advance(self, store: KvStore) -> LogTime:
        if self._time is None:
            raise AssertionError("only a leader stamps batches")
        now_ms, offset_ms = self._clock.now_ms(), self._wall_offset_ms
        self._time.advance(now_ms, None if offset_ms is None else now_ms + offset_ms)
        # The log may hold later times than the store did when this term began.
        self._time.catch_up(store.log_time_ms, store.lease_time_ms)
        return self._time
