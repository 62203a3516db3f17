"""Queues linearizable reads until they may be served.

All reads of a replica iteration share one broadcast round. They are served once a quorum has
confirmed the round and the store has applied everything that was committed when they arrived.
Nothing is executed before then, so every failure here is definite.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from raftkv.engine.ready import ReadsReady
from raftkv.replica.ports import Stopwatch
from raftkv.seams import NOT_LEADER, READ_TIMEOUT, Completion, Failure
from raftkv.types import Index

Command = tuple[Any, ...]


class Read(NamedTuple):
    """Consecutive reads from one connection; `sliced` marks an incremental scan of all keys."""

    commands: Sequence[Command]
    completion: Completion
    sliced: bool


@dataclass(slots=True)
class _Round:
    ticket: int
    deadline_ms: int
    reads: list[Read]
    begun_s: float


class Reads:
    """Queues linearizable reads until a quorum confirms them and their index is applied."""

    def __init__(self, request_timeout_ms: int, stopwatch: Stopwatch | None = None) -> None:
        self._stopwatch = stopwatch
        self._timeout_ms = request_timeout_ms
        self._new: list[Read] = []
        self._rounds: deque[_Round] = deque()
        self._confirmed: deque[tuple[Index, _Round]] = deque()

    @property
    def has_new(self) -> bool:
        """Whether reads have arrived since the last Raft step."""
        return bool(self._new)

    @property
    def new(self) -> Sequence[Read]:
        return self._new

    @property
    def new_count(self) -> int:
        return len(self._new)

    @property
    def waits_for_round(self) -> bool:
        """Whether any reads are waiting for a quorum to confirm the leader."""
        return bool(self._rounds)

    @property
    def pending(self) -> bool:
        """Whether any read is still waiting."""
        return bool(self._new or self._rounds or self._confirmed)

    def add(self, read: Read) -> None:
        """Queue reads for the next Raft step."""
        self._new.append(read)

    def begin(self, ticket: int, now_ms: int) -> None:
        """Assign all new reads to the broadcast round that has just begun."""
        new, self._new = self._new, []
        begun_s = 0.0 if self._stopwatch is None else self._stopwatch.begin()
        self._rounds.append(_Round(ticket, now_ms + self._timeout_ms, new, begun_s))

    def confirm(self, ready: ReadsReady) -> None:
        """Mark the reads up to this round as confirmed; they wait until their index is applied."""
        while self._rounds and self._rounds[0].ticket <= ready.ticket:
            self._confirmed.append((ready.index, self._rounds.popleft()))

    def serve(self, applied_index: Index, execute: Callable[[list[Read]], None]) -> None:
        """Execute the reads that a quorum has confirmed and whose read index is applied."""
        while self._confirmed and self._confirmed[0][0] <= applied_index:
            _, round_ = self._confirmed.popleft()
            execute(round_.reads)
            if self._stopwatch is not None:
                self._stopwatch.end(round_.begun_s, len(round_.reads))

    def fail_all(self, failure: Failure = NOT_LEADER) -> None:
        """Fail every read that has not been served."""
        rounds = [*(round_ for _, round_ in self._confirmed), *self._rounds]
        self._confirmed.clear()
        self._rounds.clear()
        new, self._new = self._new, []
        for read in [read for round_ in rounds for read in round_.reads] + new:
            read.completion.fail(failure)

    def expire(self, now_ms: int) -> None:
        """Time out overdue reads."""
        while self._confirmed and self._confirmed[0][1].deadline_ms <= now_ms:
            self._fail(self._confirmed.popleft()[1])
        while self._rounds and self._rounds[0].deadline_ms <= now_ms:
            self._fail(self._rounds.popleft())

    def postpone(self, stalled_ms: int) -> None:
        """Extend all deadlines by the time that this node was blocked."""
        for round_ in (*(round_ for _, round_ in self._confirmed), *self._rounds):
            round_.deadline_ms += stalled_ms

    def next_deadline_ms(self) -> int | None:
        """Return the next deadline for `expire`."""
        # Confirmed rounds are older than unconfirmed ones, and all have the same timeout.
        if self._confirmed:
            return self._confirmed[0][1].deadline_ms
        return self._rounds[0].deadline_ms if self._rounds else None

    @staticmethod
    def _fail(round_: _Round) -> None:
        for read in round_.reads:
            read.completion.fail(READ_TIMEOUT)
