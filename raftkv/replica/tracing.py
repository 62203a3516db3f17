"""Reports the stages of a traced client's request as it passes through the replica.

Tracing never changes what happens to a request, and runs only while a client is traced.
It reads no clock; the callback records the time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import cast

from raftkv.engine.core import RaftCore
from raftkv.engine.ready import Proposal, Ready
from raftkv.replica.reads.linearizable import Read
from raftkv.replica.writes.chunked_proposals import asker_of
from raftkv.replica.writes.in_flight import Batch
from raftkv.seams import Completion
from raftkv.types import NodeId, WriteSequence

# Called with the name of a stage and a detail.
OnStage = Callable[[str, str], None]


@dataclass(slots=True)
class _Trace:
    """The progress of one traced request. A field is None unless the request waits for it."""

    on_stage: OnStage
    batch: Batch | None = None
    index: int | None = None
    sequence: WriteSequence | None = None
    ticket: int | None = None
    lacking: list[NodeId] = field(default_factory=list)


class Tracer:
    """Tracks the traced requests of one node.

    Attributes:
        followed: Traces by client; usually empty.
    """

    def __init__(self, core: RaftCore, *, waits_for_syncs: bool) -> None:
        self._core = core
        self._waits_for_syncs = waits_for_syncs
        self.followed: dict[object, _Trace] = {}

    def follow(self, asker: object, on_stage: OnStage | None) -> None:
        """Start tracing a client's requests, or stop if `on_stage` is None."""
        if on_stage is None:
            self.followed.pop(asker, None)
        else:
            self.followed[asker] = _Trace(on_stage)

    def _of(self, completions: Iterable[Completion]) -> list[_Trace]:
        return [self.followed[asker] for asker in self.followed.keys() & map(asker_of, completions)]

    def batched(self, proposals: Sequence[Proposal]) -> None:
        """Called with the proposals for the next Raft step."""
        for proposal in proposals:
            batch = cast(Batch | None, proposal.token)
            if batch is not None:
                for trace in self._of([completion for completion, _ in batch.runs]):
                    trace.batch, trace.index = batch, None
                    trace.on_stage("batched", str(sum(count for _, count in batch.runs)))

    def asked(self, reads: Iterable[Read], ticket: int) -> None:
        """Called when the leader starts a broadcast round to confirm these reads."""
        for trace in self._of([read.completion for read in reads]):
            trace.ticket = ticket
            trace.on_stage("asked", "")

    def stepped(self, ready: Ready) -> None:
        """Called after a Raft step's WAL write, before its committed entries are applied."""
        for trace in self.followed.values():
            if trace.batch is not None:
                self._follow_entry(trace, ready)
            if trace.ticket and ready.reads is not None and trace.ticket <= ready.reads.ticket:
                trace.ticket = None
                trace.on_stage("confirmed", "")

    def _follow_entry(self, trace: _Trace, ready: Ready) -> None:
        core = self._core
        if trace.index is None:
            trace.index = core.index_of(trace.batch)
            if trace.index is not None:
                trace.sequence = ready.sequence if self._waits_for_syncs else None
                trace.lacking = [member.id for member in core.committed_configuration.members]
                trace.on_stage("written", str(trace.index))
        elif core.is_leader:
            for node in [one for one in trace.lacking if core.match_index(one) >= trace.index]:
                trace.lacking.remove(node)
                trace.on_stage("acknowledged", node)
        if _is_committed(trace, ready):
            trace.on_stage("committed", "")

    def synced(self, sequence: WriteSequence) -> None:
        """Called when every write up to `sequence` is durable on this node."""
        for trace in self.followed.values():
            if trace.sequence is not None and trace.sequence <= sequence:
                trace.sequence = None
                trace.on_stage("synced", "")

    def applied(self, ready: Ready) -> None:
        """Called after newly committed entries are applied."""
        for trace in self.followed.values():
            if _is_committed(trace, ready):
                trace.batch = None
                trace.on_stage("applied", "")


def _is_committed(trace: _Trace, ready: Ready) -> bool:
    batch = trace.batch
    return batch is not None and any(entry.token is batch for entry in ready.committed)
