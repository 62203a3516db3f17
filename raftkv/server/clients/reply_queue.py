"""The replies of one stream, in the order of its requests.

What was answered at once waits here for what the replica, or another node, answers later.
`take` makes bytes of everything in front of the first run without an answer, in pieces,
because large values are not copied before the client takes them. Messages that answer
nothing go out between two replies, never inside one.

`take` is all there is between results and bytes, and a run is all that it looks at: this
is where a compiled writer of replies takes the place of this one.

Pure: knows neither sockets nor who carries requests out. Owner: `stream`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from raftkv.kv.catalog.opcodes import RESULT_LOST, ErrorReply
from raftkv.resp.encoder import ReplyTooLargeError, encode_error, encode_results
from raftkv.seams import NO_LEADER, NOT_LEADER, Failure
from raftkv.server.clients.runs import Run

# Local replies that may wait for an earlier run, besides the count of commands.
_WAITING_BYTES_MAX = 1024 * 1024
# Limit: replies made at once, without waiting for anything, before others get their
# turn and the client has to take some: a few bytes of request can ask for megabytes.
_READY_BYTES_MAX = 1024 * 1024
# Limit: large replies handed on at once; the others follow as the client takes them.
_PIECE_BYTES_MAX = 1024 * 1024
# What a reply counts for besides its bytes, because making it takes time.
_READY_REPLY_BYTES = 1024

NO_LEADER_REPLY = encode_error("CLUSTERDOWN no leader elected")
NOT_LEADER_REPLY = encode_error("NOTAPPLIED not leader")


class Replies:
    """A queue of runs, and of encoded replies that come after them.

    Attributes:
        queue: Runs, and encoded replies after the first of them; true while anything waits.
        ready: Bytes that may go to the client.
        goes_on: There may be more once the client has taken what `take` returned last.
        unanswered: Commands whose replies are not ready.
        waiting_bytes: Of the encoded replies among these.
        reads_pending: Unanswered runs that are read beside the log.
        writes_pending: Unanswered runs that go through the log.
        has_unknown: The outcome of one of the requests is unknown.
        returned: A run that was certainly not proposed, and all requests of the queue, which
            is empty then: they may find another way.
        has_messages: There are messages besides replies, not all taken.
    """

    __slots__ = (
        "_bytes_max",
        "_messages",
        "_pipeline_max",
        "_ready_bytes",
        "_report",
        "goes_on",
        "has_messages",
        "has_unknown",
        "queue",
        "reads_pending",
        "ready",
        "returned",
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
        """Start empty.

        Args:
            pipeline_max: Commands that may wait for their answers.
            bytes_max: What encoding one reply may copy.
            report: Hears of a result of the log that cannot be encoded.
        """
        self._bytes_max = bytes_max
        self._report = report
        # Why not a union type: the casts it needs are calls, once a reply.
        self.queue: deque[Any] = deque()
        self._pipeline_max = pipeline_max
        self.ready: list[bytes] = []
        self.goes_on = False
        self._ready_bytes = 0  # what the replies in it count for that were made at once
        self.unanswered = self.waiting_bytes = 0
        self.reads_pending = self.writes_pending = 0
        self.has_unknown = False
        self.returned: tuple[Run, list[list[bytes]]] | None = None
        self._messages: list[bytes] = []  # after a reply of which a part was sent
        self.has_messages = False

    def empty_copy(self, kind: type[Replies]) -> Replies:
        """Return an empty queue of some kind, with the same limits."""
        return kind(self._pipeline_max, self._bytes_max, self._report)

    @property
    def is_full(self) -> bool:
        """Whether replies, or those that wait for an earlier one, have reached their limits."""
        if not self.queue:
            return self._ready_bytes > _READY_BYTES_MAX
        return self.unanswered >= self._pipeline_max or self.waiting_bytes > _WAITING_BYTES_MAX

    @property
    def is_much(self) -> bool:
        """Whether so much was answered at once that it is the turn of others."""
        return self._ready_bytes > _READY_BYTES_MAX

    # ------------------------------------------------------------ in

    def add(self, reply: bytes, *, slow: bool = False) -> None:
        """Answer the next request in order with encoded bytes; a slow one is enough for a pass."""
        if self.queue:
            self.queue.append(reply)
            self.unanswered += 1
            self.waiting_bytes += len(reply)
        else:
            self.ready.append(reply)
            self._ready_bytes += len(reply) + (_READY_BYTES_MAX if slow else _READY_REPLY_BYTES)

    def expect(self, run: Run) -> None:
        """Keep the place of the next requests in order for the answers to a run."""
        self.queue.append(run)
        self.unanswered += run.end - run.first
        if run.logged:
            self.writes_pending += 1
        else:
            self.reads_pending += 1

    def withdraw(self, run: Run) -> None:
        """Forget the run that was expected last, which was not started."""
        self.queue.pop()
        self.unanswered -= run.end - run.first
        self.reads_pending -= 1

    def add_message(self, parts: list[bytes]) -> None:
        """Put an encoded message between two replies."""
        self.has_messages = True
        if self.queue:
            self._messages += parts
        else:
            self.ready += parts

    def forget(self) -> None:
        """Let go of everything."""
        self.queue.clear()
        self.ready = []

    # ------------------------------------------------------------ out

    def take(self) -> list[bytes]:
        """Return the replies in front of the first unanswered run, until they are large.

        Results stay as they are until then: they refer to what is in the store.
        """
        queue = self.queue
        ready, self.ready = self.ready, []
        self._ready_bytes = 0
        room = _PIECE_BYTES_MAX
        while queue and room > 0:
            head = queue[0]
            if head.__class__ is bytes:
                ready.append(head)
                self.unanswered -= 1
                self.waiting_bytes -= len(head)
            else:
                results = head.results
                if results is not None:
                    count = len(ready)
                    try:
                        done, room = encode_results(
                            results, head.protocol, ready, room, self._bytes_max
                        )
                    except Exception:
                        del ready[count:]
                        results = [self._encodable(head, result) for result in results]
                        done, room = encode_results(results, head.protocol, ready, room)
                    if done < len(results):
                        head.results = results[done:]
                        head.first += done
                        self.unanswered -= done
                        break
                elif head.replies is not None:
                    piece = None if head.slices is None else next(head.slices, None)
                    if piece is not None:
                        # The next one is made when others had their turn.
                        ready.append(piece)
                        room = 1
                        break
                    ready += head.replies
                    room -= sum(map(len, head.replies))
                elif head.failure is None or not self._answer_failure(head, head.failure, ready):
                    break
                self.unanswered -= head.end - head.first
            queue.popleft()
        self.goes_on = room <= 0
        return ready

    def _encodable(self, run: Run, result: object) -> object:
        """Return a result, or the error that answers in its place.

        Raises:
            Exception: It is the result of a read and has no encoding, or memory is exhausted.
        """
        try:
            encode_results([result], run.protocol, [], bytes_max=self._bytes_max)
        except ReplyTooLargeError:
            start = "UNKNOWN the command was executed, but its" if run.logged else "ERR the"
            return ErrorReply(
                f"{start} reply exceeds limits.output_buffer_bytes_max ({self._bytes_max} bytes)"
            )
        except Exception as error:
            if not run.logged or isinstance(error, MemoryError):
                raise
            self._report(error)
            return RESULT_LOST
        return result

    def take_ready(self) -> list[bytes]:
        """Return only what is ready: the client does not take its replies."""
        ready, self.ready = self.ready, []
        self._ready_bytes = 0
        self.goes_on = False
        return ready

    def take_messages(self) -> list[bytes]:
        """Return the messages that waited for the end of a reply, if that is over."""
        if self.is_amid_reply:
            return []
        messages, self._messages = self._messages, []
        return messages

    @property
    def holds_messages(self) -> bool:
        """Whether messages wait for the end of a reply."""
        return bool(self._messages)

    @property
    def is_amid_reply(self) -> bool:
        """Whether a reply is being sent in slices."""
        head = self.queue[0] if self.queue else None
        return head is not None and head.__class__ is not bytes and head.slices is not None

    def finished_bytes(self) -> int:
        """Return the size of the replies that `take` would return."""
        size = 0
        for head in self.queue:
            if head.__class__ is bytes:
                size += len(head)
            elif not head.finished:
                break
            else:
                size += _size_of(head.results or head.replies or ())
        return size

    # ------------------------------------------------------------ failures

    def _answer_failure(self, run: Run, failure: Failure, ready: list[bytes]) -> bool:
        """Append the replies to a failed run; False when that has to wait."""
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
        """Give a run back that was certainly not proposed, if order permits."""
        requests: list[list[bytes]] = []
        messages: list[bytes] = []
        for later in self.queue:
            if later.__class__ is bytes:
                continue
            if not later.finished:
                return False
            if later.end == 0:
                # Of what was read before: it must not be lost with the queue.
                messages += later.replies
                continue
            if later.failure is not None and later.failure.reason == NOT_LEADER.reason:
                requests += later.requests[later.first : later.end]
        # Something later was carried out or answered: this one can only be refused.
        if len(requests) == self.unanswered and not self.has_unknown:
            self.queue.clear()
            self.unanswered = 0
            ready += messages
            self.returned = (run, requests)
            return False
        ready += [NOT_LEADER_REPLY] * (run.end - run.first)
        return True


def _size_of(results: Sequence[object]) -> int:
    """Return the bytes of the values among results."""
    size = 0
    for value in results:
        if isinstance(value, bytes):
            size += len(value)
        elif isinstance(value, (list, tuple)):
            size += _size_of(value)
    return size
