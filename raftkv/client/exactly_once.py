"""Exactly-once writes: retried until a reply arrives, but executed only once.

Wraps the retry loop of `client.retry_policy`. It opens a session at the first write and numbers
each write. Every numbered write ends in one of three ways: with its reply; shortly before the
deadline, with the result of `KV OUTCOME`, which fences a write that was not executed; or with an
error that carries the number, so the caller can ask later. Blocking commands go to `client.waits`.

Invariant: a write that raises a definite error was not executed and never will be, even if a copy
is still in flight. A rejection is therefore definite only if no earlier copy has an unknown
outcome.

No I/O. Each client's keeper runs `background_steps`, which sends keepalives and resolves unknown
outcomes.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Final

from raftkv.client import read_levels as reads
from raftkv.client import waits
from raftkv.client.read_levels import ReadOptions
from raftkv.client.replies import decoded
from raftkv.client.retry_policy import (
    AFTER_UNKNOWN,
    Conversation,
    Pause,
    Request,
    is_retryable,
)
from raftkv.client.sessions import (
    REFUSED_S,
    RESULT_TOO_LARGE,
    SESSION_EXPIRED,
    TOO_MANY_SESSIONS,
    UNSUPPORTED_S,
    ClientSession,
    NumberedRequest,
    Outcome,
    SharedSessions,
    is_decided,
    is_expired,
    named,
    outcome_of,
    reply_of,
)
from raftkv.client.topology import Route
from raftkv.client.waits import KEEPALIVE_SHARE, RETRY_S, Step, outcome_request
from raftkv.errors import (
    CommandError,
    DefiniteError,
    IndefiniteError,
    NotAppliedError,
    OutcomeUnknownError,
    RequestError,
)

# Maximum number of writes in one chunk of a pipeline, so that several callers fit into the
# session's window.
CHUNK_WRITES_MAX: Final = 1024
# Share of the deadline that is reserved for KV OUTCOME.
RESERVE_SHARE: Final = 0.1
RESERVE_S_MAX: Final = 1.0
# Poll interval while another caller opens the session or the window is full.
_WAIT_S: Final = 0.002

# Timeout of each background request.
BACKGROUND_REQUEST_S_MAX: Final = 5.0


class _Context:
    """State shared by all the chunks into which a long pipeline is split."""

    def __init__(
        self,
        sessions: SharedSessions,
        ordinary: Callable[[Sequence[Request | NumberedRequest], float], Conversation],
        end_s: float,
        clock: Callable[[], float],
        caller: object,
    ) -> None:
        self.sessions = sessions
        self.caller = caller
        self.ordinary = ordinary
        self.end_s = end_s
        self.reserve_s = min(RESERVE_S_MAX, max(0.0, end_s - clock()) * RESERVE_SHARE)
        self.clock = clock


def converse(
    sessions: SharedSessions | None,
    reading: ReadOptions | None,
    route: Route,
    requests: Sequence[Request],
    *,
    end_s: float,
    reach_s_max: float,
    clock: Callable[[], float],
    rand: Callable[[], float],
    caller: object,
) -> Conversation:
    """Send requests and collect their replies, executing each write exactly once.

    Args:
        sessions: The client's session state; None to send writes unnumbered, at most once.
        reading: See `read_levels.converse`.
        route: Cluster topology. Writes are not numbered if it is pinned, or if a request changes
            connection state, as MULTI does.
        requests: At least one request.
        end_s: See `retry_policy.converse`.
        reach_s_max: See `retry_policy.converse`.
        clock: See `retry_policy.converse`.
        rand: See `retry_policy.converse`.
        caller: Identifies the caller; a signal handler shares it with the call it interrupted.

    Returns:
        The reply or `RequestError` of each request. The `IndefiniteError` of a numbered write
        carries its session and number.
    """

    def ordinary(asked: Sequence[Request | NumberedRequest], until_s: float) -> Conversation:
        return reads.converse(
            reading, route, asked,
            end_s=until_s, reach_s_max=reach_s_max, clock=clock, rand=rand,
        )  # fmt: skip

    if (
        sessions is None
        or route.pinned
        or not any(request.once or request.takes for request in requests)
        or any(request.stateful for request in requests)
    ):
        return (yield from ordinary(requests, end_s))
    context = _Context(sessions, ordinary, end_s, clock, caller)
    if len(requests) == 1:
        return (yield from _converse_chunk(context, requests))
    results: list[object] = []
    for chunk in _chunks(requests):
        if any(isinstance(result, IndefiniteError) for result in results):
            results += [NotAppliedError(AFTER_UNKNOWN) for _ in chunk]
        elif results and is_retryable(results[-1]):
            # No request may overtake one that has found no leader.
            results += [results[-1] for _ in chunk]
        else:
            results += yield from _converse_chunk(context, chunk)
    return results


def _chunks(requests: Sequence[Request]) -> Generator[Sequence[Request]]:
    """Split a pipeline into chunks of at most `CHUNK_WRITES_MAX` writes; a wait goes alone."""
    first = count = 0
    for position, request in enumerate(requests):
        is_at_wait = position > 0 and (request.takes or requests[position - 1].takes)
        if is_at_wait or (request.once and count == CHUNK_WRITES_MAX):
            yield requests[first:position]
            first, count = position, 0
        count += request.once
    yield requests[first:]


def _converse_chunk(context: _Context, requests: Sequence[Request]) -> Conversation:
    if requests[0].takes:
        return (yield from waits.converse(
            context.sessions.waits, requests[0], context.ordinary,
            end_s=context.end_s, reserve_s=context.reserve_s, clock=context.clock,
        ))  # fmt: skip
    if not any(request.once for request in requests):
        return (yield from context.ordinary(requests, context.end_s))
    while True:
        session = yield from _session(context)
        if session is None:
            return (yield from context.ordinary(requests, context.end_s))
        if isinstance(session, RequestError):
            return [session for _ in requests]
        numbers: list[int] = []
        try:
            if not (yield from _take_numbers(context, session, requests, numbers)):
                return [NotAppliedError("too many pending writes") for _ in requests]
            following = iter(numbers)
            numbered = [
                NumberedRequest(session, next(following), one.arguments) if one.once else one
                for one in requests
            ]
            results = yield from _execute(context, session, numbered)
        finally:
            # A cancelled caller leaves unfinished numbers. Record them first, because a signal
            # handler that raises can abort the next line.
            session.left.append(numbers)
            session.collect_abandoned(context.sessions.wake)
        if not _needs_new_session(requests, results):
            break
    if len(requests) == 1 and _is_too_large(results[0]):
        # The write was certainly not executed, so send it again without a number.
        return (yield from context.ordinary(requests, context.end_s))
    return results


def _needs_new_session(requests: Sequence[Request], results: Sequence[object]) -> bool:
    """Whether all writes were rejected because the session had already expired."""
    for request, result in zip(requests, results, strict=True):
        if not request.once:
            if not request.reads:
                return False
        elif not isinstance(result, NotAppliedError) or str(result) != SESSION_EXPIRED:
            return False
    return True


def _is_too_large(result: object) -> bool:
    return isinstance(result, NotAppliedError) and str(result).startswith(RESULT_TOO_LARGE)


def _session(context: _Context) -> Step:
    """Return the exactly-once session, None if none is used, or the error from opening it."""
    sessions = context.sessions
    while context.clock() < context.end_s:
        if context.clock() < sessions.refused_until_s:
            return None
        session = sessions.current
        if session is not None:
            return session
        try:
            sessions.opening[context.caller] = None
            if sessions.may_open(context.caller):
                return (yield from _open(context))
            yield Pause(_WAIT_S)
        finally:
            sessions.opening.pop(context.caller, None)
    return NotAppliedError("no session was opened before the deadline")


def _open(context: _Context) -> Step:
    sessions = context.sessions
    asked_s = context.clock()
    (reply,) = yield from context.ordinary([waits.open_request(sessions.ttl_ms)], context.end_s)
    if isinstance(reply, int):
        # A signal handler may have opened another one meanwhile.
        sessions.current = sessions.current or ClientSession(reply, asked_s)
        return sessions.current
    if isinstance(reply, NotAppliedError) and str(reply) == TOO_MANY_SESSIONS:
        sessions.refused_until_s = context.clock() + REFUSED_S
        return None
    if isinstance(reply, CommandError) and reply.code == "ERR":
        sessions.refused_until_s = context.clock() + UNSUPPORTED_S
        return None
    if isinstance(reply, DefiniteError):
        return reply
    return NotAppliedError(f"no session was opened: {reply}")


def _take_numbers(
    context: _Context, session: ClientSession, requests: Sequence[Request], numbers: list[int]
) -> Step:
    """Allocate a sequence number for each write, and append them to `numbers`.

    Waits while too many earlier writes are unfinished, and returns False at the deadline.
    """
    session.take(sum([request.once for request in requests]), numbers)
    while not session.admits(numbers[-1]):
        if context.clock() >= context.end_s:
            for number in numbers:
                session.finish(number)
            return False
        yield Pause(_WAIT_S)
    return True


def _execute(
    context: _Context, session: ClientSession, requests: Sequence[Request | NumberedRequest]
) -> Conversation:
    """Send the requests, then query the outcome of writes that got no definite reply."""
    sent_s = context.clock()
    results = yield from context.ordinary(requests, context.end_s - context.reserve_s)
    unresolved: list[int] = []
    for position, (request, result) in enumerate(zip(requests, results, strict=True)):
        if not isinstance(request, NumberedRequest):
            continue
        if is_expired(result):
            context.sessions.forget(session)
            results[position] = _expired(request)
        elif is_decided(result):
            session.renewed_s = max(session.renewed_s, sent_s)
        elif request.is_uncertain:
            unresolved.append(position)
            continue
        request.finish()
    if unresolved:
        yield from _resolve(context, requests, results, unresolved)
    return results


def _expired(request: NumberedRequest) -> RequestError:
    if request.is_uncertain:
        return named(OutcomeUnknownError(SESSION_EXPIRED), request)
    return NotAppliedError(SESSION_EXPIRED)


def _resolve(
    context: _Context,
    requests: Sequence[Request | NumberedRequest],
    results: list[object],
    unresolved: list[int],
) -> Step:
    """Ask the cluster whether the unresolved writes were executed.

    A query also prevents a write from executing later. The writes are queried last to first, so
    that no write can execute after an earlier one was prevented.
    """
    waiting: list[tuple[int, NumberedRequest]] = []
    for position in reversed(unresolved):
        request = requests[position]
        assert isinstance(request, NumberedRequest)
        waiting.append((position, request))
        results[position] = named(_as_error(results[position]), request)
    asked = [outcome_request(request.session.id, request.number) for _, request in waiting]
    replies = yield from context.ordinary(asked, context.end_s)
    for (position, request), reply in zip(waiting, replies, strict=True):
        outcome = outcome_of(reply)
        if isinstance(outcome, Outcome):
            if request.args[0].upper() == b"FT.DROPINDEX" and reply_of(outcome) == b"OK":
                continue  # Its own reply would also say that the documents are deleted.
            results[position] = reply_of(outcome)
            request.finish()
        elif is_expired(outcome):
            results[position] = named(outcome, request)
            context.sessions.forget(request.session)
            request.finish()


def _as_error(result: object) -> RequestError:
    assert isinstance(result, RequestError)
    return result


# ---------------------------------------------------------------- Client.outcome


def write_of(error: RequestError) -> tuple[int, int]:
    """Return the session id and sequence number of the write that raised `error`.

    Raises:
        ValueError: The error did not come from a numbered write.
    """
    if error.session is None or error.number is None:
        raise ValueError(
            "cannot look up the outcome: the error did not come from an exactly-once write"
        )
    return error.session, error.number


def known_outcome(sessions: SharedSessions | None, write: tuple[int, int]) -> Outcome | None:
    """Return a write's outcome if it has already been resolved, else None."""
    return None if sessions is None else sessions.outcome(*write)


def decoded_outcome(outcome: Outcome, *, decode: bool) -> Outcome:
    """Apply the client's `decode` option to an outcome."""
    return outcome._replace(result=decoded(outcome.result)) if decode else outcome


def learn_outcome(
    sessions: SharedSessions | None, write: tuple[int, int], reply: object
) -> Outcome:
    """Record and return a write's outcome from a KV OUTCOME reply.

    Raises:
        RequestError: The reply is an error, and the outcome is still unknown.
    """
    outcome = outcome_of(reply)
    if isinstance(outcome, RequestError):
        # The background worker or another caller may have settled and freed the number.
        known = known_outcome(sessions, write)
        if known is None:
            raise outcome
        return known
    if sessions is not None:
        sessions.settle(*write, outcome)
    return outcome


def background_steps(
    sessions: SharedSessions, clock: Callable[[], float]
) -> Generator[Request | Pause, object]:
    """Keep the sessions alive, and find out the outcome of writes that their callers abandoned.

    This frees their sequence numbers. The generator yields either a request, and then receives its
    reply, or a pause, which ends early when a write is abandoned.
    """
    while True:
        keepalive_s = sessions.ttl_ms / 1000 * KEEPALIVE_SHARE
        pause_s = yield from waits.tend(sessions.waits, clock)
        session = sessions.current
        if session is None:
            yield Pause(pause_s)
            continue
        number = session.next_given_up()
        due_s = session.renewed_s + keepalive_s - clock()
        if number is not None:
            outcome = outcome_of((yield outcome_request(session.id, number)))
            if isinstance(outcome, Outcome):
                sessions.settle(session.id, number, outcome)
            elif is_expired(outcome):
                session.settle(number)
            else:
                yield Pause(RETRY_S)
        elif due_s <= 0:
            asked_s = clock()
            reply = yield waits.keepalive_request(session.id)
            if reply == 1:
                session.renewed_s = asked_s
            elif reply == 0:
                sessions.forget(session)
            else:
                yield Pause(RETRY_S)
        else:
            yield Pause(min(due_s, pause_s))
