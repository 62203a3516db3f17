"""Exactly-once sessions: which writes of each client were executed, and their results.

A client numbers its writes. The store keeps each result until the client acknowledges it, so a
retry gets the stored result instead of running again. A number can also be *fenced*: any write that
later arrives with it is refused. A client that got no reply can therefore always learn the outcome
of its write.

Invariants: session ids are never reused; a live session drops a result only when its client reports
a higher lowest unfinished number, or has a pop undone; a session is expired, for every command on
every node, exactly when its deadline is at or before lease time. Expired sessions are dropped
whole, a bounded number per batch.
"""

from __future__ import annotations

import heapq
from typing import Any, Final

from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.catalog.utf8 import utf8_text
from raftkv.kv.state.rules import Rules
from raftkv.system.fair_share import Budget, is_fair
from raftkv.types import ByProtocol, Decimals, Members, NullArray, PairList, Pairs, Table

# These limits decide what is refused, and so are part of the log format.
# From cluster version 9, the limits on all sessions count those of users and gateways separately.
SESSIONS_MAX: Final = 10_000
# More than all connections of a leader and the spares of their gateways need. So the shares of the
# connections also protect the sessions, whose users the log does not name.
GATEWAY_SESSIONS_MAX: Final = 20_000
TTL_MS_MIN: Final = 1_000
TTL_MS_MAX: Final = 24 * 3600 * 1000
TTL_MS_DEFAULT: Final = 60_000
# Limit: write numbers that a session can hold, counted from its lowest unfinished one.
WINDOW_NUMBERS_MAX: Final = 8192
RESULT_BYTES_MAX: Final = 1024 * 1024
# A new write is refused if its session, or all sessions together, already hold more than this.
SESSION_BYTES_MAX: Final = 4 * 1024 * 1024
TOTAL_BYTES_MAX: Final = 256 * 1024 * 1024
# The larger results of gateways and of blocking commands may fill the sessions up to here, so that
# others find room.
LARGE_RESULTS_BYTES_MAX: Final = 96 * 1024 * 1024
# Accounted overhead of a result, and of each element of a list.
RESULT_BASE_BYTES: Final = 64
_ELEMENT_BYTES: Final = 16

# All gateways share it, so that sessions outlive a change of a gateway's user.
GATEWAY_OWNER: Final = 1 << 62
# A user that has its share of the results may still learn the outcomes of its writes, up to here.
_FENCED_BYTES_MAX: Final = TOTAL_BYTES_MAX - TOTAL_BYTES_MAX // 20

# Limit: results dropped with expired sessions per batch; the last session may exceed it.
DROPPED_ANSWERS_MAX: Final = 4096

# Limit: stale heap items of closed sessions, beyond one per open session.
_DUE_SPARE: Final = 64

# Codes of the list types in results; part of the snapshot format.
_LIST_CODES: Final[dict[type[Any], int]] = {
    list: 0, Pairs: 1, PairList: 2, Members: 3, NullArray: 4, Decimals: 7, Table: 8, ByProtocol: 9,
}  # fmt: skip
_LIST_KINDS: Final = {code: kind for kind, code in _LIST_CODES.items()}
_ERROR_CODE: Final = 5
_FENCED_CODE: Final = 6
_POP_CODE: Final = 10
_ORIGIN_TYPES: Final = [int, int, bytes, int, int, int]
_PLAIN: Final = frozenset((float, bool, type(None)))
_INTEGERS_START: Final = -(1 << 63)
_INTEGERS_END: Final = 1 << 64


class Fenced:
    """Stored in place of a result for a write number that must never be executed."""

    __slots__ = ()


FENCED: Final = Fenced()

# Where a blocking pop took its elements from: its opcode and side, the key, the generation of the
# key's database, the key's deadline or 0, and its lease id or 0.
type Origin = tuple[Any, ...]


class KeptPop:
    """Stored in place of the result of a blocking pop that the session's owner may still undo."""

    __slots__ = ("origin", "result")

    def __init__(self, result: object, origin: Origin) -> None:
        self.result = result
        self.origin = origin

    def __eq__(self, other: object) -> bool:
        is_pop = isinstance(other, KeptPop)
        return is_pop and pack_result(self) == pack_result(other)

    def __hash__(self) -> int:
        return hash(self.origin)


class OnceSession:
    """One client's session.

    Attributes:
        id: Session id.
        ttl_ms: How long it lives without a command from its client.
        deadline_ms: Lease time at which it expires.
        lowest: The client's lowest unfinished write number; results below it are dropped.
        owner: Number of the user who opened it; None if opened before cluster version 4.
        answers: (result, `KeptPop` or `FENCED`, accounted size) by write number.
        size_bytes: Sum of these sizes.
    """

    __slots__ = ("answers", "deadline_ms", "id", "lowest", "owner", "size_bytes", "ttl_ms")

    def __init__(
        self,
        session_id: int,
        ttl_ms: int,
        deadline_ms: int,
        lowest: int = 1,
        owner: int | None = None,
    ) -> None:
        self.id = session_id
        self.ttl_ms = ttl_ms
        self.deadline_ms = deadline_ms
        self.lowest = lowest
        self.owner = owner
        self.answers: dict[int, tuple[object, int]] = {}
        self.size_bytes = 0

    def copy(self) -> OnceSession:
        """Return a copy that shares the results, which are immutable."""
        twin = OnceSession(self.id, self.ttl_ms, self.deadline_ms, self.lowest, self.owner)
        twin.answers = self.answers.copy()
        twin.size_bytes = self.size_bytes
        return twin


class SessionsView:
    """A point-in-time view of all sessions.

    Attributes:
        last_id: The highest session id issued.
    """

    __slots__ = ("_by_id", "_ids", "_noted", "_sessions", "last_id")

    def __init__(self, sessions: Sessions) -> None:
        self.last_id = sessions.last_id
        self._sessions = sessions
        self._by_id = sessions.by_id
        # Newest first, because they are popped from the end.
        self._ids = sorted(sessions.by_id, reverse=True)
        self._noted: dict[int, OnceSession] = {}

    def note(self, session: OnceSession) -> None:
        """Save a copy of a session before it changes, if the view has not read it yet."""
        ids = self._ids
        if ids and ids[-1] <= session.id <= ids[0] and session.id not in self._noted:
            self._noted[session.id] = session.copy()

    def take_next(self) -> OnceSession | None:
        """Return the next session in id order, as of the view's creation; None after the last."""
        if not self._ids:
            return None
        session_id = self._ids.pop()
        noted = self._noted.pop(session_id, None)
        return self._by_id[session_id].copy() if noted is None else noted

    def close(self) -> None:
        """Release everything; idempotent."""
        self._sessions.views = [view for view in self._sessions.views if view is not self]
        self._by_id = {}
        self._ids.clear()
        self._noted.clear()


class Sessions:
    """All sessions of one store.

    Attributes:
        by_id: Sessions in id order, including expired ones that have not been dropped yet.
        last_id: The highest session id issued, or 0.
        size_bytes: Accounted size of all results.
        counts: How many sessions each user has. Those of gateways belong to no user.
        results: The accounted size of each user's results.
        expired: Ids dropped by expiry in the current batch.
        views: Open views.
    """

    __slots__ = (
        "_due",
        "_retired",
        "_saved",
        "by_id",
        "counts",
        "expired",
        "last_id",
        "results",
        "size_bytes",
        "views",
    )

    def __init__(self) -> None:
        self.by_id: dict[int, OnceSession] = {}
        self.last_id = 0
        self.size_bytes = 0
        self.counts: Budget[int | None] = Budget("sessions", SESSIONS_MAX)
        self.results: Budget[int | None] = Budget("memory for results in sessions", TOTAL_BYTES_MAX)
        self.expired: list[int] = []
        self.views: list[SessionsView] = []
        # Heap with at least one (time, id) per session, where the time is not after its deadline.
        # Deadlines move with every write, so an item is updated only when it reaches the top.
        self._due: list[tuple[int, int]] = []
        self._retired: list[OnceSession] = []
        # During a dry run: the previous state of each changed session, or None for a new one.
        self._saved: dict[int, OnceSession | None] | None = None

    # ------------------------------------------------------------ reading

    def find(self, session_id: Any, lease_time_ms: int) -> OnceSession | None:
        """Return the session unless it is unknown or expired."""
        session = self.by_id.get(session_id)
        return None if session is None or session.deadline_ms <= lease_time_ms else session

    @property
    def next_deadline_ms(self) -> int | None:
        """Earliest session deadline, including those already past."""
        due = self._due
        while due:
            at_ms, session_id = due[0]
            session = self.by_id.get(session_id)
            if session is None:
                heapq.heappop(due)
            elif session.deadline_ms > at_ms:
                heapq.heapreplace(due, (session.deadline_ms, session_id))
            else:
                return at_ms
        return None

    def gateways_room(self, rules: Rules) -> int:
        """Return how many more sessions gateways may have."""
        limit = GATEWAY_SESSIONS_MAX + self.counts.used if rules.shares_budgets else SESSIONS_MAX
        return limit - len(self.by_id)

    def gateways_bytes(self, rules: Rules) -> int:
        """Return the size of the results that count against the limits for gateways."""
        return self.size_bytes - (self.results.used if rules.shares_budgets else 0)

    def may_open(self, owner: int | None, rules: Rules) -> bool:
        if owner == GATEWAY_OWNER or not rules.shares_budgets:
            return self.gateways_room(rules) > 0
        return self.counts.allows(owner, 1)

    def is_in_window(self, session: OnceSession, number: int) -> bool:
        return number - session.lowest < WINDOW_NUMBERS_MAX

    def has_room(self, session: OnceSession, number: int, rules: Rules) -> bool:
        """Whether a new write's number is in the session's window and its result can be stored."""
        if not self.is_in_window(session, number) or session.size_bytes > SESSION_BYTES_MAX:
            return False
        if rules.shares_budgets:
            return self.results.allows(session.owner, RESULT_BASE_BYTES)
        return self.size_bytes <= TOTAL_BYTES_MAX

    def has_room_for_large(self, session: OnceSession, size_bytes: int, rules: Rules) -> bool:
        """Whether a user's session can store the result of a pop above `RESULT_BYTES_MAX`."""
        if not rules.shares_budgets:
            return self.size_bytes + size_bytes <= LARGE_RESULTS_BYTES_MAX
        held = self.results.held.get(session.owner, 0) + size_bytes
        return held <= LARGE_RESULTS_BYTES_MAX and self.results.allows(session.owner, size_bytes)

    def has_room_for_fence(self, session: OnceSession, number: int, rules: Rules) -> bool:
        """Whether an unused number is in the session's window, and can be stored as fenced."""
        results = self.results
        held = results.held.get(session.owner, 0)
        return self.is_in_window(session, number) and (
            session.owner == GATEWAY_OWNER
            or not rules.shares_budgets
            or is_fair(held, results.used, results.limit, _FENCED_BYTES_MAX)
        )

    def view(self) -> SessionsView:
        """Freeze the current state; the caller must close the view."""
        view = SessionsView(self)
        self.views = [*self.views, view]
        return view

    # ------------------------------------------------------------ changing

    def open(self, ttl_ms: int, lease_time_ms: int, owner: int | None) -> OnceSession:
        """Return a new session; see `may_open`."""
        self.last_id += 1
        session = OnceSession(self.last_id, ttl_ms, lease_time_ms + ttl_ms, owner=owner)
        self.add(session)
        return session

    def add(self, session: OnceSession) -> None:
        """Add a session with its results; its id must be the highest so far."""
        if self._saved is not None:
            self._saved[session.id] = None
        self.by_id[session.id] = session
        self._count(session, 1)
        heapq.heappush(self._due, (session.deadline_ms, session.id))

    def _count(self, session: OnceSession, sign: int) -> None:
        """Add a whole session to the totals, or subtract it."""
        self.size_bytes += sign * session.size_bytes
        if session.owner != GATEWAY_OWNER:
            self.counts.add(session.owner, sign)
            self.results.add(session.owner, sign * session.size_bytes)

    def _resize(self, session: OnceSession, added_bytes: int) -> None:
        session.size_bytes += added_bytes
        self.size_bytes += added_bytes
        if session.owner != GATEWAY_OWNER:
            self.results.add(session.owner, added_bytes)

    def renew(self, session: OnceSession, lease_time_ms: int) -> None:
        """Restart the TTL of a live session."""
        if self.views or self._saved is not None:
            self._note(session)
        session.deadline_ms = lease_time_ms + session.ttl_ms

    def free_below(self, session: OnceSession, lowest: int) -> None:
        """Drop the results of writes numbered below `lowest`.

        Call `renew` first, which lets open views save the session.
        """
        first = session.lowest
        if lowest <= first:
            return
        answers = session.answers
        count, session.lowest = len(answers), lowest
        # Usually, all results are those of the client's previous batch.
        if count == 1 and first in answers:
            del answers[first]
        elif 0 < count <= lowest - first and max(answers) < lowest:
            answers.clear()
        if not answers:
            self._resize(session, -session.size_bytes)
            return
        numbers = (
            range(first, lowest)
            if lowest - first <= count
            else [number for number in answers if number < lowest]
        )
        for number in numbers:
            kept = answers.pop(number, None)
            if kept is not None:
                self._resize(session, -kept[1])

    def keep(self, session: OnceSession, number: int, result: object, size_bytes: int = 0) -> None:
        """Store a write's result. Call `renew` first, which lets open views save the session."""
        size_bytes += RESULT_BASE_BYTES
        session.answers[number] = (result, size_bytes)
        session.size_bytes += size_bytes
        self.size_bytes += size_bytes
        # The same as `_resize`, without the call: each write of a gateway comes here.
        if session.owner != GATEWAY_OWNER:
            self.results.add(session.owner, size_bytes)

    def fence(self, session: OnceSession, number: int) -> None:
        """Fence a number, and drop its result if it has one. Call `renew` first."""
        _, size_bytes = session.answers.pop(number, (None, 0))
        self._resize(session, -size_bytes)
        self.keep(session, number, FENCED)

    def drop(self, session: OnceSession) -> None:
        """Remove a session and its results."""
        self._note(session)
        del self.by_id[session.id]
        self._count(session, -1)
        if len(self._due) > 2 * len(self.by_id) + _DUE_SPARE:
            # Most items belong to sessions that were closed long before their deadlines.
            self._due = [(one.deadline_ms, one.id) for one in self.by_id.values()]
            heapq.heapify(self._due)

    def expire_due(self, lease_time_ms: int) -> None:
        """Drop a bounded number of expired sessions, earliest first."""
        dropped = 0
        while self.by_id and dropped < DROPPED_ANSWERS_MAX:
            deadline_ms = self.next_deadline_ms
            if deadline_ms is None or deadline_ms > lease_time_ms:
                return
            session = self.by_id[self._due[0][1]]
            dropped += 1 + len(session.answers)
            self.drop(session)
            self.expired.append(session.id)

    def _note(self, session: OnceSession) -> None:
        for view in self.views:
            view.note(session)
        if self._saved is not None and session.id not in self._saved:
            self._saved[session.id] = session.copy()

    # ---- ------------------------------------------------------------ dry runs

    def save(self) -> int:
        """Start tracking changes; pass the return value to `restore`."""
        self._saved = {}
        return self.last_id

    def restore(self, last_id: int) -> None:
        """Revert all changes since `save`."""
        changed, self._saved = self._saved, None
        self.last_id = last_id
        is_dropped = False
        for session_id, session in (changed or {}).items():
            if (current := self.by_id.get(session_id)) is not None:
                self._count(current, -1)
            if session is None:
                self.by_id.pop(session_id, None)
                continue
            self._count(session, 1)
            if session_id not in self.by_id:
                is_dropped = True
                heapq.heappush(self._due, (session.deadline_ms, session_id))
            self.by_id[session_id] = session
        if is_dropped:
            self.by_id = dict(sorted(self.by_id.items()))

    # ------------------------------------------------------------ memory

    def retire(self) -> None:
        """Queue all sessions to be freed incrementally by `free_slice`."""
        self._retired += self.by_id.values()
        self.by_id = {}
        self._due = []

    def free_slice(self) -> bool:
        """Free one retired session; return whether more are waiting."""
        if self._retired:
            self._retired.pop()
        return bool(self._retired)


# ---------------------------------------------------------------- results


def size_of(result: Any) -> int:
    """Return the accounted size of a result in bytes.

    Raises:
        TypeError: The value is not a valid result.
    """
    kind = type(result)
    if kind is int:
        if not _INTEGERS_START <= result < _INTEGERS_END:
            # No snapshot could hold it.
            raise TypeError("result does not fit into 64 bits")
        return 0
    if kind is bytes or kind is str:
        return len(result)
    if kind in _LIST_CODES:
        elements: list[Any] = result
        size = _ELEMENT_BYTES * len(elements)
        for one in elements:
            size += len(one) if type(one) is bytes else size_of(one)
        return size
    if kind in _PLAIN:
        return 0
    if kind is ErrorReply:
        return len(result.message)
    raise TypeError(f"cannot store a result of type {kind.__name__}")


def pack_result(result: Any) -> Any:
    """Convert what a session keeps to a form whose types survive MessagePack."""
    if result is FENCED:
        return [_FENCED_CODE]
    if type(result) is KeptPop:
        return [_POP_CODE, pack_result(result.result), *result.origin]
    if type(result) is ErrorReply:
        return [_ERROR_CODE, utf8_text(result.message)]
    if isinstance(result, list):
        packed: list[Any] = [_LIST_CODES[type(result)]]
        for one in result:
            packed.append(one if type(one) is bytes else pack_result(one))
        return packed
    return utf8_text(result) if type(result) is str else result


def unpack_result(packed: Any) -> tuple[Any, int]:
    """Invert `pack_result`; return the result and its accounted size.

    Raises:
        ValueError, TypeError: The value is not a packed result.
    """
    if packed == [_FENCED_CODE]:
        return FENCED, 0
    if type(packed) is list and packed and packed[0] == _POP_CODE:
        if [type(field) for field in packed[2:]] != _ORIGIN_TYPES:
            raise ValueError("stored pop has an invalid origin")
        popped = _unpacked(packed[1])
        return KeptPop(popped, tuple(packed[2:])), size_of(popped)
    result = _unpacked(packed)
    return result, size_of(result)


def _unpacked(packed: Any) -> Any:
    if not isinstance(packed, list):
        return packed
    if len(packed) == 2 and packed[0] == _ERROR_CODE and isinstance(packed[1], str):
        return ErrorReply(packed[1])
    kind = _LIST_KINDS.get(packed[0]) if packed and type(packed[0]) is int else None
    if kind is None:
        raise ValueError("stored result has an unknown kind")
    if kind is ByProtocol and len(packed) != 3:
        raise ValueError("stored result does not have one form for each protocol")
    elements = packed[1:]
    for one in elements:
        if type(one) is list:
            # Unlike a direct call, `map` limits the depth in the compiled build.
            return kind(map(_unpacked, elements))
    return kind(elements)
