"""The gateway's exactly-once sessions. A client borrows one while it has a batch in flight.

Invariants: a session is lent to one client at a time, and none of its numbers is used twice. A
session whose batch was never answered is closed, because that batch may still be running. If it
began with a blocking pop, the session stays open until the cluster has undone that pop.

Users share the pool fairly, and it opens sessions ahead, so that some are left for other users even
if the cluster grants no more.

Does no I/O; `leader_watch` opens, renews and closes the sessions, and has the pops undone.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from raftkv.gateway.resume.saved_login import DEFAULT_USER
from raftkv.resp.gateway_frames import SESSION_TTL_S
from raftkv.system.fair_share import Budget

# A blocked client holds a session, and the cluster has 20,000.
SESSIONS_MAX: Final = 4000
RENEWAL_S: Final = SESSION_TTL_S / 4
_SPARE: Final = 8
# One more is kept free for this many that are lent.
_LENT_PER_SPARE: Final = 9
# Larger results are dropped soon after their delivery, not only by the session's next batch.
_LARGE_BYTES: Final = 16 * 1024


class Session:
    """A session of the cluster.

    Attributes:
        first: The first number of its current batch, or of the next one.
        renewed_s: Not after its last renewal.
        was_used: It has been lent since then.
        holds_much: It keeps large results that were delivered.
        user: The user whom it counts for; empty while it is free.
    """

    __slots__ = ("first", "holds_much", "id", "renewed_s", "user", "was_used")

    def __init__(self, session_id: int, renewed_s: float, first: int = 1) -> None:
        self.id = session_id
        self.renewed_s = renewed_s
        self.first = first
        self.was_used = self.holds_much = False
        self.user = b""


# Stands in when there is none: the batch is executed, but cannot be resent.
NO_SESSION: Final = Session(0, 0.0)


class SessionPool:
    """Lends sessions, and tells which to open, renew and close.

    Attributes:
        lent: The sessions that are not free, by user. Its limit is the size of the pool while the
            cluster grants fewer than were asked for.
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
        self.lent: Budget[bytes] = Budget("gateway's sessions", SESSIONS_MAX)
        self.waiting: dict[Callable[[], None], None] = {}
        self.to_close: list[int] = []
        self.to_return: dict[Session, None] = {}
        self.returned_count = 0
        self.is_refused = self.can_return = False

    def __len__(self) -> int:
        return len(self._all)

    @property
    def is_short(self) -> bool:
        """Whether the cluster has granted fewer sessions than the pool may have and asked for."""
        return self.lent.limit < SESSIONS_MAX

    def ids(self) -> list[int]:
        """Return the ids of all sessions that have not been closed."""
        return [*(session.id for session in self._all), *self.to_close]

    def lend(
        self, now_s: float, retry: Callable[[], None], user: bytes = DEFAULT_USER
    ) -> Session | None:
        """Return a session or `NO_SESSION`; or return None, and call `retry` later."""
        if not self.lent.admits(user, 1):
            return NO_SESSION
        while self._free:
            session = self._free.pop()
            if now_s - session.renewed_s < 2 * RENEWAL_S:
                session.was_used, session.user = True, user
                self.lent.add(user, 1)
                return session
            self.discard(session)
        if self.is_refused or len(self._all) >= SESSIONS_MAX:
            return NO_SESSION
        self.waiting[retry] = None
        self._wake()
        return None

    def _release(self, session: Session) -> None:
        if session.user:
            self.lent.add(session.user, -1)
            session.user = b""

    def give_back(self, session: Session, numbers: int, reply_bytes: int) -> None:
        """Take back a session whose batch of this many requests has been answered."""
        if session in self._all and session not in self.to_return:
            session.first += numbers
            session.holds_much |= reply_bytes > _LARGE_BYTES
            self._release(session)
            self._free.append(session)

    def discard(self, session: Session) -> None:
        """Have a session closed that is not free."""
        if session in self._all:
            self._all.remove(session)
            self._release(session)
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
        for session in sessions:
            self.hand_over(session)
        return sessions

    def hand_over(self, session: Session) -> None:
        """Leave a lent session open for the gateway's next process."""
        if session in self._all:
            self._all.remove(session)
            self._release(session)

    def hand_over_free(self) -> Session | None:
        """Leave a free session open for the next process, if there is one."""
        if not self._free:
            return None
        self.hand_over(self._free[-1])
        return self._free.pop()

    def take_over(
        self, session: Session, *, is_free: bool = False, user: bytes = DEFAULT_USER
    ) -> None:
        """Keep up a session that the previous process has left open."""
        self._all.add(session)
        if is_free:
            self._free.append(session)
        else:
            session.user = user
            self.lent.add(user, 1)

    def clear(self) -> None:
        """Have all sessions closed."""
        self.to_close += [session.id for session in self._all]
        self._all.clear()
        self._free.clear()
        self.lent.clear()
        self.lent.resize(SESSIONS_MAX)
        self.to_return.clear()

    @property
    def wanted(self) -> int:
        """Number of sessions to open."""
        count = self._spare_count(len(self.waiting)) + len(self.waiting) - len(self._free)
        if self.waiting or self.is_short or not self._all:
            count = max(count, _SPARE)
        elif count <= _SPARE:
            return 0
        return max(min(count, SESSIONS_MAX - len(self._all)), 0)

    def _spare_count(self, waiting: int = 0) -> int:
        return max((self.lent.used + waiting) // _LENT_PER_SPARE, _SPARE)

    def add(self, ids: list[int], asked_s: float, *, is_short: bool = False) -> None:
        """Add the sessions that the cluster has granted; `is_short` if it has no more."""
        # A cluster that has lost the end of its log grants an id again. With numbers far apart,
        # one holder finds the session expired, instead of getting the other's results.
        sessions = [Session(id_, asked_s, 1 + int.from_bytes(os.urandom(6))) for id_ in ids]
        self._all.update(sessions)
        self._free += sessions
        self.is_refused = not ids
        self.lent.resize(len(self._all) if is_short else SESSIONS_MAX)

    def serve_waiting(self) -> None:
        waiting, self.waiting = self.waiting, {}
        for retry in waiting:
            retry()

    def due(self, now_s: float) -> list[Session]:
        """Return the sessions to renew, after discarding those that are no longer needed."""
        old = {one for one in self._all if now_s - one.renewed_s >= RENEWAL_S}
        surplus = self._free[: -self._spare_count()]
        self.expire([one for one in surplus if one in old and not one.was_used])
        return [one for one in self._all if one in old or one.holds_much]

    def expire(self, sessions: list[Session]) -> None:
        """Stop lending these sessions."""
        for session in sessions:
            self.discard(session)
        self._free = [one for one in self._free if one in self._all]
