"""Retry policy: which node to try next, what to resend, and when to give up.

`converse` is a generator without I/O (a "conversation"). It yields an `Exchange` (send bytes to a
node and read the replies) or a `Pause`, and receives the result. Both clients only perform these
effects, so they retry identically.

Invariants:

* A request is resent only if it was certainly not executed (it was rejected or never sent) or is
  safe to repeat (a read or a numbered write). Any other write with an unknown outcome ends with an
  `IndefiniteError`.
* Pipeline order is preserved: a command is resent only together with all later commands, and never
  after one whose outcome is unknown.
* Every conversation ends by its deadline, with the last known error. The refusal of a resent write
  does not replace the `IndefiniteError` of an earlier attempt.

Source: design of redirects in Redis Cluster; the distinction of definite and indefinite errors
follows Maelstrom's protocol.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Generator, Sequence
from typing import NamedTuple

from raftkv.client.protocol import encode_request, split_address
from raftkv.client.replies import to_mapping
from raftkv.client.sessions import (
    FENCED,
    RESULT_TOO_LARGE,
    TOO_MANY_SESSIONS,
    NumberedRequest,
    is_expired,
    note_replies,
)
from raftkv.client.topology import Roles, Route
from raftkv.errors import (
    CommandError,
    ConnectFailedError,
    ConnectionLostError,
    DeadlineExceededError,
    IndefiniteError,
    NoLeaderError,
    NotAppliedError,
    NotLeaderError,
    OutcomeUnknownError,
    ProtocolError,
    RequestError,
)

DEADLINE_S_DEFAULT = 10.0
# Timeout to connect and log in. It doubles for a node each time that it expires during a call:
# otherwise a crowd of clients could keep an overloaded node busy with attempts that they abandon.
CONNECT_S_MAX = 1.0
_SLOW_CONNECT_S_MAX = 4.0
# Timeout of a login at a node that has just replied, and its error; see `Route.waits_for_login`.
LOGIN_S_MAX = 5.0
SLOW_LOGIN = "the node runs, but did not complete the login in time"
# A server replies within 4 s, so a read that takes longer is retried on another node.
READ_REPLY_S_MAX = 5.0
BACK_OFF_S_FIRST = 0.02
BACK_OFF_S_MAX = 0.5
# Attempts without backoff. A dead node or a few redirects should add no delay, but two nodes that
# redirect to each other must not cause a tight loop.
FREE_TRIES_AT_FIRST = 3
FREE_TRIES_AFTER_PAUSE = 2
# A live node replies to RAFT STATUS immediately.
PROBE_S_MAX = 1.0
# How often a long wait checks that it is still of use, and its error if it is not.
WAIT_CHECK_S = 1.0
WAIT_LEFT = "stopped waiting for the reply"

# Error texts for calls in progress when the client is closed, and for later calls.
CLOSED_DURING_CALL = "the client was closed"
CLOSED = "the client is closed"
WRONG_LOOP = (
    "the client belongs to another event loop, which is still open; create one AsyncClient in "
    "each loop, or use Client"
)
# Retrying within one request's deadline does not help against these errors.
AFTER_UNKNOWN = "earlier command unknown"
_FINAL_REASONS = ("disk full", AFTER_UNKNOWN, FENCED, RESULT_TOO_LARGE, TOO_MANY_SESSIONS)
# Errors that may be caused by nodes being down.
_UNANSWERED = (ConnectFailedError, ConnectionLostError, DeadlineExceededError, NoLeaderError)
_BEFORE_CLOSING = (OutcomeUnknownError, NotLeaderError)
_NO_CLUSTER = "cluster support disabled"
_TRANSIENT_CODES = frozenset({"TRYAGAIN", "LOADING"})


class ExchangeStatus(enum.Enum):
    """How a request-reply round trip to a node ended."""

    COMPLETE = "complete"  # all replies arrived
    UNREACHABLE = "unreachable"  # nothing was sent
    LOST = "lost"  # the connection closed before the last reply
    TIMED_OUT = "timed out"  # the replies did not arrive in time


class Exchange(NamedTuple):
    """Yielded to have the client send `payload` to `address` and read `reply_count` replies.

    Attributes:
        reply_s_max: Timeout for all replies, in seconds.
        reusable: Whether the connection may serve another call afterwards.
        connect_s_max: How much of `reply_s_max` a new connection may take.
        may_leave: It is a long wait that can be resent, so it should end once another node leads.
    """

    address: str
    payload: bytes
    reply_count: int
    reply_s_max: float
    reusable: bool
    connect_s_max: float = CONNECT_S_MAX
    may_leave: bool = False


class Pause(NamedTuple):
    """Yielded to have the client sleep."""

    seconds: float


class ExchangeResult(NamedTuple):
    """The replies received from a node, in order; possibly fewer than expected."""

    fate: ExchangeStatus
    replies: Sequence[object] = ()
    detail: str = ""

    @property
    def has_reached_node(self) -> bool:
        """Whether the requests were sent, or only the login at a running node took too long."""
        return self.fate is not ExchangeStatus.UNREACHABLE or self.detail.endswith(SLOW_LOGIN)


Conversation = Generator[Exchange | Pause, ExchangeResult, list[object]]


class Request(NamedTuple):
    """A command with its retry properties.

    Attributes:
        arguments: Command name and arguments.
        reads: It never modifies data, so it can be resent.
        stateful: It changes the state of its connection.
        once: It is a write that can be numbered for exactly-once execution.
        repeats: It is idempotent.
        waits_s: Timeout of a blocking command, which is added to the deadline.
        resolves_write: It resolves a write that may have been executed, so it is retried for the
            whole deadline.
        takes: It is a blocking command that takes what it returns; see `client.waits`.
    """

    arguments: tuple[bytes, ...]
    reads: bool
    stateful: bool
    once: bool = False
    repeats: bool = False
    waits_s: float = 0.0
    resolves_write: bool = False
    takes: bool = False

    @property
    def repeatable(self) -> bool:
        """Whether the request is safe to resend even if it may already have been executed."""
        return self.reads or self.repeats


def _slots_query(route: Route) -> tuple[bytes, ...]:
    """Return the request that lists the members; a node in standalone mode refuses CLUSTER."""
    return (b"HELLO" if route.is_standalone else b"CLUSTER", b"SLOTS")


def handshake(route: Route) -> tuple[bytes, int]:
    """Return the first requests of a new connection, and the number of replies to expect."""
    login = () if route.login is None else (b"AUTH", *route.login)
    requests = [(b"HELLO", b"3", *login), _slots_query(route)]
    if route.database:
        requests.insert(1, (b"SELECT", b"%d" % route.database))
    return b"".join(map(encode_request, requests)), len(requests)


def handshake_follow_up(last_reply: object) -> bytes:
    """Return a request whose reply replaces the last one of `handshake`; usually there is none."""
    is_refused = isinstance(last_reply, CommandError) and _NO_CLUSTER in str(last_reply)
    return encode_request((b"HELLO", b"SLOTS")) if is_refused else b""


def accept_handshake(route: Route, address: str, replies: Sequence[object]) -> str | None:
    """Check the replies to `handshake` and learn the members from them.

    Returns:
        The reason why the connection is unusable, or None. A server without RESP3 or cluster
        commands is usable.
    """
    hello, *selected, slots = replies
    if route.login is not None and isinstance(hello, RequestError):
        # Continuing would run commands as a different user.
        return str(hello)
    if selected and isinstance(selected[0], RequestError):
        return str(selected[0])
    if isinstance(hello, RequestError) and "max number of clients" in str(hello):
        return str(hello)
    route.is_standalone = isinstance(hello, dict) and hello.get(b"mode") == b"standalone"
    members, roles = _members_of(slots, reported_by=address)
    if members:
        route.learn(members, leader=members[0], all_members=True)
        is_witness = isinstance(hello, dict) and hello.get(b"role") == b"witness"
        route.learn_roles(roles, address, is_witness=is_witness)
    return None


def with_leader_check(route: Route, exchange: Exchange) -> Exchange:
    """Prepend a CLUSTER SLOTS query to the requests, to find the leader in the same round trip."""
    return exchange._replace(
        payload=encode_request(_slots_query(route)) + exchange.payload,
        reply_count=exchange.reply_count + 1,
    )


def accept_leader_check(
    route: Route, address: str, exchanged: ExchangeResult, now_s: float
) -> ExchangeResult:
    """Learn the leader from the result of `with_leader_check`, and return the other replies."""
    slots = exchanged.replies[0] if exchanged.replies else None
    members, roles = _members_of(slots, reported_by=address)
    if handshake_follow_up(slots):
        route.is_standalone = True
    if members:
        route.learn(members, all_members=True)
        route.learn_roles(roles, address)
        route.prefer(members[0], now_s)
    return exchanged._replace(replies=exchanged.replies[1:])


def refused_login(refusal: str) -> CommandError | None:
    """Return the definite error for a wrong password, or None for any other failure."""
    return CommandError(refusal) if refusal.startswith("WRONGPASS") else None


def _members_of(slots: object, *, reported_by: str) -> tuple[list[str], Roles]:
    """Return the addresses in a reply to CLUSTER SLOTS, the leader first, and the roles."""
    members: list[str] = []
    observers, witnesses = set(), 0
    for ranged in slots if isinstance(slots, list) else ():
        for node in ranged[2:] if isinstance(ranged, list) else ():
            if isinstance(node, list) and len(node) >= 2 and isinstance(node[1], int):
                host = node[0].decode("utf-8", "replace") if isinstance(node[0], bytes) else ""
                host = host or split_address(reported_by)[0]
                members.append(f"{host}:{node[1]}" if ":" not in host else f"[{host}]:{node[1]}")
                metadata = node[3] if len(node) > 3 and isinstance(node[3], dict) else {}
                if metadata.get(b"role") == b"observer":
                    observers.add(members[-1])
                count = metadata.get(b"witnesses")
                if isinstance(count, bytes) and count.isdigit():
                    witnesses = int(count[:2])
    return members, Roles(frozenset(observers), witnesses)


def may_reuse(exchange: Exchange, exchanged: ExchangeResult, *, keep_state: bool) -> bool:
    """Whether a connection may be reused after this round trip.

    A server closes the connection after reporting an unknown outcome, and may close it shortly
    after a redirect; a write sent in between would be lost. With `keep_state` a redirected
    connection is kept anyway, to preserve its state.
    """
    before_closing = OutcomeUnknownError if keep_state else _BEFORE_CLOSING
    return (
        exchanged.fate is ExchangeStatus.COMPLETE
        and (exchange.reusable or keep_state)
        and not any(isinstance(reply, before_closing) for reply in exchanged.replies)
    )


def is_retryable(error: object) -> bool:
    """Whether the request was not executed and a retry may succeed."""
    if isinstance(error, NotLeaderError | NoLeaderError | ConnectFailedError):
        return True
    if isinstance(error, NotAppliedError):
        return not str(error).startswith(_FINAL_REASONS)
    return isinstance(error, CommandError) and error.code in _TRANSIENT_CODES


def back_off_s(attempt: int, rand: float) -> float:
    """Return the delay before a retry: exponential backoff with 50% jitter.

    Args:
        attempt: Number of earlier delays.
        rand: Random number from 0 to 1.
    """
    longest = min(BACK_OFF_S_FIRST * 2.0 ** min(attempt, 16), BACK_OFF_S_MAX)
    return longest * (0.5 + 0.5 * rand)


def converse(
    route: Route,
    requests: Sequence[Request | NumberedRequest],
    *,
    end_s: float,
    reach_s_max: float,
    clock: Callable[[], float],
    rand: Callable[[], float],
) -> Conversation:
    """Get a reply for each request, in order, following the leader.

    Args:
        route: Shared cluster topology, which this function updates.
        requests: At least one request; they are executed in this order.
        end_s: Deadline on `clock`.
        reach_s_max: Give up after this many seconds without reaching any node.
        clock: Returns monotonic seconds.
        rand: Returns random numbers from 0 to 1, for jitter.

    Returns:
        The reply or `RequestError` of each request. The error of a read is always definite.
    """
    unknown: dict[int, IndefiniteError] = {}
    results = yield from _converse(
        route, requests, unknown, end_s=end_s, reach_s_max=reach_s_max, clock=clock, rand=rand
    )
    if not any(isinstance(result, RequestError) for result in results):
        return results
    for position, error in unknown.items():
        if is_retryable(results[position]):
            results[position] = error
    troubles = "" if route.pinned else route.troubles(clock())
    return [
        _explained(result, troubles, reads=request.reads)
        for request, result in zip(requests, results, strict=True)
    ]


def _explained(result: object, troubles: str, *, reads: bool) -> object:
    """Add the known node failures to an error; return any other result unchanged."""
    if troubles and isinstance(result, NotLeaderError):
        return ConnectFailedError(troubles)
    if reads and isinstance(result, IndefiniteError):
        result = ConnectFailedError(str(result))
    if troubles and isinstance(result, _UNANSWERED) and troubles not in str(result):
        known = str(result)
        return type(result)(troubles if known in troubles else f"{known}; {troubles}")
    return result


def _converse(
    route: Route,
    requests: Sequence[Request | NumberedRequest],
    unknown: dict[int, IndefiniteError],
    *,
    end_s: float,
    reach_s_max: float,
    clock: Callable[[], float],
    rand: Callable[[], float],
) -> Conversation:
    """Run `converse`, and record in `unknown` the resent writes that may have been executed."""
    results: list[object] = [
        ConnectFailedError("the deadline passed before anything was sent") for _ in requests
    ]
    first = 0
    tried = False
    pauses = 0
    free_tries = FREE_TRIES_AT_FIRST
    reached_s = clock()
    slow_connects: dict[str, float] = {}
    moved: str | None = None
    while True:
        now_s = clock()
        remaining_s = end_s - now_s
        if remaining_s <= 0 or now_s - reached_s > reach_s_max:
            return results
        rest = requests[first:]
        address = route.choose(now_s)
        gives_up = route.lacks_majority(now_s) and not any(
            request.resolves_write for request in rest
        )
        if gives_up and (yield from _is_without_leader(address, remaining_s)):
            return _without_leader(results, first, route, clock())
        reply_s_max = remaining_s
        if all(request.repeatable for request in rest):
            waits_s = sum([request.waits_s for request in rest])
            reply_s_max = min(remaining_s, READ_REPLY_S_MAX + waits_s)
        reach_left_s = reached_s + reach_s_max - now_s
        connect_s_max = max(CONNECT_S_MAX, min(slow_connects.get(address, 0.0), reach_left_s))
        exchanged = yield Exchange(
            address,
            b"".join([encode_request(request.arguments) for request in rest]),
            len(rest),
            reply_s_max,
            not any(request.stateful for request in rest),
            connect_s_max,
            may_leave=isinstance(rest[0], NumberedRequest) and rest[0].waits_s > 0,
        )
        waited_s = clock() - now_s
        # If the target of a redirect is frozen, the node that named it must be asked again.
        if exchanged.has_reached_node or moved is not None:
            reached_s = clock()
        is_unsent = exchanged.fate is ExchangeStatus.UNREACHABLE
        if is_unsent and tried and clock() >= end_s:
            # The previous error is more informative than this attempt's timeout.
            return results
        if is_unsent and waited_s > CONNECT_S_MAX / 2:
            slow_connects[address] = min(2 * connect_s_max, _SLOW_CONNECT_S_MAX)
        if exchanged.fate is not ExchangeStatus.TIMED_OUT or waited_s >= CONNECT_S_MAX:
            note_liveness(route, address, exchanged, len(rest), clock())
        tried = True
        first = _record(results, first, rest, exchanged)
        unknown.update(_unknown_writes(requests, results, first))
        moved = None if route.pinned else _redirect(results, first, exchanged.fate)
        if moved is not None:
            route.follow(moved, reported_by=address)
        elif exchanged.fate is not ExchangeStatus.COMPLETE or _is_unsettled(results, first):
            route.leave(address)
            if first < len(requests) and isinstance(results[first], NoLeaderError):
                route.named = None
        if first == len(requests) or route.pinned:
            if exchanged.fate is ExchangeStatus.COMPLETE:
                route.answered()
            return results
        # The node was up until the connection was lost, possibly for a whole blocking pop.
        route.unanswered(clock() if exchanged.fate is ExchangeStatus.LOST else now_s, clock())
        quick = moved is not None or (
            exchanged.fate is not ExchangeStatus.COMPLETE and len(route.addresses) > 1
        )
        if quick and free_tries > 0:
            free_tries -= 1
            continue
        yield Pause(min(back_off_s(pauses, rand()), max(0.0, end_s - clock())))
        pauses += 1
        free_tries = FREE_TRIES_AFTER_PAUSE


def _unknown_writes(
    requests: Sequence[Request | NumberedRequest], results: Sequence[object], first: int
) -> dict[int, IndefiniteError]:
    """Return the indefinite errors of the idempotent writes from `first` on, by their positions.

    A `NumberedRequest` remembers its own uncertainty.
    """
    unknown = {}
    for position in range(first, len(requests)):
        request, result = requests[position], results[position]
        if isinstance(result, IndefiniteError) and isinstance(request, Request) and request.repeats:
            unknown[position] = result
    return unknown


def note_liveness(
    route: Route, address: str, exchanged: ExchangeResult, request_count: int, now_s: float
) -> None:
    """Record what a round trip has shown about whether its node is up.

    A pipeline that times out may only be long. If its node hangs, the next connection shows that.
    """
    is_late = exchanged.fate is ExchangeStatus.TIMED_OUT
    if not exchanged.has_reached_node or (is_late and request_count == 1):
        route.note(address, exchanged.detail, now_s)
    elif exchanged.replies or not is_late:
        route.note(address, "", now_s)


def _is_without_leader(
    address: str, remaining_s: float
) -> Generator[Exchange, ExchangeResult, bool]:
    """Return True if the node replies that it knows no leader."""
    request = encode_request((b"RAFT", b"STATUS"))
    exchanged = yield Exchange(address, request, 1, min(remaining_s, PROBE_S_MAX), reusable=True)
    try:
        return not to_mapping(exchanged.replies[0])["raft_leader_id"]
    except IndexError, KeyError, ProtocolError:
        return False


def _without_leader(results: list[object], first: int, route: Route, now_s: float) -> list[object]:
    """Fail the remaining requests with `NoLeaderError`, keeping indefinite errors."""
    error = NoLeaderError(f"no leader; {route.troubles(now_s)}")
    return results[:first] + [
        result if isinstance(result, IndefiniteError) else error for result in results[first:]
    ]


def _redirect(results: Sequence[object], first: int, fate: ExchangeStatus) -> str | None:
    """Return the redirect address if the first request to retry got MOVED."""
    if fate is ExchangeStatus.COMPLETE and first < len(results):
        refusal = results[first]
        if isinstance(refusal, NotLeaderError):
            return refusal.address
    return None


def _is_unsettled(results: Sequence[object], first: int) -> bool:
    """Whether the node rejected a request temporarily or lost leadership while serving it."""
    return first < len(results) or isinstance(results[-1], IndefiniteError | NotAppliedError)


def _record(
    results: list[object],
    first: int,
    rest: Sequence[Request | NumberedRequest],
    exchanged: ExchangeResult,
) -> int:
    """Store the replies of one round trip in `results`.

    Returns:
        The index of the first request to resend, or the number of requests if there is none.
    """
    end = first + len(rest)
    answered = min(first + len(exchanged.replies), end)
    results[first:answered] = exchanged.replies[: answered - first]
    unanswered = rest[answered - first :]
    repeatable = [
        _may_repeat(request, result)
        for request, result in zip(rest, results[first:answered], strict=False)
    ]
    if unanswered:
        sent = exchanged.fate is not ExchangeStatus.UNREACHABLE
        # Commands after the lost one may have been executed too, so the unanswered tail is resent
        # only if all of it is repeatable.
        resendable = not sent or all(request.repeatable for request in unanswered)
        for position in range(answered, end):
            results[position] = _failure(exchanged)
        repeatable += [resendable] * len(unanswered)
    # A follower rejects invalid commands itself and redirects the rest, so such errors do not
    # prevent a retry. After MULTI they do, because they abort the transaction.
    passes = not any(request.stateful for request in rest)
    again = end
    while again > first and (
        repeatable[again - first - 1] or (passes and isinstance(results[again - 1], CommandError))
    ):
        again -= 1
    while again < end and not repeatable[again - first]:
        again += 1
    if any(isinstance(result, IndefiniteError) for result in results[:again]):
        again = end
    # Keep the sequence number of a write that will be resent unfinished.
    noted = [
        position
        for position in range(first, end)
        if position < again or repeatable[position - first]
    ]
    note_replies((rest[one - first] for one in noted), (results[one] for one in noted))
    return again


def _may_repeat(request: Request | NumberedRequest, reply: object) -> bool:
    """Whether a request with this reply may be resent, together with all later ones."""
    if isinstance(reply, IndefiniteError):
        return request.repeatable and not is_expired(reply)
    after_unknown = isinstance(reply, NotAppliedError) and str(reply) == AFTER_UNKNOWN
    return after_unknown or is_retryable(reply)


def _failure(exchanged: ExchangeResult) -> RequestError:
    """Return the error of a request that got no reply."""
    if exchanged.fate is ExchangeStatus.UNREACHABLE:
        return ConnectFailedError(exchanged.detail)
    if exchanged.fate is ExchangeStatus.TIMED_OUT:
        return DeadlineExceededError(exchanged.detail or "no reply before the deadline")
    return ConnectionLostError(exchanged.detail or "the connection ended before the reply")
