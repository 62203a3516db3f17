"""Tells the clients who asked for it which steps their request takes in the replica.

Only looks: nothing here changes what happens to a request. A turn calls it only while
somebody is followed. It reads no clock; whoever is told a step notes the time.

Owner: replica.replica. Tests: tests/integration/page/test_traces.py.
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

# Takes the name of a step, and a detail.
Tell = Callable[[str, str], None]


@dataclass(slots=True)
class _Journey:
    """What one client's request waits for; None where it does not."""

    tell: Tell
    batch: Batch | None = None
    index: int | None = None
    sequence: WriteSequence | None = None
    ticket: int | None = None
    lacking: list[NodeId] = field(default_factory=list)


class Journeys:
    """The requests that are followed on one node.

    Attributes:
        followed: By who asks; empty as a rule.
    """

    def __init__(self, core: RaftCore, *, waits_for_syncs: bool) -> None:
        """Follow nobody yet."""
        self._core = core
        self._waits_for_syncs = waits_for_syncs
        self.followed: dict[object, _Journey] = {}

    def follow(self, asker: object, tell: Tell | None) -> None:
        """Begin to follow the slots of an asker, or end it."""
        if tell is None:
            self.followed.pop(asker, None)
        else:
            self.followed[asker] = _Journey(tell)

    def _of(self, slots: Iterable[Slot]) -> list[_Journey]:
        return [self.followed[asker] for asker in self.followed.keys() & map(asker_of, slots)]

    def batched(self, proposals: list[Proposal]) -> None:
        """These go into the next step."""
        for proposal in proposals:
            batch = cast(Batch | None, proposal.token)
            if batch is not None:
                for journey in self._of(slot for slot, _ in batch.runs):
                    journey.batch, journey.index = batch, None
                    journey.tell("batched", str(sum(count for _, count in batch.runs)))

    def asked(self, reads: Iterable[Read], ticket: int) -> None:
        """A round has begun for these reads."""
        for journey in self._of(read.slot for read in reads):
            journey.ticket = ticket
            journey.tell("asked", "")

    def stepped(self, ready: Ready) -> None:
        """The records of a step are written, and what it has committed is not applied yet."""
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
        """This node's disk holds everything up to a write."""
        for journey in self.followed.values():
            if journey.sequence is not None and journey.sequence <= sequence:
                journey.sequence = None
                journey.tell("synced", "")

    def applied(self, ready: Ready) -> None:
        """What a step has committed is in the store."""
        for journey in self.followed.values():
            if _is_committed(journey, ready):
                journey.batch = None
                journey.tell("applied", "")


def _is_committed(journey: _Journey, ready: Ready) -> bool:
    batch = journey.batch
    return batch is not None and any(entry.token is batch for entry in ready.committed)
