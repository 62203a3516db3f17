"""Planted bugs that let a stall or a busy frame do more than move a timer; see `consensus`."""

from __future__ import annotations

from collections.abc import Callable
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

_TICK = Stalls.tick


def _tick_and_raise(stalls: Any) -> None:
    _TICK(stalls)
    if stalls.current is not None and stalls.current.failure is not None:
        raise stalls.current.failure


class _NoticeBroadcasts(Replication):
    """A tick sends the commit index with a full broadcast, as a step would."""

    def commit_notices(self) -> list[tuple[NodeId, Append]]:
        self._raft.broadcast_requested = True
        self.broadcast()
        return []


class _BusyInAnyTerm(FailureDetector):
    def on_busy(self, item: PeerBusy) -> None:
        super().on_busy(item._replace(term=self._raft.term))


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


class _BusyAcknowledges(FailureDetector):
    """A follower that says that it is syncing counts as holding what it was sent."""

    def on_busy(self, item: PeerBusy) -> None:
        super().on_busy(item)
        raft, state = self._raft, self._members.peers.get(item.node)
        if raft.is_leader and item.term == raft.term and state and state.inflight:
            raft.acknowledge(item.node, state.inflight[-1][0])


class _EndOfHoldFreesTheVote(FailureDetector):
    def hold(self, node_id: NodeId, hold_ms: int) -> None:
        super().hold(node_id, hold_ms)
        if not hold_ms and node_id == self._raft.leader_id:
            self.leader_contact_ms -= self._settings.election_timeout_min_ms
            self._members.peers[node_id].busy_until_ms = self.leader_contact_ms


class _StallExtendsLease(FailureDetector):
    def excuse_stall(self, stalled_ms: int) -> None:
        super().excuse_stall(stalled_ms)
        self.engine.rounds.begun_ms = [
            begun_ms + stalled_ms for begun_ms in self.engine.rounds.begun_ms
        ]


class _StallKeepsFresh(FailureDetector):
    def excuse_stall(self, stalled_ms: int) -> None:
        super().excuse_stall(stalled_ms)
        for place, proof in enumerate(list(self.engine.staleness._proofs)):
            self.engine.staleness._proofs[place] = proof._replace(
                since_ms=proof.since_ms + stalled_ms
            )


class _NoticeOfNextRound(Replication):
    def commit_notices(self) -> list[tuple[NodeId, Append]]:
        notices = super().commit_notices()
        return [(node, replace(append, round=self._rounds.latest + 1)) for node, append in notices]


def _refuse_what_waits(batches: Any, _stalled_ms: int) -> None:
    while batches.pending:
        batches.in_flight.give_up(batches.pending[0], READ_TIMEOUT)


def plant_all(
    engine: Callable[[str, str], Callable[[type], type]],
    mutant: Callable[[str, str], Callable[[Any], Any]],
    patched: Callable[..., Any],
) -> None:
    """Register this module's bugs, using the helpers of `consensus`."""
    mutant("tick raises", "a tick raises nothing into the command that it interrupts")(
        lambda: patched(Stalls, tick=_tick_and_raise)
    )
    engine("tick steps", "a tick changes nothing in the engine")(_NoticeBroadcasts)
    engine("busy any term", "a busy frame counts only in the receiver's term")(_BusyInAnyTerm)
    engine("busy confirms", "a busy frame confirms no round")(_BusyConfirms)
    engine("busy acknowledges", "an entry counts only after its sync, however slow")(
        _BusyAcknowledges
    )
    engine("busy frees vote", "the end of a hold does not shorten stickiness")(
        _EndOfHoldFreesTheVote
    )
    engine("stall lease", "a read lease expires during a stall")(_StallExtendsLease)
    engine("stall staleness", "a store grows stale during a stall")(_StallKeepsFresh)
    engine("notice round", "a commit notice repeats the last round")(_NoticeOfNextRound)
    mutant("stall refuses", "a write that waited through a stall may still be applied")(
        lambda: patched(Batches, postpone=_refuse_what_waits)
    )
