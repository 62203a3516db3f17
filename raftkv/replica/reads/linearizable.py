"""Queues linearizable reads until they may be served.

All reads of a turn share one broadcast round. They are served once a quorum has
confirmed the round and the store has applied everything that was committed when they arrived.
Nothing is executed before then, so every failure here is definite.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct

from raftkv.engine.ready import ReadsReady
from raftkv.replica.ports import Stopwatch
from raftkv.seams import NOT_LEADER, READ_TIMEOUT, Completion, Failure
from raftkv.types import Index, LeaderTime

Command = tuple[Any, ...]


class Read(Struct, frozen=True):
    """Consecutive reads from one connection; `sliced` marks an incremental scan of all keys."""

    commands: Sequence[Command]
    completion: Completion
    sliced: bool


class Round(Struct):
    """The reads that share one confirmation.

    Attributes:
        time: On a follower, the leader's clocks at the confirmation.
        disk_full: The leader could not log an entry then.
    """

    ticket: int
    deadline_ms: int
    reads: list[Read]
    begun_s: float
    time: LeaderTime | None = None
    disk_full: bool = False


class ReadQueue:
    """Queues linearizable reads until a quorum confirms them and their index is applied.

    Attributes:
        new: The reads that have arrived since the last Raft step.
        unconfirmed: The rounds that wait for a quorum to confirm the leader.
        confirmed: The rounds that wait for their index to be applied, each with that index.
    """

    def __init__(self, request_timeout_ms: int, stopwatch: Stopwatch | None = None) -> None:
        self._stopwatch = stopwatch
        self._timeout_ms = request_timeout_ms
        self.new: list[Read] = []
        self.unconfirmed: deque[Round] = deque()
        self.confirmed: deque[tuple[Index, Round]] = deque()

    @property
    def pending(self) -> bool:
        """Whether any read is still waiting."""
        return bool(self.new or self.unconfirmed or self.confirmed)

    def add(self, read: Read) -> None:
        """Queue reads for the next Raft step."""
        self.new.append(read)

    def begin(self, ticket: int, now_ms: int) -> None:
        """Assign all new reads to the broadcast round that has just begun."""
        new, self.new = self.new, []
        begun_s = 0.0 if self._stopwatch is None else self._stopwatch.begin()
        self.unconfirmed.append(Round(ticket, now_ms + self._timeout_ms, new, begun_s))

    def confirm(self, ready: ReadsReady) -> None:
        """Mark the reads up to this round as confirmed; they wait until their index is applied."""
        while self.unconfirmed and self.unconfirmed[0].ticket <= ready.ticket:
            round_ = self.unconfirmed.popleft()
            round_.time, round_.disk_full = ready.time, ready.disk_full
            self.confirmed.append((ready.index, round_))

    def serve(self, applied_index: Index, execute: Callable[[Round], None]) -> None:
        """Execute the reads that a quorum has confirmed and whose read index is applied."""
        while self.confirmed and self.confirmed[0][0] <= applied_index:
            _, round_ = self.confirmed.popleft()
            execute(round_)
            if self._stopwatch is not None:
                self._stopwatch.end(round_.begun_s, len(round_.reads))

    def fail_all(self, failure: Failure = NOT_LEADER) -> None:
        """Fail every read that has not been served."""
        rounds = [*(round_ for _, round_ in self.confirmed), *self.unconfirmed]
        self.confirmed.clear()
        self.unconfirmed.clear()
        new, self.new = self.new, []
        for read in [read for round_ in rounds for read in round_.reads] + new:
            read.completion.fail(failure)

    def expire(self, now_ms: int) -> bool:
        """Time out overdue reads; return whether there were any."""
        has_expired = False
        while self.confirmed and self.confirmed[0][1].deadline_ms <= now_ms:
            has_expired = True
            self._fail(self.confirmed.popleft()[1])
        while self.unconfirmed and self.unconfirmed[0].deadline_ms <= now_ms:
            has_expired = True
            self._fail(self.unconfirmed.popleft())
        return has_expired

    def postpone(self, stalled_ms: int) -> None:
        """Extend all deadlines by the time that this node was blocked."""
        for round_ in (*(round_ for _, round_ in self.confirmed), *self.unconfirmed):
            round_.deadline_ms += stalled_ms

    def next_deadline_ms(self) -> int | None:
        """Return the next deadline for `expire`."""
        # Confirmed rounds are older than unconfirmed ones, and all have the same timeout.
        if self.confirmed:
            return self.confirmed[0][1].deadline_ms
        return self.unconfirmed[0].deadline_ms if self.unconfirmed else None

    @staticmethod
    def _fail(round_: Round) -> None:
        for read in round_.reads:
            read.completion.fail(READ_TIMEOUT)
