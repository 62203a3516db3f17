"""Reports the stages of a traced client's request as it passes through the replica.

Tracing never changes what happens to a request, and a turn calls it only while a client is traced.
It reads no clock; the callback records the time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import cast

from raftkv.engine.core import RaftCore
from raftkv.engine.ready import Proposal, Ready
from raftkv.replica.reads.linearizable import Read
from raftkv.replica.writes.chunked_proposals import asker_of
from raftkv.replica.writes.proposals import Batch
from raftkv.seams import Slot
from raftkv.types import NodeId, WriteSequence

# Called with the name of a stage and a detail.
Tell = Callable[[str, str], None]


@dataclass(slots=True)
class _Journey:
    """What one traced request is waiting for; None if it is not."""

    tell: Tell
    batch: Batch | None = None
    index: int | None = None
    sequence: WriteSequence | None = None
    ticket: int | None = None
    lacking: list[NodeId] = field(default_factory=list)


class Journeys:
    """Tracks the traced requests of one node.

    Attributes:
        followed: Traces by client; usually empty.
    """

    def __init__(self, core: RaftCore, *, waits_for_syncs: bool) -> None:
        self._core = core
        self._waits_for_syncs = waits_for_syncs
        self.followed: dict[object, _Journey] = {}

    def follow(self, asker: object, tell: Tell | None) -> None:
        """Start tracing a client's requests, or stop if `tell` is None."""
        if tell is None:
            self.followed.pop(asker, None)
        else:
            self.followed[asker] = _Journey(tell)

    def _of(self, slots: Iterable[Slot]) -> list[_Journey]:
        return [self.followed[asker] for asker in self.followed.keys() & map(asker_of, slots)]

    def batched(self, proposals: list[Proposal]) -> None:
        """Called with the proposals of the next step."""
        for proposal in proposals:
            batch = cast(Batch | None, proposal.token)
            if batch is not None:
                for journey in self._of(slot for slot, _ in batch.runs):
                    journey.batch, journey.index = batch, None
                    journey.tell("batched", str(sum(count for _, count in batch.runs)))

    def asked(self, reads: Iterable[Read], ticket: int) -> None:
        """Called when a round has begun for these reads."""
        for journey in self._of(read.slot for read in reads):
            journey.ticket = ticket
            journey.tell("asked", "")

    def stepped(self, ready: Ready) -> None:
        """Called after a step's records are written, before its committed entries are applied."""
        for journey in self.followed.values():
            if journey.batch is not None:
                self._follow_entry(journey, ready)
            if journey.ticket and ready.reads is not None and journey.ticket <= ready.reads.ticket:
                journey.ticket = None
                journey.tell("confirmed", "")

    def _follow_entry(self, journey: _Journey, ready: Ready) -> None:
        core = self._core
        if journey.index is None:
            journey.index = core.index_of(journey.batch)
            if journey.index is not None:
                journey.sequence = ready.sequence if self._waits_for_syncs else None
                journey.lacking = [member.id for member in core.committed_configuration.members]
                journey.tell("written", str(journey.index))
        elif core.is_leader:
            for node in [one for one in journey.lacking if core.match_index(one) >= journey.index]:
                journey.lacking.remove(node)
                journey.tell("acknowledged", node)
        if _is_committed(journey, ready):
            journey.tell("committed", "")

    def synced(self, sequence: WriteSequence) -> None:
        """Called when every write up to `sequence` is durable on this node."""
        for journey in self.followed.values():
            if journey.sequence is not None and journey.sequence <= sequence:
                journey.sequence = None
                journey.tell("synced", "")

    def applied(self, ready: Ready) -> None:
        """Called after a step's committed entries are applied."""
        for journey in self.followed.values():
            if _is_committed(journey, ready):
                journey.batch = None
                journey.tell("applied", "")


def _is_committed(journey: _Journey, ready: Ready) -> bool:
    batch = journey.batch
    return batch is not None and any(entry.token is batch for entry in ready.committed)
