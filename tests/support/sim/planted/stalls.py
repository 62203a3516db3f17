"""Planted bugs that let a stall or a busy frame do more than move a timer."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.messages import Append
from raftkv.engine.ready import PeerBusy
from raftkv.engine.replication import Replication
from raftkv.replica.runtime.stalls import Stalls
from raftkv.replica.writes.proposals import Batches
from raftkv.seams import READ_TIMEOUT
from raftkv.types import NodeId
from tests.support.sim.planted.registry import engine_bug, patch_bug

_TICK = Stalls.tick


def _tick_and_raise(stalls: Any) -> None:
    _TICK(stalls)
    if stalls.current is not None and stalls.current.failure is not None:
        raise stalls.current.failure


@engine_bug("tick steps", "a tick changes nothing in the engine")
class _NoticeBroadcasts(Replication):
    """A tick sends the commit index with a full broadcast, as a step would."""

    def commit_notices(self) -> list[tuple[NodeId, Append]]:
        self._raft.broadcast_requested = True
        self.broadcast()
        return []


@engine_bug("busy any term", "a busy frame counts only in the receiver's term")
class _BusyInAnyTerm(FailureDetector):
    def on_busy(self, item: PeerBusy) -> None:
        super().on_busy(item._replace(term=self._raft.term))


@engine_bug("busy confirms", "a busy frame confirms no round")
class _BusyConfirms(FailureDetector):
    """A follower's busy frame counts as a reply to the current round."""

    def on_busy(self, item: PeerBusy) -> None:
        super().on_busy(item)
        if (
            self._raft.is_leader
            and item.term == self._raft.term
            and item.node in self._members.peers
        ):
            self.engine.rounds.note_reply(self._members.peers[item.node], self.engine.rounds.latest)


@engine_bug("busy acknowledges", "an entry counts only after its sync, however slow")
class _BusyAcknowledges(FailureDetector):
    """A follower that says that it is syncing counts as holding what it was sent."""

    def on_busy(self, item: PeerBusy) -> None:
        super().on_busy(item)
        raft, state = self._raft, self._members.peers.get(item.node)
        if raft.is_leader and item.term == raft.term and state and state.inflight:
            raft.acknowledge(item.node, state.inflight[-1][0])


@engine_bug("busy frees vote", "the end of a hold does not shorten stickiness")
class _EndOfHoldFreesTheVote(FailureDetector):
    def hold(self, node_id: NodeId, hold_ms: int) -> None:
        super().hold(node_id, hold_ms)
        if not hold_ms and node_id == self._raft.leader_id:
            self.leader_contact_ms -= self._settings.election_timeout_min_ms
            self._members.peers[node_id].busy_until_ms = self.leader_contact_ms


@engine_bug("stall lease", "a read lease expires during a stall")
class _StallExtendsLease(FailureDetector):
    def excuse_stall(self, stalled_ms: int) -> None:
        super().excuse_stall(stalled_ms)
        self.engine.rounds.begun_ms = [
            begun_ms + stalled_ms for begun_ms in self.engine.rounds.begun_ms
        ]


@engine_bug("stall staleness", "a store grows stale during a stall")
class _StallKeepsFresh(FailureDetector):
    def excuse_stall(self, stalled_ms: int) -> None:
        super().excuse_stall(stalled_ms)
        for place, proof in enumerate(list(self.engine.staleness._proofs)):
            self.engine.staleness._proofs[place] = proof._replace(
                since_ms=proof.since_ms + stalled_ms
            )


@engine_bug("notice round", "a commit notice repeats the last round")
class _NoticeOfNextRound(Replication):
    def commit_notices(self) -> list[tuple[NodeId, Append]]:
        notices = super().commit_notices()
        return [(node, replace(append, round=self._rounds.latest + 1)) for node, append in notices]


def _refuse_what_waits(batches: Any, _stalled_ms: int) -> None:
    while batches.pending:
        batches.in_flight.give_up(batches.pending[0], READ_TIMEOUT)


patch_bug("tick raises", "a tick raises nothing into the command that it interrupts",
          Stalls, tick=_tick_and_raise)  # fmt: skip
patch_bug("stall refuses", "a write that waited through a stall may still be applied",
          Batches, postpone=_refuse_what_waits)  # fmt: skip
