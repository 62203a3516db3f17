"""The gateway's exactly-once sessions. A client borrows one while it has a batch in flight.

Invariants: a session is lent to one client at a time, and none of its numbers is used twice. A
session whose batch was never answered is closed, because that batch may still be running. If it
began with a blocking pop, the session stays open until the cluster has undone that pop.

Does no I/O; `leader_watch` opens, renews and closes the sessions, and has the pops undone.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from raftkv.resp.gateway_frames import SESSION_TTL_S

# A blocked client holds a session, and the cluster has 10,000.
SESSIONS_MAX: Final = 4000
RENEWAL_S: Final = SESSION_TTL_S / 4
_SPARE: Final = 8
# Larger results are dropped soon after their delivery, not only by the session's next batch.
_LARGE_BYTES: Final = 16 * 1024


class Session:
    """A session of the cluster.

    Attributes:
        first: The first number of its current batch, or of the next one.
        renewed_s: Not after its last renewal.
        was_used: It has been lent since then.
        holds_much: It keeps large results that were delivered.
    """

    __slots__ = ("first", "holds_much", "id", "renewed_s", "was_used")

    def __init__(self, session_id: int, renewed_s: float, first: int = 1) -> None:
        self.id = session_id
        self.renewed_s = renewed_s
        self.first = first
        self.was_used = self.holds_much = False


# Stands in when there is none: the batch is executed, but cannot be resent.
NO_SESSION: Final = Session(0, 0.0)


class SessionPool:
    """Lends sessions, and tells which to open, renew and close.

    Attributes:
        waiting: Callbacks of the clients that wait for a session, in order.
        to_close: Ids of the sessions that have left the pool.
        to_return: The sessions whose first number may hold a pop that has reached nobody. They
            count against `SESSIONS_MAX`.
        can_return: The latest leader undoes such pops.
        returned_count: The elements that leaders have reported as put back.
        is_refused: The cluster did not grant the last request for sessions.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        """Create an empty pool; `wake` is called when sessions should be opened or closed."""
        self._wake = wake
        self._all: set[Session] = set()
        self._free: list[Session] = []
        self.waiting: dict[Callable[[], None], None] = {}
        self.to_close: list[int] = []
        self.to_return: dict[Session, None] = {}
        self.returned_count = 0
        self.is_refused = self.can_return = False

    def __len__(self) -> int:
        return len(self._all)

    def ids(self) -> list[int]:
        """Return the ids of all sessions that have not been closed."""
        return [*(session.id for session in self._all), *self.to_close]

    def lend(self, now_s: float, retry: Callable[[], None]) -> Session | None:
        """Return a session or `NO_SESSION`; or return None, and call `retry` later."""
        while self._free:
            session = self._free.pop()
            if now_s - session.renewed_s < 2 * RENEWAL_S:
                session.was_used = True
                return session
            self.discard(session)
        if self.is_refused or len(self._all) >= SESSIONS_MAX:
            return NO_SESSION
        self.waiting[retry] = None
        self._wake()
        return None

    def give_back(self, session: Session, numbers: int, reply_bytes: int) -> None:
        """Take back a session whose batch of this many requests has been answered."""
        if session in self._all and session not in self.to_return:
            session.first += numbers
            session.holds_much |= reply_bytes > _LARGE_BYTES
            self._free.append(session)

    def discard(self, session: Session) -> None:
        """Have a session closed that is not free."""
        if session in self._all:
            self._all.remove(session)
            self.to_return.pop(session, None)
            self.to_close.append(session.id)
            self._wake()

    def return_pop(self, session: Session) -> None:
        """Have a lent session's pop undone, and the session closed after that."""
        if session in self._all:
            self.to_return[session] = None
            self._wake()

    def note_returned(self, session: Session, count: int) -> None:
        """Record that a session's pop has no effect any more."""
        self.returned_count += count
        self.discard(session)

    def hand_over_returns(self) -> list[Session]:
        """Leave the sessions whose pops are not undone yet open, and return them."""
        sessions, self.to_return = [*self.to_return], {}
        self._all.difference_update(sessions)
        return sessions

    def hand_over(self, session: Session) -> None:
        """Leave a lent session open for the gateway's next process."""
        self._all.discard(session)

    def hand_over_free(self) -> Session | None:
        """Leave a free session open for the next process, if there is one."""
        if not self._free:
            return None
        self.hand_over(self._free[-1])
        return self._free.pop()

    def take_over(self, session: Session, *, is_free: bool = False) -> None:
        """Keep up a session that the previous process has left open."""
        self._all.add(session)
        if is_free:
            self._free.append(session)

    def clear(self) -> None:
        """Have all sessions closed."""
        self.to_close += [session.id for session in self._all]
        self._all.clear()
        self._free.clear()
        self.to_return.clear()

    @property
    def wanted(self) -> int:
        """Number of sessions to open."""
        if self.waiting or self.is_refused or not self._all:
            return max(min(len(self.waiting) + _SPARE, SESSIONS_MAX - len(self._all)), 0)
        return 0

    def add(self, ids: list[int], asked_s: float) -> None:
        """Add the sessions that the cluster has granted."""
        # A cluster that has lost the end of its log grants an id again. With numbers far apart,
        # one holder finds the session expired, instead of getting the other's results.
        sessions = [Session(id_, asked_s, 1 + int.from_bytes(os.urandom(6))) for id_ in ids]
        self._all.update(sessions)
        self._free += sessions
        self.is_refused = not ids

    def serve_waiting(self) -> None:
        waiting, self.waiting = self.waiting, {}
        for retry in waiting:
            retry()

    def due(self, now_s: float) -> list[Session]:
        """Return the sessions to renew, after discarding those that are no longer needed."""
        old = {one for one in self._all if now_s - one.renewed_s >= RENEWAL_S}
        self.expire([one for one in self._free[:-_SPARE] if one in old and not one.was_used])
        return [one for one in self._all if one in old or one.holds_much]

    def expire(self, sessions: list[Session]) -> None:
        """Stop lending these sessions."""
        for session in sessions:
            self.discard(session)
        self._free = [one for one in self._free if one in self._all]
