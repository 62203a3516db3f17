"""Blocking commands that take something: executed once, and undone if no caller gets the reply.

Each waits in a session of its own, so that it holds up no other write, however long it takes. The
sessions are reused, and the client's keeper renews them.

Invariants:
* A wait is either delivered to its caller or abandoned, never both. Only an abandoned one is
  undone, and its error names no number by which anyone could still fetch the result.
* A reply without an element leaves the number unused. If an earlier copy may still execute, that
  reply counts only once the number is fenced.

No I/O. `client.sessions` has the state.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Sequence
from typing import Any, Final

from raftkv.client.calls import with_timeout
from raftkv.client.retry_policy import (
    CLOSED,
    CLOSED_DURING_CALL,
    Conversation,
    Exchange,
    ExchangeResult,
    Pause,
    Request,
)
from raftkv.client.sessions import (
    FENCED,
    REFUSED_S,
    RESULT_TOO_LARGE,
    TOO_MANY_SESSIONS,
    UNSUPPORTED_S,
    NumberedRequest,
    Outcome,
    WaitSession,
    WaitSessions,
    is_expired,
    outcome_of,
)
from raftkv.errors import (
    CommandError,
    ConnectFailedError,
    ConnectionLostError,
    DefiniteError,
    IndefiniteError,
    NotAppliedError,
    OutcomeUnknownError,
    RequestError,
)

Ordinary = Callable[[Sequence[Request | NumberedRequest], float], Conversation]
Step = Generator[Exchange | Pause, ExchangeResult, Any]

# Send a keepalive when this share of a session's TTL has passed.
KEEPALIVE_SHARE: Final = 1 / 3
RETRY_S: Final = 1.0
# How a cluster refuses a numbered wait before version 9.
_NOT_WRAPPED: Final = "KV ONCE must wrap"
# A request that is sent this soon keeps its timeout.
_AT_ONCE_S: Final = 0.05


class _Timeout:
    """The timeout of a blocking request, which all its copies share."""

    def __init__(self, request: Request, clock: Callable[[], float]) -> None:
        self._request = request
        self._clock = clock
        self._began_s = clock()

    def rest(self) -> Request:
        """Return the request with the time that it has left."""
        request, waited_s = self._request, self._clock() - self._began_s
        if not request.waits_s or waited_s < _AT_ONCE_S:
            return request
        return with_timeout(request, request.waits_s - waited_s)


class _NumberedWait(NumberedRequest):
    """A blocking command with the current number of its session."""

    __slots__ = ("_timeout",)

    def __init__(self, session: WaitSession, timeout: _Timeout) -> None:
        super().__init__(session, session.number, ())
        self._timeout = timeout

    @property
    def waits_s(self) -> float:
        return self._timeout.rest().waits_s or math.inf

    @property
    def arguments(self) -> tuple[bytes, ...]:
        number, inner = b"%d" % self.number, self._timeout.rest().arguments
        return (b"KV", b"ONCE", self.session.encoded_id, number, number, *inner)


def converse(
    waits: WaitSessions,
    request: Request,
    ordinary: Ordinary,
    *,
    end_s: float,
    reserve_s: float,
    clock: Callable[[], float],
) -> Conversation:
    """Get the reply to a blocking command; `reserve_s` of its time are left to KV OUTCOME."""
    timeout = _Timeout(request, clock)
    while clock() >= waits.refused_until_s:
        session = waits.take_idle(clock()) or (yield from _open(waits, ordinary, end_s, clock))
        if session is None:
            break
        if isinstance(session, RequestError):
            return [session]
        claim = session.begin()
        try:
            waits.busy[session] = True
            if waits.is_closed:
                raise ConnectFailedError(CLOSED)
            wait = _NumberedWait(session, timeout)
            reply, is_known = yield from _execute(wait, ordinary, end_s, reserve_s)
            if not is_known:
                return [reply]
            if not claim.deliver() and reply is not None:
                raise ConnectionLostError(CLOSED_DURING_CALL)
        finally:
            if claim.abandon():
                waits.wake()
        if is_expired(reply):
            waits.busy.pop(session, None)
            if wait.is_uncertain:
                return [reply]
            continue
        waits.release(session)
        if (refused_s := _refusal_s(reply)) is None:
            return [reply]
        waits.refused_until_s = clock() + refused_s
        break
    return (yield from ordinary([timeout.rest()], end_s))


def _open(
    waits: WaitSessions, ordinary: Ordinary, end_s: float, clock: Callable[[], float]
) -> Step:
    """Return a new session, None if the wait must do without, or the error."""
    asked_s = clock()
    (reply,) = yield from ordinary([open_request(waits.ttl_ms)], end_s)
    if isinstance(reply, int):
        return WaitSession(reply, asked_s)
    if isinstance(reply, NotAppliedError) and str(reply) == TOO_MANY_SESSIONS:
        waits.refused_until_s = clock() + REFUSED_S
        return None
    if isinstance(reply, CommandError) and reply.code in ("ERR", "NOPERM"):
        waits.refused_until_s = clock() + UNSUPPORTED_S
        return None
    if isinstance(reply, DefiniteError):
        return reply
    return NotAppliedError(f"no session was opened: {reply}")


def _execute(wait: _NumberedWait, ordinary: Ordinary, end_s: float, reserve_s: float) -> Step:
    """Return the reply or error, and whether no more can be learned about the outcome."""
    (reply,) = yield from ordinary([wait], end_s - reserve_s)
    is_empty = reply is None or isinstance(reply, RequestError)
    if not (is_empty and wait.is_uncertain) or is_expired(reply):
        return reply, True
    (answer,) = yield from ordinary([outcome_request(wait.session.id, wait.number)], end_s)
    outcome = outcome_of(answer)
    if not isinstance(outcome, Outcome):
        is_indefinite = isinstance(reply, IndefiniteError)
        return (reply if is_indefinite else OutcomeUnknownError(str(outcome))), False
    if outcome.applied:
        return outcome.result, True
    # A wait without a timeout ends with the error of the call's deadline.
    is_fenced = isinstance(reply, IndefiniteError) and wait.waits_s < math.inf
    return (NotAppliedError(FENCED) if is_fenced else reply), True


def _refusal_s(reply: object) -> float | None:
    """If the command must be sent without a number, return for how long later ones must too."""
    if isinstance(reply, NotAppliedError):
        return 0.0 if str(reply).startswith(RESULT_TOO_LARGE) else None
    if not isinstance(reply, CommandError):
        return None
    if reply.code == "NOPERM" and "'kv|once'" in str(reply):
        return UNSUPPORTED_S
    return REFUSED_S if _NOT_WRAPPED in str(reply) else None


def tend(waits: WaitSessions, clock: Callable[[], float]) -> Generator[Request, object, float]:
    """Undo abandoned waits, and renew or close sessions; return when to do that again."""
    keepalive_s = pause_s = waits.ttl_ms / 1000 * KEEPALIVE_SHARE
    for session in waits.abandoned():
        if not note_return(waits, session, (yield return_request(session))):
            pause_s = RETRY_S
    for session in (*waits.busy.copy(), *waits.idle.copy()):
        asked_s = clock()
        if (due_s := session.renewed_s + keepalive_s - asked_s) > 0:
            pause_s = min(pause_s, due_s)
        elif not session.was_used and waits.idle.pop(session, False):
            yield close_request(session.id)
        elif (reply := (yield keepalive_request(session.id))) == 1:
            session.renewed_s, session.was_used = asked_s, False
        elif reply == 0:
            # Its caller, if any, is told by the cluster.
            waits.idle.pop(session, None)
            waits.busy.pop(session, None)
        else:
            pause_s = min(pause_s, RETRY_S)
    while waits.spent:
        yield close_request(waits.spent.popleft().id)
    return pause_s


def note_return(waits: WaitSessions, session: WaitSession, reply: object) -> bool:
    """Record the reply to `return_request`; return False if that must be sent again."""
    if isinstance(reply, int):
        waits.release(session)
    elif isinstance(reply, CommandError) or is_expired(reply):
        waits.busy.pop(session, None)
    else:
        return False
    return True


def _session_request(*words: bytes) -> Request:
    return Request((b"KV", b"SESSION", *words), reads=False, stateful=False, repeats=True)


def open_request(ttl_ms: int) -> Request:
    """It is safe to retry: a session whose reply was lost is never used, and expires."""
    return _session_request(b"OPEN", b"TTL", b"%d" % ttl_ms)


def keepalive_request(session_id: int) -> Request:
    return _session_request(b"KEEPALIVE", b"%d" % session_id)


def close_request(session_id: int) -> Request:
    return _session_request(b"CLOSE", b"%d" % session_id)


def return_request(session: WaitSession) -> Request:
    """Build the request that fences a session's wait, and puts back what it has popped."""
    request = _session_request(b"RETURN", session.encoded_id, b"%d" % session.number)
    return request._replace(resolves_write=True)


def outcome_request(session_id: int, number: int) -> Request:
    """Build the idempotent KV OUTCOME request that determines whether a write was executed."""
    args = (b"KV", b"OUTCOME", b"%d" % session_id, b"%d" % number)
    return Request(args, reads=False, stateful=False, repeats=True, resolves_write=True)
