"""Numbers the requests of a resuming gateway's batch as they enter the log.

A request's number follows from its position in the batch, so it is the same on every leader,
whatever is refused before it. Commands are wrapped after the ACL check.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count
from typing import Final, Protocol, cast

from raftkv.kv.apply.exactly_once import EXPIRED
from raftkv.kv.apply.gateway_sessions import only_reads, session_field
from raftkv.kv.catalog.opcodes import WRITE_OPCODES, Command, ErrorReply, Opcode
from raftkv.resp.parser import Request
from raftkv.seams import DISK_FULL, OVERLOADED, STATES_DIFFER, Completion
from raftkv.server.blocking.blocked_clients import BlockedRun
from raftkv.server.clients.runs import Run

_ONCE: Final = int(Opcode.ONCE)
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


class Numbering:
    """The numbers of one connection's current batch.

    Attributes:
        logs_reads: The batch has a write, so its reads cannot be repeated later.
        admitted: Number of its requests that have reached the pipeline.
        owed: In a replay, the positions whose kept results have not been requested yet.
        last_ids: The stream ids that `$` stands for, by key.
    """

    def __init__(
        self,
        source: BatchSource,
        propose: Callable[[Sequence[Command], Completion], None],
    ) -> None:
        self.source = source
        self._propose = propose
        self.last_ids: dict[bytes, bytes] = {}
        # By id(request); the requests are kept so that their ids are not reused.
        self._positions: dict[int, int] = {}
        self._requests: list[Request] = []
        self.begin(0, 0, 0, -1)

    def begin(self, session_id: int, first: int, waited_ms: int, last_write: int) -> None:
        """Start a batch. Without a session, nothing is numbered."""
        self._session_id, self._first = session_id, first
        self._waited_ms, self._last_write = waited_ms, last_write
        self.logs_reads = last_write >= 0 and session_id != 0
        self.admitted = 0
        self.owed: set[int] | None = None

    @property
    def lacks_session(self) -> bool:
        """Whether the latest batch came without a session, and so cannot be resent."""
        return self._first > 0 and not self._session_id

    def end(self) -> None:
        self._positions.clear()
        self._requests.clear()
        self.last_ids.clear()

    def fence(self, request_count: int, completion: Completion) -> None:
        """Stop all copies of the batch; complete with the positions that were executed."""
        field = session_field(self._session_id)
        self._propose([(int(Opcode.SESSION_FENCE), field, self._first, request_count)], completion)

    def admit(self, requests: list[Request]) -> list[Request]:
        """Record the positions of requests; this is the last request hook."""
        self._positions.update(zip(map(id, requests), count(self.admitted)))
        self._requests += requests
        self.admitted += len(requests)
        return requests

    def substitute(self, request: Request, original: Request) -> None:
        """Give a request that the server has built the position of the client's."""
        self._positions[id(request)] = self._positions[id(original)]
        self._requests.append(request)

    def propose(self, commands: Sequence[Command], completion: Completion) -> None:
        """Propose a run under its numbers. Reads after the last write need none."""
        if self._session_id:
            run, first = cast(Run, completion), self._first
            position = self._positions[id(run.requests[run.first])]
            field, last = session_field(self._session_id), first + self._last_write
            commands = [
                (_ONCE, field, number, first) + command  # noqa: RUF005 (faster)
                if number <= last or not only_reads(command)
                else command
                for number, command in enumerate(commands, first + position)
            ]
            if self.owed:
                self.owed.difference_update(range(position, position + len(commands)))
        self._propose(commands, completion)

    def last_id(self, look_up: Callable[[bytes], bytes], key: bytes) -> bytes:
        """Return a stream's last id as of the time when the request first blocked."""
        return self.last_ids.setdefault(key, look_up(key))

    def number_attempts(self, run: BlockedRun, request: Request) -> None:
        """Give all attempts of a blocking command its number, and the rest of its timeout."""
        if run.deadline_ms:
            run.deadline_ms -= min(self._waited_ms, run.pop.timeout_ms - 1)
        if self._session_id and run.pop.command[0] in WRITE_OPCODES:
            position = self._positions[id(request)]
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
        elif self.owed is not None or not failure.definite or failure.reason not in _REFUSALS:
            self.source.hand_back()
