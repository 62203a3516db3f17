"""Client-selected read levels and read-your-writes views.

`ReadOptions` holds the level and the token. A lease read goes to the last known leader; bounded
and stale reads go round-robin to the first reachable node. If that node cannot serve the read, the
client falls back to a linearizable read, whatever the nodes' default level. So a read is never
weaker than requested, and a lagging node only adds latency.

The view of `Client.session` passes a token from each reply to the next request, so reads from any
node are monotonic and see the view's writes. A token covers a write only if both replies came on
the same connection; otherwise the next read goes to the leader.

No I/O. The fallback path is client.retry_policy.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Generator, Sequence
from typing import Any, Literal

from raftkv.client import retry_policy
from raftkv.client.protocol import encode_request
from raftkv.client.retry_policy import (
    Conversation,
    Exchange,
    ExchangeResult,
    ExchangeStatus,
    Pause,
    Request,
)
from raftkv.client.sessions import NumberedRequest
from raftkv.client.topology import Route
from raftkv.errors import NotAppliedError, RequestError

Level = Literal["linearizable", "lease", "bounded", "stale"]

_TOKEN = Request((b"RAFT", b"TOKEN"), reads=True, stateful=False)
_LINEARIZABLE = encode_request((b"RAFT", b"READS", b"LINEARIZABLE"))
_DEFAULT = (b"RAFT", b"READS", b"DEFAULT")
_TOKEN_FORM = re.compile(rb"\d{1,19}/(\d{1,19})\Z")
_TOO_EARLY = NotAppliedError("the previous command was not executed")
# Do not wait for a lagging node much longer than a read from the leader would take.
_TRY_S_MAX = 0.5


class SeenPosition:
    """The log position that a read-your-writes view must see.

    Attributes:
        uncertain: A reply came without a token, so the next read must go to the leader.
    """

    def __init__(self) -> None:
        self.uncertain = False
        self._tokens: dict[int, bytes] = {}

    @property
    def token(self) -> bytes | None:
        """The highest log position token that the view has received, or None."""
        return max(tuple(self._tokens.items()), default=(0, None))[1]

    def note(self, reply: object) -> bool:
        """Record a reply to RAFT TOKEN; return False if it is not a token."""
        form = _TOKEN_FORM.match(reply) if isinstance(reply, bytes) else None
        if form is None:
            return False
        self._tokens[int(form[1])] = form[0]
        highest = max(tuple(self._tokens))
        for index in tuple(self._tokens):
            if index < highest:
                self._tokens.pop(index, None)
        return True


class ReadOptions:
    """Read options of a client view.

    Attributes:
        level: The read level to try first.
        args: The RAFT READS request that selects the level.
        seen: The position that reads must see, or None.
    """

    def __init__(
        self, level: Level, *, bound_ms: int | None = None, seen: SeenPosition | None = None
    ) -> None:
        """Validate the options; `bound_ms` is only for `bounded`.

        Raises:
            ValueError: The level or the bound is invalid.
        """
        if level not in ("linearizable", "lease", "bounded", "stale"):
            raise ValueError(f"level must be linearizable, lease, bounded or stale, got {level!r}")
        if (level == "bounded") != (bound_ms is not None) or (
            bound_ms is not None and bound_ms < 1
        ):
            raise ValueError(
                f"bound_ms must be at least 1 for bounded and None for other levels, got {bound_ms}"
            )
        self.level = level
        self.args: tuple[bytes, ...] = (b"RAFT", b"READS", level.encode())
        if bound_ms is not None:
            self.args += (b"%d" % bound_ms,)
        self.seen = seen
        self._turns = itertools.count()

    def __getstate__(self) -> object:
        # A counter cannot be pickled.
        return self.level, self.args, self.seen

    def __setstate__(self, state: Any) -> None:
        self.level, self.args, self.seen = state
        self._turns = itertools.count()

    def addresses(self, route: Route, now_s: float) -> Sequence[str]:
        """Return the nodes to try: the leader for lease reads, else those with data, in turn."""
        if self.level == "lease" or route.pinned:
            return (route.choose(now_s),)
        with_data = [address for address in route.addresses if address not in route.witnesses]
        addresses, down = with_data or list(route.addresses), route.down(now_s)
        first = next(self._turns) % len(addresses)
        return sorted(addresses[first:] + addresses[:first], key=down.__contains__)


def converse(
    reading: ReadOptions | None,
    route: Route,
    requests: Sequence[Request | NumberedRequest],
    *,
    end_s: float,
    reach_s_max: float,
    clock: Callable[[], float],
    rand: Callable[[], float],
) -> Conversation:
    """Send requests and collect their replies, at the read level that `reading` selects."""

    def ordinary(asked: Sequence[Request | NumberedRequest]) -> Conversation:
        return retry_policy.converse(
            route, asked, end_s=end_s, reach_s_max=reach_s_max, clock=clock, rand=rand
        )

    if reading is None:
        return (yield from ordinary(requests))
    seen = reading.seen
    tries = reading.level != "linearizable" and not (seen and seen.uncertain)
    if tries and all(request.reads for request in requests):
        replies = yield from _try(reading, route, requests, end_s, clock)
        if replies is not None:
            return replies
    reads = any(request.reads for request in requests)
    around = _linearizable if reads else _unchanged
    if seen is None:
        return (yield from around(ordinary(requests)))
    return (yield from around(_with_token(seen, ordinary([*requests, _TOKEN]))))


def _unchanged(conversation: Conversation) -> Conversation:
    return conversation


def _linearizable(conversation: Conversation) -> Conversation:
    """Wrap a request generator so that all its reads are linearizable."""
    try:
        effect = next(conversation)
        while True:
            if isinstance(effect, Exchange):
                exchanged = yield effect._replace(
                    payload=_LINEARIZABLE + effect.payload + encode_request(_DEFAULT),
                    reply_count=effect.reply_count + 2,
                )
                exchanged = exchanged._replace(
                    replies=exchanged.replies[1 : 1 + effect.reply_count]
                )
            else:
                exchanged = yield effect
            effect = conversation.send(exchanged)
    except StopIteration as stop:
        replies: list[object] = stop.value
        return replies


def _try(
    reading: ReadOptions,
    route: Route,
    requests: Sequence[Request | NumberedRequest],
    end_s: float,
    clock: Callable[[], float],
) -> Generator[Exchange | Pause, ExchangeResult, list[object] | None]:
    """Read from the first reachable node; return None unless it serves all requests."""
    seen = reading.seen
    before: list[tuple[bytes, ...]] = [reading.args]
    if seen is not None and seen.token is not None:
        before.append((b"RAFT", b"AFTER", seen.token))
    after = [_DEFAULT] if seen is None else [_TOKEN.arguments, _DEFAULT]
    args = [*before, *(request.arguments for request in requests), *after]
    payload = b"".join([encode_request(one) for one in args])
    reusable = not any(request.stateful for request in requests)
    exchanged = ExchangeResult(ExchangeStatus.UNREACHABLE)
    for address in reading.addresses(route, clock()):
        reply_s_max = max(0.0, min(end_s - clock(), _TRY_S_MAX))
        exchanged = yield Exchange(address, payload, len(args), reply_s_max, reusable)
        if exchanged.fate is ExchangeStatus.TIMED_OUT and seen is not None:
            break  # The node may still be catching up to the token.
        retry_policy.note_liveness(route, address, exchanged, len(requests), clock())
        if exchanged.fate is ExchangeStatus.COMPLETE or clock() >= end_s:
            break
    replies = list(exchanged.replies)
    if exchanged.fate is not ExchangeStatus.COMPLETE or len(replies) != len(args):
        return None
    first, end = len(before), len(before) + len(requests)
    if any(isinstance(reply, RequestError) for reply in replies[:first] + replies[end:]):
        return None
    results = replies[first:end]
    if any(retry_policy.is_retryable(reply) for reply in results):
        return None
    if seen is not None and not seen.note(replies[end]):
        return None
    return results


def _with_token(seen: SeenPosition, conversation: Conversation) -> Conversation:
    """Send requests followed by RAFT TOKEN, and store a valid token in `seen`."""
    seen.uncertain = True
    asked_last, known = 0, seen.token
    replies: list[object]
    try:
        effect = next(conversation)
        while True:
            exchanged = yield effect
            if isinstance(effect, Exchange):
                asked_last = effect.reply_count
                exchanged = _without_early_token(exchanged)
            effect = conversation.send(exchanged)
    except StopIteration as stop:
        *replies, token = stop.value
    # A token requested on its own may come from another connection or node than the writes.
    is_noted = asked_last > 1 and seen.note(token)
    # A cluster that was restored to an earlier moment may not reach the known token for a long
    # time, and each read that waited for it would time out.
    seen.uncertain = not is_noted or _index_of(token) < _index_of(known)
    return list(replies)


def _index_of(token: object) -> int:
    form = _TOKEN_FORM.match(token) if isinstance(token, bytes) else None
    return 0 if form is None else int(form[1])


def _without_early_token(exchanged: ExchangeResult) -> ExchangeResult:
    """If a request must be retried, mark the RAFT TOKEN that followed it for a retry too."""
    *results, last = exchanged.replies or (None,)
    if not any(retry_policy.is_retryable(reply) for reply in results) or retry_policy.is_retryable(
        last
    ):
        return exchanged
    return exchanged._replace(replies=[*results, _TOO_EARLY])
