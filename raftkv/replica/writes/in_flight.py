"""Tracks proposed batches until their outcome is known, and delivers their results.

Every completion is called exactly once: with results, or with a failure that says whether the
commands may have been executed. That is final. A batch that times out and is committed later is
applied, and its results are dropped, unless a completion has an `heir`. That is a second
completion, which gets the outcome if the first was told that it is unknown.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from raftkv.kv.apply.batch_codec import round_trips
from raftkv.kv.catalog.opcodes import Command
from raftkv.replica.ports import Stopwatch
from raftkv.replica.writes.chunked_proposals import WriteRun
from raftkv.replica.writes.delivery import deliver
from raftkv.seams import DISCARDED, LEADERSHIP_LOST, Completion, Failure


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
        heirs: The heirs that await the outcome, each with the range of its results.
    """

    __slots__ = (
        "answered",
        "answers",
        "begun_s",
        "commands",
        "deadline_ms",
        "ended",
        "heirs",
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
        self.heirs: list[tuple[Completion, int, int]] | None = None


class InFlight:
    """The batches that this node has proposed.

    Attributes:
        pending: The proposed batches that await their outcome, oldest first.
        errors: What delivering results has raised; the owner logs and clears it.
        uncommitted_bytes: Bytes proposed and not yet known to be committed or lost.
        undecided: The batches with heirs that the engine no longer tracks, by index and term.
    """

    def __init__(self, request_timeout_ms: int, stopwatch: Stopwatch | None) -> None:
        self._timeout_ms = request_timeout_ms
        self._stopwatch = stopwatch
        self.pending: deque[Batch] = deque()
        self.errors: list[str] = []
        self.uncommitted_bytes = 0
        self.undecided: dict[tuple[int, int], Batch] = {}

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
        if batch.answers:
            results = list(results)
            for place, answer in batch.answers.items():
                results[place] = answer
        if not self._close(batch):
            for heir, first, end in _take_heirs(batch):
                heir.resolve(results[first:end])
            return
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

    def fail(self, batch: Batch, failure: Failure, position: tuple[int, int] | None = None) -> None:
        """Fail the requests of a batch that will not be applied as this node's proposal.

        Its heirs keep waiting if it may still be applied at `position`.
        """
        self._end(batch)
        self.give_up(batch, failure)
        if batch.heirs and position is not None:
            self.undecided[position] = batch
        else:
            for heir, _, _ in _take_heirs(batch):
                heir.fail(failure)

    def note_applied(self, index: int, term: int, results: Sequence[object]) -> None:
        """Decide the undecided batches that an applied entry is, or rules out."""
        batch = self.undecided.pop((index, term), None)
        if batch is not None:
            self.resolve(batch, results)
        for position in [one for one in self.undecided if one[1] < term]:
            self.fail(self.undecided.pop(position), DISCARDED)

    def note_installed(self, index: int) -> None:
        """Give up the undecided batches that a snapshot may contain."""
        for position in [one for one in self.undecided if one[0] <= index]:
            self.fail(self.undecided.pop(position), LEADERSHIP_LOST)

    def give_up(self, batch: Batch, failure: Failure) -> None:
        """Fail the requests of a batch, whose entry may stay in the log."""
        if self._close(batch):
            heirs: list[tuple[Completion, int, int]] = []
            batch.heirs, first = heirs, 0
            for completion, count in batch.runs:
                heir = None if failure.definite else getattr(completion, "heir", None)
                if heir is not None:
                    heirs.append((heir, first, first + count))
                first += count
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


def _take_heirs(batch: Batch) -> list[tuple[Completion, int, int]]:
    heirs, batch.heirs = batch.heirs, None
    return heirs or []
