"""Numbers the requests of a resuming gateway's batch as they enter the log.

A request's number follows from its position in the batch, so it is the same on every leader,
whatever is refused before it. Commands are wrapped after the ACL check, and `proposer` passes them
to the replica.

Invariant: the requests of a batch start in order, and none starts twice. A link whose run finds no
leader is handed back, and never routes it again.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from raftkv.kv.apply.exactly_once import EXPIRED
from raftkv.kv.apply.gateway_sessions import only_reads, session_field
from raftkv.kv.catalog.opcodes import WRITE_OPCODES, AnswerKind, Command, ErrorReply, Opcode
from raftkv.resp.parser import Request
from raftkv.seams import DISK_FULL, OVERLOADED, STATES_DIFFER, Failure
from raftkv.server.blocking.blocked_clients import BlockedRun
from raftkv.server.clients.runs import Run

_ONCE: Final = int(Opcode.ONCE)
_RECEIPT: Final = (int(Opcode.ANSWER), int(AnswerKind.TEXT), b"OK")
_EXPIRED: Final = ErrorReply(EXPIRED)
# Failures that the client is told of. Any other may be over when the gateway has reconnected.
_REFUSALS: Final = frozenset(one.reason for one in (DISK_FULL, OVERLOADED, STATES_DIFFER))


class BatchSource(Protocol):
    """The gateway's connection, as its pipeline sees it."""

    def flushed(self) -> None:
        """Called when the pipeline has written all replies that are ready."""
        ...

    def hand_back(self) -> None:
        """Close without an answer, so that the gateway resumes the client on the leader."""
        ...

    def leaves_round_to_gateway(self) -> bool:
        """Whether the batch's reads need no round. If so, its answer is marked as unconfirmed."""
        ...

    @property
    def may_end_early(self) -> bool:
        """Whether `end_before` may be called."""
        ...

    def end_before(self, position: int) -> None:
        """Answer only the requests before this position, so that the gateway resends the others."""
        ...


class Numbering:
    """The numbers of one connection's current batch.

    Attributes:
        logs_reads: The batch has a write, so its reads cannot be repeated later.
        waited_ms: The time since the gateway first sent the batch's first request.
        admitted: Number of its requests that have reached the pipeline.
        owed: In a replay, the positions whose kept results have not been requested yet.
        last_ids: The stream ids that `$` stands for, by key.
        is_exposed: The gateway has been told not to resend the next request, or the current one.
    """

    def __init__(self, source: BatchSource) -> None:
        self.source = source
        self.last_ids: dict[bytes, bytes] | None = None
        self.is_exposed = False
        self._requests: list[Request] = []  # by position
        self._next = 0  # no request before this position will start
        self.begin(0, 0, 0, -1)

    def begin(self, session_id: int, first: int, waited_ms: int, last_write: int) -> None:
        """Start a batch. Without a session, nothing is numbered."""
        self._session_id, self._first = session_id, first
        self.waited_ms, self._last_write = waited_ms, last_write
        self.logs_reads = last_write >= 0 and session_id != 0
        self.admitted = 0
        self.owed: set[int] | None = None

    @property
    def lacks_session(self) -> bool:
        """Whether the latest batch came without a session, and so cannot be resent."""
        return self._first > 0 and not self._session_id

    def end(self) -> None:
        self._requests, self.last_ids, self._next = [], None, 0

    def fence(self, request_count: int) -> Command:
        """Return the command that stops all copies of the batch."""
        field = session_field(self._session_id)
        return (int(Opcode.SESSION_FENCE), field, self._first, request_count)

    def begin_replay(self, executed: list[int]) -> None:
        """Expect the requests at these positions to fetch their kept results."""
        self.owed = set(executed)

    def expose(self, is_exposed: bool) -> None:
        """Record whether the gateway is told not to resend the next request."""
        self.is_exposed = is_exposed

    def restore_last_ids(self, last_ids: dict[bytes, bytes]) -> None:
        """Take what `$` stood for when the next request blocked on an earlier link."""
        self.last_ids = last_ids

    def admit(self, requests: list[Request]) -> None:
        """Record the positions of requests that have passed all hooks."""
        self._requests.extend(requests)
        self.admitted += len(requests)

    def substitute(self, request: Request, original: Request) -> None:
        """Give a request that the server has built the position of the client's."""
        self._requests[self._advance_to(original)] = request

    def _advance_to(self, request: Request) -> int:
        """Pass over the requests that needed no number; return the position of this one."""
        requests, position = self._requests, self._next
        while requests[position] is not request:
            position += 1
        self._next = position
        return position

    def numbered(self, run: Run, commands: Sequence[Command]) -> Sequence[Command]:
        """Return a run's commands under their numbers. Reads after the last write need none."""
        if not self._session_id:
            return commands
        first, position = self._first, self._advance_to(run.requests[run.first])
        field, last = session_field(self._session_id), first + self._last_write
        number, numbered = first + position, []
        for command in commands:
            is_kept = number <= last or not only_reads(command)
            # Faster than unpacking.
            numbered.append((_ONCE, field, number, first) + command if is_kept else command)  # noqa: RUF005
            number += 1
        self._next = number - first
        if self.owed:
            self.owed.difference_update(range(position, self._next))
        return numbered

    def with_receipt(self, commands: Sequence[Command]) -> Sequence[Command]:
        """Return what to log for the change of settings that is the only request of the batch.

        Witnesses apply it too, and have no sessions. So a receipt behind it takes the number, and a
        replay fetches only that.
        """
        if not self._session_id:
            return commands
        receipt = (_ONCE, session_field(self._session_id), self._first, self._first, *_RECEIPT)
        if not self.owed:
            return [*commands, receipt]
        self.owed.clear()
        return [receipt]

    def end_before(self, request: Request) -> None:
        """Have the gateway send a request again with those after it; none may have taken effect."""
        self.admitted = self._advance_to(request)
        self.source.end_before(self.admitted)

    def may_report(self, failure: Failure) -> bool:
        """Whether the client may learn of a failure."""
        is_refusal = self.owed is None and failure.definite and failure.reason in _REFUSALS
        return is_refusal or (self.is_exposed and self.lacks_session)

    def last_id(self, look_up: Callable[[bytes], bytes], key: bytes) -> bytes:
        """Return a stream's last id as of the time when the request first blocked."""
        last_ids = self.last_ids = self.last_ids or {}
        return last_ids.setdefault(key, look_up(key))

    def number_attempts(self, run: BlockedRun, request: Request) -> None:
        """Give all attempts of a blocking command its number, and the rest of its timeout."""
        if run.deadline_ms:
            run.deadline_ms -= min(self.waited_ms, run.pop.timeout_ms - 1)
        if self._session_id and run.pop.command[0] in WRITE_OPCODES:
            position = self._advance_to(request)
            field = session_field(self._session_id, is_attempt=True)
            run.wrapper = (_ONCE, field, self._first + position, self._first)
            if self.owed:
                run.is_replay = True
                self.owed.discard(position)

    def check_session(self, result: object) -> None:
        """Withhold the answer if a result says that the session has expired."""
        if result == _EXPIRED:
            self.source.hand_back()

    def run_finished(self, run: Run) -> None:
        """Withhold the answer if the outcome of a run is one that the client must not see."""
        failure = run.failure
        if failure is None:
            if run.results and type(run.results[0]) is ErrorReply:
                self.check_session(run.results[0])
        elif not self.may_report(failure):
            self.source.hand_back()
