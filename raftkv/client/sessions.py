"""Sequence numbers of exactly-once writes, and which of them are finished.

A client opens one session on the cluster and numbers each write in it. The cluster executes a
number once, however many copies arrive. `NumberedRequest` is one such write, `ClientSession` holds
the numbers of one session, and `SharedSessions` is the state that a client's callers share.
Blocking commands have sessions of their own, in `WaitSessions`.

Invariants: a number is never reused. Every copy carries the lowest unfinished number, and the
cluster frees the results below it, so a number is finished only once its outcome is known or no
longer needed. A write with an unknown outcome is never sent under another session.

No I/O. Safe for threads and signal handlers without a lock: each change of shared state is one
idempotent operation on a dict or deque. client.exactly_once and client.waits decide
what to send.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import count, islice
from typing import Any, Final, NamedTuple

from raftkv.errors import (
    CommandError,
    DefiniteError,
    IndefiniteError,
    NotAppliedError,
    OutcomeUnknownError,
    RequestError,
)

# Bounds of the session TTL. Within them it is twice the call deadline, so that a session outlasts
# any outage that a call does.
TTL_MS_MIN: Final = 60_000
TTL_MS_MAX: Final = 24 * 3600 * 1000
# The cluster accepts this many numbers, counted from the lowest unfinished one.
WINDOW_NUMBERS_MAX: Final = 8192
# Blocking commands that one session serves. A wait that logs nothing does not move its window.
_WAITS_MAX: Final = WINDOW_NUMBERS_MAX // 2
# Maximum number of remembered outcomes of abandoned writes.
OUTCOMES_MAX: Final = 4096
# How long writes go unnumbered after the server refuses a session: because it has too many, or
# because it does not support sessions.
REFUSED_S: Final = 5.0
UNSUPPORTED_S: Final = 60.0

SESSION_EXPIRED: Final = "session expired"
FENCED: Final = "fenced"
RESULT_TOO_LARGE: Final = "result exceeds what a session keeps"
TOO_MANY_SESSIONS: Final = "too many sessions"
# Rejections decided by the store, which apply to all copies of a write.
_DECIDED_REASONS: Final = (FENCED, RESULT_TOO_LARGE)
# Error codes that a node returns locally; other copies may get a different reply.
_NODE_CODES: Final = frozenset(
    {"TRYAGAIN", "LOADING", "NOAUTH", "NOPERM", "WRONGPASS", "MISCONF", "READONLY"}
)


class Outcome(NamedTuple):
    """The outcome of a write.

    Attributes:
        applied: Whether the write was executed. If not, it never will be.
        result: Its raw reply, as from `execute`, which may be an error. None if it was not
            executed.
    """

    applied: bool
    result: Any = None


class NumberedRequest:
    """A write with a sequence number, which makes it safe to resend.

    Attributes:
        session: The session that the number belongs to.
        number: Sequence number of this write.
        args: The wrapped command.
        is_uncertain: A copy was sent whose outcome is unknown.
        is_finished: The outcome is known or no longer needed.
    """

    __slots__ = ("args", "is_finished", "is_uncertain", "number", "session")

    reads: Final = False
    stateful: Final = False
    repeatable: Final = True

    def __init__(self, session: ClientSession, number: int, args: tuple[bytes, ...]) -> None:
        self.session = session
        self.number = number
        self.args = args
        self.is_uncertain = False
        self.is_finished = False

    @property
    def waits_s(self) -> float:
        """How long the next copy may block."""
        return 0.0

    @property
    def resolves_write(self) -> bool:
        """Whether an earlier attempt may already have executed this write."""
        return self.is_uncertain

    @property
    def arguments(self) -> tuple[bytes, ...]:
        """The KV ONCE request for this write, including the lowest pending sequence number."""
        session = self.session
        lowest = session.lowest()
        return (b"KV", b"ONCE", session.encoded_id, b"%d" % self.number, b"%d" % lowest, *self.args)

    def note(self, reply: object) -> None:
        """Record the reply to one attempt to send this write."""
        if isinstance(reply, IndefiniteError):
            if not is_expired(reply):
                self.is_uncertain = True
        elif is_decided(reply):
            self.finish()

    def finish(self) -> None:
        """Mark the write as finished, so that the cluster can discard its stored result."""
        if not self.is_finished:
            self.session.finish(self.number)
            self.is_finished = True


def note_replies(requests: Iterable[object], replies: Iterable[object]) -> None:
    """Record each reply on its request, if that is an exactly-once write."""
    for request, reply in zip(requests, replies, strict=True):
        if isinstance(request, NumberedRequest):
            request.note(reply)


def is_expired(reply: object) -> bool:
    """Whether a reply says that the session or the write's sequence number has expired."""
    return isinstance(reply, OutcomeUnknownError) and str(reply) == SESSION_EXPIRED


def is_decided(reply: object) -> bool:
    """Whether the reply to an exactly-once write is final, so that a retry would get the same."""
    if isinstance(reply, CommandError):
        return reply.code not in _NODE_CODES
    if isinstance(reply, NotAppliedError):
        return str(reply).startswith(_DECIDED_REASONS)
    return not isinstance(reply, RequestError)


class ClientSession:
    """Allocates and tracks the write sequence numbers of one exactly-once session.

    Attributes:
        id: Session id on the cluster.
        encoded_id: The id, encoded for requests.
        renewed_s: When the last request that renewed the session was sent.
        left: The numbers of each ended call, until `collect_abandoned` processes them.
    """

    def __init__(self, session_id: int, now_s: float) -> None:
        self.id = session_id
        self.encoded_id = b"%d" % session_id
        self.renewed_s = now_s
        self.left: deque[list[int]] = deque()
        self._numbers = count(1)
        self._last = 0
        # Unfinished numbers, plus a lower bound for each allocation in progress.
        self._unfinished: dict[object, int] = {}
        self._lowest = 0
        self._given_up: dict[int, None] = {}

    def take(self, number_count: int, numbers: list[int]) -> None:
        """Allocate `number_count` ascending sequence numbers and append them to `numbers`.

        The caller must finish each one or leave it to `collect_abandoned`, even if this call is
        interrupted.
        """
        taking = object()
        try:
            self._unfinished[taking] = self._last
            numbers.extend(islice(self._numbers, number_count))
            self._unfinished.update(zip(numbers, numbers, strict=True))
            self._last = numbers[-1]
        finally:
            self._unfinished.pop(taking, None)

    def lowest(self) -> int:
        """Return the lowest unfinished sequence number, or less; one must be unfinished."""
        if self._lowest not in self._unfinished:
            self._lowest = min(tuple(self._unfinished.values()))
        return self._lowest

    def admits(self, number: int) -> bool:
        """Whether a sequence number is within the window that the cluster accepts."""
        return number - self.lowest() < WINDOW_NUMBERS_MAX

    def finish(self, number: int) -> None:
        """Record that the outcome of the write with this number is known or no longer needed."""
        self._unfinished.pop(number, None)

    def collect_abandoned(self, wake: Callable[[], object]) -> None:
        """Hand the unfinished writes of ended calls to the background worker, and wake it.

        A call's entry is removed last, so the next call redoes the work if this one is interrupted.
        """
        for numbers in tuple(self.left):
            found = False
            for number in numbers:
                if number in self._unfinished:
                    found = True
                    self.give_up(number)
            if found:
                wake()
            with suppress(ValueError):
                self.left.remove(numbers)

    def give_up(self, number: int) -> None:
        """Mark a write as abandoned: its outcome is unknown and no caller is waiting for it."""
        self._given_up[number] = None

    def next_given_up(self) -> int | None:
        """Return the sequence number of the oldest abandoned write, or None."""
        return next(iter(tuple(self._given_up)), None)

    def settle(self, number: int) -> None:
        """Mark an abandoned write as finished, now that its outcome is known."""
        if number in self._given_up:
            self.finish(number)
            self._given_up.pop(number, None)


class Claim:
    """Decides, once and in one step, whether a caller gets the reply to a blocking command."""

    def __init__(self) -> None:
        self._decided: dict[None, bool] = {}

    def deliver(self) -> bool:
        """Give the reply to the caller; False if the wait has been abandoned."""
        return self._decided.setdefault(None, True)

    def abandon(self) -> bool:
        """Keep the reply from the caller; False if it has been delivered."""
        return not self._decided.setdefault(None, False)

    @property
    def is_abandoned(self) -> bool:
        return not self._decided.get(None, True)


class WaitSession(ClientSession):
    """A session that serves one blocking command at a time.

    Attributes:
        number: The write number of the latest command.
        claim: Whether that command's reply is delivered.
        was_used: A command has begun since the session was last renewed.
    """

    def __init__(self, session_id: int, now_s: float) -> None:
        super().__init__(session_id, now_s)
        self.number = 0
        self.claim = Claim()
        self.was_used = False

    def begin(self) -> Claim:
        """Take the next number."""
        self.number += 1
        self.claim, self.was_used = Claim(), True
        return self.claim


class WaitSessions:
    """The sessions of a client's blocking commands.

    Attributes:
        idle: Those that the next commands may take.
        busy: Those whose command is waiting, or is abandoned and not yet undone.
        spent: Those that are to be closed.
        refused_until_s: Number no command before this time, because the server refused one.
        is_closed: The client is closing, so no command may begin.
        wake: Called when the background worker has something to do.
    """

    def __init__(self, ttl_ms: int) -> None:
        self.ttl_ms = ttl_ms
        self.idle: dict[WaitSession, bool] = {}
        self.busy: dict[WaitSession, bool] = {}
        self.spent: deque[WaitSession] = deque()
        self.refused_until_s = float("-inf")
        self.is_closed = False
        self.wake: Callable[[], object] = lambda: None

    def take_idle(self, now_s: float) -> WaitSession | None:
        """Return a session that is far from expiring, if there is one."""
        with suppress(KeyError):
            while True:
                session, _ = self.idle.popitem()
                if now_s < session.renewed_s + self.ttl_ms / 2000:
                    return session
        return None

    def release(self, session: WaitSession) -> None:
        """Record that no copy of a session's command can have any further effect.

        After an abandoned command it is not reused, so that no late return undoes another.
        """
        if not self.busy.pop(session, False):
            return
        if session.number < _WAITS_MAX and not session.claim.is_abandoned:
            self.idle[session] = True
        else:
            self.spent.append(session)
            self.wake()

    def abandoned(self) -> list[WaitSession]:
        """Return the sessions whose commands must be undone, the latest first."""
        return [session for session in reversed(self.busy.copy()) if session.claim.is_abandoned]

    def close(self) -> None:
        """Abandon the commands that are still waiting."""
        self.is_closed = True
        for session in self.busy.copy():
            session.claim.abandon()


class SharedSessions:
    """Session state shared by all callers of a client.

    Args:
        deadline_s: The client's call deadline.

    Attributes:
        ttl_ms: TTL of new sessions.
        current: The session for new writes, or None.
        opening: Callers that want to open a session, in order of arrival.
        refused_until_s: Open no session before this time, because the server refused one.
        wake: Called when a write is abandoned.
        keeper: Identifies the active background worker.
        waits: The sessions of blocking commands.
    """

    def __init__(self, deadline_s: float) -> None:
        self.ttl_ms = min(TTL_MS_MAX, max(TTL_MS_MIN, int(min(deadline_s, 1e6) * 2000)))
        self.current: ClientSession | None = None
        self.opening: dict[object, None] = {}
        self.refused_until_s = float("-inf")
        self.wake: Callable[[], object] = lambda: None
        self.keeper: object = None
        self.waits = WaitSessions(self.ttl_ms)
        self._outcomes: dict[tuple[int, int], Outcome] = {}

    def may_open(self, caller: object) -> bool:
        """Whether this caller should open the session: there is none, and it is first in line."""
        return self.current is None and next(iter(tuple(self.opening)), None) == caller

    def forget(self, session: ClientSession) -> None:
        """Stop using an expired session for new writes."""
        if self.current is session:
            self.current = None

    def outcome(self, session_id: int, number: int) -> Outcome | None:
        """Return the remembered outcome of a write, or None."""
        return self._outcomes.get((session_id, number))

    def settle(self, session_id: int, number: int, outcome: Outcome) -> None:
        """Record the outcome of an abandoned write, evicting the oldest outcomes."""
        self._outcomes[session_id, number] = outcome
        for old in tuple(self._outcomes)[:-OUTCOMES_MAX]:
            self._outcomes.pop(old, None)
        session = self.current
        if session is not None and session.id == session_id:
            session.settle(number)


def outcome_of(reply: object) -> Outcome | RequestError:
    """Convert a KV OUTCOME reply to an `Outcome` or an error."""
    if isinstance(reply, RequestError):
        return reply
    if isinstance(reply, list) and reply == [b"fenced"]:
        return Outcome(applied=False)
    if isinstance(reply, list) and len(reply) == 2 and reply[0] == b"applied":
        return Outcome(applied=True, result=reply[1])
    return OutcomeUnknownError("unexpected reply to KV OUTCOME")


def reply_of(outcome: Outcome) -> object:
    """Convert a write's `Outcome` to the reply or error that its caller receives."""
    return outcome.result if outcome.applied else NotAppliedError(FENCED)


def named(error: RequestError, request: NumberedRequest) -> RequestError:
    """Return `error` as an unknown-outcome error that names the write's session and number."""
    if isinstance(error, DefiniteError):
        error = OutcomeUnknownError(str(error))
    error.session = request.session.id
    error.number = request.number
    return error
