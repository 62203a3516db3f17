"""Tracks proposed batches until their outcome is known, and delivers their results.

Every completion is called exactly once: with results, or with a failure that says whether the
commands may have been executed. That is final. A batch that times out and is committed later is
applied, and its results are dropped.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from raftkv.kv.apply.batch_codec import round_trips
from raftkv.kv.catalog.opcodes import Command
from raftkv.replica.ports import Stopwatch
from raftkv.replica.writes.chunked_proposals import WriteRun
from raftkv.replica.writes.delivery import deliver
from raftkv.seams import Completion, Failure


class Batch:
    """The client requests in one proposed log entry; also identifies it to the Raft engine.

    Attributes:
        runs: The completion and the number of commands of each request.
        commands: The commands of all runs, or None if decoding the entry would not give the same
            values.
        size: Bytes of the payload.
        deadline_ms: Monotonic time at which the runs time out.
        answered: The completions have been called.
        ended: The outcome of the entry is known.
        begun_s: Stopwatch time at which it was proposed.
        answers: Results of scripts, by their position among the commands.
        messages: Messages that scripts published, delivered once the entry is applied.
    """

    __slots__ = (
        "answered",
        "answers",
        "begun_s",
        "commands",
        "deadline_ms",
        "ended",
        "messages",
        "runs",
        "size",
    )

    def __init__(
        self,
        runs: list[tuple[Completion, int]],
        commands: list[Command] | None,
        size: int,
        deadline_ms: int,
    ) -> None:
        self.runs = runs
        self.commands = commands
        self.size = size
        self.deadline_ms = deadline_ms
        self.answered = False
        self.ended = False
        self.begun_s = 0.0
        self.answers: dict[int, object] = {}
        self.messages: list[list[bytes]] = []


class InFlight:
    """The batches that this node has proposed.

    Attributes:
        pending: The proposed batches that await their outcome, oldest first.
        errors: What delivering results has raised; the owner logs and clears it.
        uncommitted_bytes: Bytes proposed and not yet known to be committed or lost.
    """

    def __init__(self, request_timeout_ms: int, stopwatch: Stopwatch | None) -> None:
        self._timeout_ms = request_timeout_ms
        self._stopwatch = stopwatch
        self.pending: deque[Batch] = deque()
        self.errors: list[str] = []
        self.uncommitted_bytes = 0

    def begin(
        self, group: list[WriteRun], commands: list[Command], size: int, now_ms: int
    ) -> Batch:
        """Register a batch that is about to be proposed."""
        runs = [(completion, len(run)) for completion, run in group]
        kept = commands if round_trips(commands) else None
        batch = Batch(runs, kept, size, now_ms + self._timeout_ms)
        if self._stopwatch is not None:
            batch.begun_s = self._stopwatch.begin()
        self.pending.append(batch)
        self.uncommitted_bytes += batch.size
        return batch

    def resolve(self, batch: Batch, results: Sequence[object]) -> None:
        """Deliver the results of an applied batch."""
        self._end(batch)
        if not self._close(batch):
            return
        if batch.answers:
            results = list(results)
            for place, answer in batch.answers.items():
                results[place] = answer
        position = 0
        for completion, count in batch.runs:
            # A failed delivery must not affect the entry, which is applied identically on every
            # node.
            try:
                deliver(completion, results[position : position + count])
            except Exception as error:
                self.errors.append(f"{type(error).__name__}: {error}")
            position += count
        if self._stopwatch is not None:
            self._stopwatch.end(batch.begun_s, len(batch.runs))

    def fail(self, batch: Batch, failure: Failure) -> None:
        """Fail the requests of a batch that will not be applied as this node's proposal."""
        self._end(batch)
        self.give_up(batch, failure)

    def give_up(self, batch: Batch, failure: Failure) -> None:
        """Fail the requests of a batch, whose entry may stay in the log."""
        if self._close(batch):
            for completion, _ in batch.runs:
                completion.fail(failure)

    def _end(self, batch: Batch) -> None:
        # Not released at a timeout: the batch is still in the log, and the limit is on the log.
        if not batch.ended:
            batch.ended = True
            self.uncommitted_bytes -= batch.size

    def _close(self, batch: Batch) -> bool:
        if batch.answered:
            return False
        batch.answered = True
        while self.pending and self.pending[0].answered:
            self.pending.popleft()
        return True
