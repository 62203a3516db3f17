"""Numbers the requests of a resuming gateway's batch as they enter the log.

A request's number follows from its position in the batch, so it is the same on every leader,
whatever is refused before it. Commands are wrapped after the ACL check.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol, cast

from raftkv.kv.apply.exactly_once import EXPIRED
from raftkv.kv.apply.gateway_sessions import only_reads, session_field
from raftkv.kv.catalog.opcodes import WRITE_OPCODES, AnswerKind, Command, ErrorReply, Opcode
from raftkv.resp.parser import Request
from raftkv.seams import DISK_FULL, OVERLOADED, SHUTTING_DOWN, STATES_DIFFER, Completion, Failure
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

    def __init__(
        self,
        source: BatchSource,
        propose: Callable[[Sequence[Command], Completion], None],
    ) -> None:
        self.source = source
        self._propose = propose
        self.last_ids: dict[bytes, bytes] | None = None
        self.is_exposed = False
        self._requests: list[Request] = []  # by position
        # By id(request), and only if needed. The requests are kept, so no id is reused.
        self._positions: dict[int, tuple[int, Request]] = {}
        self._indexed, self._has_positions = 0, False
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
        self._requests, self.last_ids = [], None
        if self._has_positions:
            self._positions, self._indexed, self._has_positions = {}, 0, False

    def fence(self, request_count: int, completion: Completion) -> None:
        """Stop all copies of the batch; complete with the positions that were executed."""
        field = session_field(self._session_id)
        self._propose([(int(Opcode.SESSION_FENCE), field, self._first, request_count)], completion)

    def admit(self, requests: list[Request]) -> None:
        """Record the positions of requests that have passed all hooks."""
        self._requests.extend(requests)
        self.admitted += len(requests)

    def substitute(self, request: Request, original: Request) -> None:
        """Give a request that the server has built the position of the client's."""
        self._positions[id(request)] = self._position_of(original, self.admitted - 1), request
        self._has_positions = True

    def _position_of(self, request: Request, guess: int) -> int:
        requests = self._requests
        if guess < len(requests) and requests[guess] is request:
            return guess
        positions = self._positions
        if id(request) not in positions:
            for position in range(self._indexed, len(requests)):
                positions[id(requests[position])] = position, requests[position]
            self._indexed, self._has_positions = len(requests), True
        return positions[id(request)][0]

    def propose(self, commands: Sequence[Command], completion: Completion) -> None:
        """Propose a run under its numbers. Reads after the last write need none."""
        if self._session_id:
            run, first = cast(Run, completion), self._first
            position = self._position_of(run.requests[run.first], run.first)
            field, last = session_field(self._session_id), first + self._last_write
            number, numbered = first + position, []
            for command in commands:
                is_kept = number <= last or not only_reads(command)
                # Faster than unpacking.
                numbered.append((_ONCE, field, number, first) + command if is_kept else command)  # noqa: RUF005
                number += 1
            commands = numbered
            if self.owed:
                self.owed.difference_update(range(position, position + len(commands)))
        self._propose(commands, completion)

    def propose_setting(self, commands: Sequence[Command], completion: Completion) -> None:
        """Propose the change of settings that is the only request of the batch.

        Witnesses apply it too, and have no sessions. So a receipt behind it takes the number, and a
        replay fetches only that.
        """
        completion = _FirstResult(self, completion)
        if self._session_id:
            receipt = (_ONCE, session_field(self._session_id), self._first, self._first, *_RECEIPT)
            commands = [receipt] if self.owed else [*commands, receipt]
            if self.owed:
                self.owed.clear()
        self._propose(commands, completion)

    def end_before(self, request: Request) -> None:
        """Have the gateway send a request again with those after it; none may have taken effect."""
        self.admitted = self._position_of(request, 0)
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
            position = self._position_of(request, 0)
            field = session_field(self._session_id, is_attempt=True)
            run.wrapper = (_ONCE, field, self._first + position, self._first)
            if self.owed:
                run.is_replay = True
                self.owed.discard(position)

    def run_finished(self, run: Run) -> None:
        """Withhold the answer if the outcome of a run is one that the client must not see."""
        failure = run.failure
        if failure is None:
            if run.results and type(first := run.results[0]) is ErrorReply and first == _EXPIRED:
                self.source.hand_back()
        elif not self.may_report(failure):
            self.source.hand_back()


class _FirstResult:
    """Completes a change of settings without its receipt, and keeps it from being forwarded."""

    def __init__(self, numbering: Numbering, completion: Completion) -> None:
        self._numbering = numbering
        self._completion = completion

    def resolve(self, results: Sequence[object]) -> None:
        if results[0] == _EXPIRED:
            self._numbering.source.hand_back()
        self._completion.resolve(results[:1])

    def fail(self, failure: Failure) -> None:
        if not self._numbering.may_report(failure):
            self._numbering.source.hand_back()
            failure = SHUTTING_DOWN if failure.definite else failure
        self._completion.fail(failure)
