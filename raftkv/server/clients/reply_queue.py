"""Keeps a pipeline's replies in request order, and encodes them.

An immediate reply waits here for earlier requests that the replica or another node completes later.
`take` encodes everything before the first unfinished `Run` (group of requests). Each call returns a
bounded amount, so large values are not copied before the client is ready to read them. Push
messages are sent between two replies, never inside one. Only the reply to a read is ever refused
for its size: that to a write may be the only copy of what the write has removed.

`take` is the only step between results and bytes, and it depends only on `Run`, so a compiled reply
writer could replace it. This module does no I/O.
"""

from __future__ import annotations

import contextlib
import copy
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final

from raftkv.kv.catalog.opcodes import RESULT_LOST, ErrorReply
from raftkv.resp.encoder import (
    BULKY_ELEMENTS,
    LARGE_BYTES,
    encode_bulky,
    encode_error,
    encode_results,
    encode_small,
    is_bulky,
)
from raftkv.seams import NO_LEADER, NOT_LEADER, Failure
from raftkv.server.clients.leader_refusals import NO_LEADER_REPLY, NOT_LEADER_REPLY
from raftkv.server.clients.multi import QUEUED, AnsweredRequest, MultiState
from raftkv.server.clients.runs import Run, SlicedRun
from raftkv.server.command_table import ErrorCounts

# Limit: bytes of immediate replies that may wait for earlier requests.
_WAITING_BYTES_MAX: Final = 1024 * 1024
# Limit: bytes of immediate replies produced before yielding to other clients and to the socket. A
# request of a few bytes can ask for megabytes.
_READY_BYTES_MAX: Final = 1024 * 1024
# Limit: bytes returned by one `take`; the rest follows as the client reads.
_PIECE_BYTES_MAX: Final = 1024 * 1024
# Fixed cost added to each immediate reply, for the time it takes to produce.
_READY_REPLY_BYTES: Final = 1024
# Estimated memory of an element of a result, besides its bytes.
_ELEMENT_BYTES: Final = 16


class ReplyQueue:
    """Holds one client's replies in request order, including those that are still pending.

    Attributes:
        queue: Runs, and encoded replies that wait for an earlier run; empty if nothing waits. A
            `QueuedInvalidation` in it imitates a run, but compiled code refuses it as a `Run`.
        ready: Bytes that can be sent now.
        is_ready_deferred: The client does not wait for `ready`, so it can share a write with the
            next reply.
        goes_on: The last `take` stopped at its size limit, so more may be ready.
        has_paused: The last `take` has encoded so much that other clients come before the next.
        unanswered: Number of requests in `queue`.
        waiting_bytes: Size of the encoded replies in `queue`.
        reads_pending: Unfinished runs that bypass the log.
        writes_pending: Unfinished runs that go through the log.
        has_unknown: The outcome of some request is unknown.
        returned: A run that was definitely not proposed, and all requests that were in the queue,
            to be rerouted. The queue is then empty.
        transaction: The client's MULTI state. An open one is undone and `returned` too.
        has_messages: Some push messages have not been sent yet.
    """

    __slots__ = (
        "_bytes_max",
        "_messages",
        "_pipeline_max",
        "_ready_bytes",
        "_report",
        "errors",
        "goes_on",
        "has_messages",
        "has_paused",
        "has_unknown",
        "is_ready_deferred",
        "queue",
        "reads_pending",
        "ready",
        "returned",
        "transaction",
        "unanswered",
        "waiting_bytes",
        "writes_pending",
    )

    def __init__(
        self,
        pipeline_max: int,
        bytes_max: int = 1 << 62,
        report: Callable[[Exception], None] = lambda _error: None,
    ) -> None:
        """Create an empty queue.

        Args:
            pipeline_max: Maximum number of pending requests.
            bytes_max: Maximum number of bytes copied to encode the reply to a read.
            report: Called when the result of a write cannot be encoded.
        """
        self._bytes_max = bytes_max
        self._report = report
        # Not a union type: that would need a cast, which is a call, for every reply.
        self.queue: deque[Any] = deque()
        self._pipeline_max = pipeline_max
        self.ready: list[bytes] = []
        self.goes_on = self.is_ready_deferred = False
        self._ready_bytes = 0  # size plus fixed cost of the immediate replies in `ready`
        self.unanswered = self.waiting_bytes = 0
        self.reads_pending = self.writes_pending = 0
        self.has_unknown = self.has_paused = False
        self.returned: tuple[Run, list[list[bytes]]] | None = None
        self.errors: ErrorCounts | None = None
        self.transaction: MultiState | None = None
        self._messages: list[bytes] = []  # push messages that wait for the current reply to end
        self.has_messages = False

    def empty_copy(self, kind: type[ReplyQueue]) -> ReplyQueue:
        """Return an empty queue of class `kind` with the same limits."""
        replies = kind(self._pipeline_max, self._bytes_max, self._report)
        replies.transaction, replies.errors = self.transaction, self.errors
        return replies

    @property
    def is_full(self) -> bool:
        """Whether the ready or the pending replies have reached their limit."""
        if not self.queue:
            return self._ready_bytes > _READY_BYTES_MAX
        return self.unanswered >= self._pipeline_max or self.waiting_bytes > _WAITING_BYTES_MAX

    @property
    def room(self) -> int:
        """Number of further requests that may be pending."""
        return self._pipeline_max - self.unanswered

    @property
    def is_much(self) -> bool:
        """Whether so much output is ready that this client should yield to other clients."""
        return self._ready_bytes > _READY_BYTES_MAX

    def count_as_much(self) -> None:
        """Make `is_much` true until the next `take`."""
        self._ready_bytes += _READY_BYTES_MAX + 1

    # -------------------------------------------------------- adding

    def add(self, reply: bytes, *, slow: bool = False) -> None:
        """Append the next request's encoded reply; if `slow`, yield to other clients after it."""
        if reply[:1] == b"-" and self.errors is not None:
            self.errors.add_encoded(reply)
        if self.queue:
            self.queue.append(reply)
            self.unanswered += 1
            self.waiting_bytes += len(reply)
        else:
            self.ready.append(reply)
            self._ready_bytes += len(reply) + (_READY_BYTES_MAX if slow else _READY_REPLY_BYTES)

    def add_queued(self, count: int) -> None:
        """Reply QUEUED to the next `count` requests."""
        if self.queue or type(self) is not ReplyQueue:
            for _ in range(count):
                self.add(QUEUED)
        elif count:
            self.ready.append(QUEUED * count)
            self._ready_bytes += count * (len(QUEUED) + _READY_REPLY_BYTES)

    def add_confirmation(self, reply: bytes) -> None:
        """Like `add`, for a subscription confirmation, which CLIENT REPLY never suppresses."""
        ReplyQueue.add(self, reply)

    def expect(self, run: Run) -> None:
        """Reserve the next positions in the reply order for a group of requests."""
        self.queue.append(run)
        self.unanswered += run.end - run.first
        if run.logged:
            self.writes_pending += 1
        else:
            self.reads_pending += 1

    def expect_before(self, first: Run, rest: Run) -> None:
        """Give a run the positions of the requests that it has taken from the start of `rest`."""
        # A closed connection has forgotten its queue.
        with contextlib.suppress(ValueError):
            self.queue.insert(self.queue.index(rest), first)
        if first.logged:
            self.writes_pending += 1
        else:
            self.reads_pending += 1

    def reserve(self, run: Run) -> None:
        """Like `expect`, for a deferred request, which neither reads nor writes the store."""
        run.is_deferred = True
        self.queue.append(run)
        self.unanswered += run.end - run.first

    def withdraw(self, run: Run) -> None:
        """Undo the last `expect`, for requests that were not started after all."""
        self.queue.pop()
        self.unanswered -= run.end - run.first
        self.reads_pending -= 1

    def pin(self) -> None:
        """Keep the pending requests from being rerouted, because their settings have changed."""
        for position in range(len(self.queue) - 1, -1, -1):
            if isinstance(run := self.queue[position], Run):
                run.is_pinned = True
                return

    def add_message(self, parts: list[bytes]) -> None:
        """Queue an encoded push message between two replies."""
        self.has_messages = True
        if self.queue:
            self._messages += parts
        else:
            self.ready += parts

    def forget(self) -> None:
        """Drop all queued and ready replies."""
        self.queue.clear()
        self.ready = []

    # --------------------------------------------------------- taking

    def take(self) -> list[bytes]:
        """Encode and return the replies before the first pending request, up to a size limit.

        Results are not encoded earlier because they only reference values in the store.
        """
        queue = self.queue
        ready, self.ready = self.ready, []
        self._ready_bytes = 0
        self.goes_on = self.is_ready_deferred = False
        if len(queue) == 1 and type(head := queue[0]) is Run:
            # A client that sends one request at a time.
            results = head.results
            if results and len(results) == 1 and (reply := encode_small(results[0], head.protocol)):
                ready.append(reply)
                queue.clear()
                self.unanswered = 0
                return ready
        room, has_lists, self.has_paused = _PIECE_BYTES_MAX, False, False
        while queue and room > 0:
            head = queue[0]
            if type(head) is bytes:
                ready.append(head)
                self.unanswered -= 1
                self.waiting_bytes -= len(head)
            else:
                results = head.results
                if results is not None:
                    count, before = len(ready), room
                    try:
                        done, room = encode_results(
                            results, head.protocol, ready, room, self._bytes_max
                        )
                    except Exception:
                        del ready[count:]
                        results = [self._encodable(head, result) for result in results]
                        done, room = encode_results(
                            results, head.protocol, ready, room, self._bytes_max
                        )
                    if room != before:
                        # Errors always reduce `room`; small strings and numbers do not.
                        head.count_errors(results[:done])
                        has_lists = has_lists or any(
                            isinstance(one, list) for one in results[:done]
                        )
                    if done < len(results):
                        head.results = results[done:]
                        head.first += done
                        self.unanswered -= done
                        if room > 0:
                            self._start_slices(head)
                            room = 0
                        break
                elif head.replies is not None:
                    piece = self._next_slice(head) if isinstance(head, Run) else None
                    if piece is not None:
                        # Yield to other clients before encoding more of this reply.
                        ready += piece
                        self.has_paused = True
                        return ready
                    ready += head.replies
                    room -= sum(map(len, head.replies))
                elif head.failure is None or not self._answer_failure(head, head.failure, ready):
                    break
                elif self.errors is not None and head.end > head.first:
                    self.errors.add_encoded(ready[-1], head.end - head.first)
                self.unanswered -= head.end - head.first
            queue.popleft()
        if room <= 0:
            self.has_paused = has_lists or len(ready) > BULKY_ELEMENTS
            self.goes_on = not self.has_paused
        return ready

    def _start_slices(self, run: Any) -> None:
        """Move a run's next result, which is bulky or long, into a run of its own before it."""
        result, own = run.results[0], copy.copy(run)
        own.end = run.first = run.first + 1
        run.results = run.results[1:]
        if not run.results:
            self.queue.popleft()
        self.queue.appendleft(own)
        copied, shared, count = _measure(result)
        own.is_sliced_write = run.asker.is_write(own.requests[own.first])
        if copied > self._bytes_max and not own.is_sliced_write:
            limit = f"limits.output_buffer_bytes_max ({self._bytes_max} bytes)"
            own.results, own.sizes = [ErrorReply(f"ERR the reply exceeds {limit}")], None
            return
        own.count_errors([result])
        piece_bytes = min(_PIECE_BYTES_MAX, self._bytes_max // 4)
        own.results, own.replies = None, []
        own.slices = _in_pieces(encode_bulky(result, run.protocol), piece_bytes)
        own.sizes = [(copied + shared, self._charged(own, copied + count * _ELEMENT_BYTES))]

    def _next_slice(self, run: Run) -> list[bytes] | None:
        """Return more of a long reply. An encoded one is cut up to fit the output limit."""
        if run.slices is None:
            replies, share = run.replies or [], self._bytes_max // 4
            size = sum(map(len, replies))
            if isinstance(run, SlicedRun):
                share = min(share, _PIECE_BYTES_MAX)
            if size <= share or not run.end or self.needs_whole_replies:
                return None
            run.slices = _cut(replies, min(_PIECE_BYTES_MAX, share))
            run.replies, run.sizes = [], [(size, self._charged(run, size))]
        return next(run.slices, None)

    @property
    def needs_whole_replies(self) -> bool:
        """Whether the caller of `take` has to tell another node's replies apart."""
        return False

    def _encodable(self, run: Run, result: object) -> object:
        """Return `result`, or an error reply if it cannot be encoded.

        Raises:
            Exception: The result of a read has no encoding, or memory is exhausted.
        """
        try:
            encode_results([result], run.protocol, [], bytes_max=self._bytes_max)
        except Exception as error:
            if not run.may_write or isinstance(error, MemoryError):
                raise
            self._report(error)
            return RESULT_LOST
        return result

    def take_ready(self) -> list[bytes]:
        """Return only the bytes in `ready`; used while the client is not reading."""
        ready, self.ready = self.ready, []
        self._ready_bytes = 0
        self.goes_on = self.is_ready_deferred = False
        return ready

    def take_messages(self) -> list[bytes]:
        """Return the waiting push messages, unless a reply is partly sent."""
        if self.is_amid_reply:
            return []
        messages, self._messages = self._messages, []
        return messages

    @property
    def holds_messages(self) -> bool:
        """Whether push messages are waiting for a reply to end."""
        return bool(self._messages)

    @property
    def is_amid_reply(self) -> bool:
        """Whether a large reply has been only partly encoded and sent."""
        head = self.queue[0] if self.queue else None
        return head is not None and type(head) is not bytes and head.slices is not None

    @property
    def is_amid_write(self) -> bool:
        """Whether that is the reply to a write."""
        head = self.queue[0] if self.queue else None
        return isinstance(head, Run) and head.is_sliced_write

    def finished_bytes(self) -> int:
        """Return the total size of the replies before the first pending request."""
        size = 0
        for head in self.queue:
            if type(head) is bytes:
                size += len(head)
            elif not head.finished:
                break
            else:
                size += sum(sent for sent, _ in _unsent_sizes(head))
                size += sum(map(len, head.replies or ()))
        return size

    def results_bytes(self) -> int:
        """Estimate the memory of the results and encoded replies that wait to be sent."""
        size = 0
        for run in self.queue:
            if isinstance(run, Run):
                size += self._charged(run, sum(map(len, run.replies or ())))
                for position, (_, held) in enumerate(_unsent_sizes(run), run.first):
                    size += self._charged(run, held, position)
        return size

    def _charged(self, run: Run, size: int, position: int | None = None) -> int:
        """Count a write's reply as one output buffer at most, lest its client be evicted for it."""
        if size <= self._bytes_max:
            return size
        first, end = (run.first, run.end) if position is None else (position, position + 1)
        return self._bytes_max if any(map(run.asker.is_write, run.requests[first:end])) else size

    # ------------------------------------------------------------ failures

    def _answer_failure(self, run: Run, failure: Failure, ready: list[bytes]) -> bool:
        """Append an error reply for each failed request; return False if none is due yet."""
        count = run.end - run.first
        if not failure.definite:
            ready += [encode_error(f"UNKNOWN {failure.reason}")] * count
        elif failure is NO_LEADER:
            ready += [NO_LEADER_REPLY] * count
        elif failure is NOT_LEADER or failure.reason == NOT_LEADER.reason:
            return self._answer_not_leader(run, ready)
        else:
            ready += [encode_error(f"NOTAPPLIED {failure.reason}")] * count
        return True

    def _answer_not_leader(self, run: Run, ready: list[bytes]) -> bool:
        """Reroute requests rejected with NOT_LEADER, or fail them if that would reorder them."""
        requests: list[list[bytes]] = []
        messages: list[bytes] = []
        answers: list[bytes] = []
        may_reroute = not (self.has_unknown or run.is_deferred or run.asker.quitting)
        for later in self.queue:
            if type(later) is bytes:
                answers.append(later)
                continue
            if not later.finished:
                return False
            if later.end == 0:
                # A run without requests holds push messages; they must outlive the queue.
                messages += later.replies
            elif later.failure is not None and later.failure.reason == NOT_LEADER.reason:
                requests += [AnsweredRequest(reply) for reply in answers]
                requests += later.requests[later.first : later.end]
                answers = []
                may_reroute = may_reroute and not later.is_pinned
            else:
                may_reroute = False  # It may have had an effect.
        transaction = self.transaction
        opening: list[list[bytes]] = []
        if transaction is not None and transaction.queue is not None and len(self.queue) > 1:
            # MULTI came after the run, whose requests must not be queued in that transaction.
            opening = transaction.requests_of(answers)
            may_reroute = may_reroute and bool(opening)
        requests += [AnsweredRequest(reply) for reply in answers[: len(answers) - len(opening)]]
        requests += opening
        if may_reroute:
            if transaction is not None and opening:
                transaction.discard()
            self.queue.clear()
            self.unanswered = self.waiting_bytes = 0
            ready += messages
            self.returned = (run, requests)
            return False
        for later in self.queue:
            # Rerouted without this run, a PUBLISH would announce a write that did not happen.
            if isinstance(later, Run) and later.is_deferred and later.failure is not None:
                later.failure, later.replies = None, [NOT_LEADER_REPLY]
        run.asker.refuse_rest(NOT_LEADER_REPLY)
        ready += [NOT_LEADER_REPLY] * (run.end - run.first)
        return True


def _in_pieces(slices: Iterator[list[bytes]], piece_bytes: int) -> Iterator[list[bytes]]:
    """Cut the slices of a reply to about this size, so that none exceeds the output limit."""
    for parts in slices:
        if sum(map(len, parts)) > piece_bytes:
            yield from _cut(parts, piece_bytes)
        else:
            yield parts


def _cut(replies: list[bytes], piece_bytes: int) -> Iterator[list[bytes]]:
    piece: list[bytes] = []
    size = 0
    for reply in replies:
        for start in range(0, len(reply), piece_bytes):
            piece.append(reply[start : start + piece_bytes])
            size += len(piece[-1])
            if size >= piece_bytes:
                yield piece
                piece, size = [], 0
    yield piece


def is_large(result: list[object], bytes_max: int = _PIECE_BYTES_MAX) -> bool:
    """Whether a result must be encoded by `take` instead of at once."""
    return is_bulky(result) or sizes_of(result)[0] > min(bytes_max, _PIECE_BYTES_MAX)


def sizes_of(result: object) -> tuple[int, int]:
    """Return the length of a result's strings, and the memory that it may hold beside the store."""
    if not isinstance(result, list):
        return len(result) if isinstance(result, bytes) else 0, 0
    copied, shared, count = _measure(result)
    return copied + shared, copied + count * _ELEMENT_BYTES


def _unsent_sizes(run: object) -> list[tuple[int, int]]:
    if not isinstance(run, Run):
        return []
    if not run.results:
        return (run.sizes or []) if run.slices else []
    if run.sizes is None:
        run.sizes = list(map(sizes_of, run.results))
    return run.sizes[-len(run.results) :]


def _measure(result: list[object]) -> tuple[int, int, int]:
    """Return the bytes of a result's short strings and of its long ones, and its element count."""
    copied = shared = count = 0
    lists = [result]
    while lists:
        items = lists.pop()
        count += len(items)
        for one in items:
            if type(one) is bytes:
                if len(one) < LARGE_BYTES:
                    copied += len(one)
                else:
                    shared += len(one)
            elif isinstance(one, list):
                lists.append(one)
    return copied, shared, count
