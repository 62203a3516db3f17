"""Planted bugs that let a stall or a busy frame do more than move a timer; see `consensus`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from raftkv.engine.messages import Append
from raftkv.engine.ready import PeerBusy
from raftkv.engine.syncobj_snapshot import SnapshotOverrides
from raftkv.replica.runtime.stalls import Stalls
from raftkv.replica.writes.proposals import Batches
from raftkv.seams import READ_TIMEOUT
from raftkv.types import NodeId

Engine = type[SnapshotOverrides]
_TICK = Stalls.tick


def _tick_and_raise(stalls: Any) -> None:
    _TICK(stalls)
    if stalls.current is not None and stalls.current.failure is not None:
        raise stalls.current.failure


class _NoticeBroadcasts(SnapshotOverrides):
    """A tick sends the commit index with a full broadcast, as a step would."""

    def commit_notices(self) -> list[tuple[NodeId, Append]]:
        self.broadcast_requested = True
        self.broadcast()
        return []


class _BusyInAnyTerm(SnapshotOverrides):
    def on_busy(self, item: PeerBusy) -> None:
        SnapshotOverrides.on_busy(self, item._replace(term=self.term))


class _BusyConfirms(SnapshotOverrides):
    """A follower's busy frame counts as a reply to the current round."""

    def on_busy(self, item: PeerBusy) -> None:
        SnapshotOverrides.on_busy(self, item)
        if self.is_leader and item.term == self.term and item.node in self.peers:
            self._note_round(self.peers[item.node], self.round)


class _EndOfHoldFreesTheVote(SnapshotOverrides):
    def hold(self, node_id: NodeId, hold_ms: int) -> None:
        SnapshotOverrides.hold(self, node_id, hold_ms)
        if not hold_ms and node_id == self.leader_id:
            self.leader_contact_ms -= self.settings.election_timeout_min_ms
            self.peers[node_id].busy_until_ms = self.leader_contact_ms


class _StallExtendsLease(SnapshotOverrides):
    def excuse_stall(self, stalled_ms: int) -> None:
        SnapshotOverrides.excuse_stall(self, stalled_ms)
        self.round_begun_ms = [begun_ms + stalled_ms for begun_ms in self.round_begun_ms]


class _StallKeepsFresh(SnapshotOverrides):
    def excuse_stall(self, stalled_ms: int) -> None:
        SnapshotOverrides.excuse_stall(self, stalled_ms)
        for place, proof in enumerate(list(self._proofs)):
            self._proofs[place] = proof._replace(since_ms=proof.since_ms + stalled_ms)


class _NoticeOfNextRound(SnapshotOverrides):
    def commit_notices(self) -> list[tuple[NodeId, Append]]:
        notices = SnapshotOverrides.commit_notices(self)
        return [(node, replace(append, round=self.round + 1)) for node, append in notices]


def _refuse_what_waits(batches: Any, _stalled_ms: int) -> None:
    while batches.pending:
        batches.in_flight.give_up(batches.pending[0], READ_TIMEOUT)


def plant_all(
    engine: Callable[[str, str], Callable[[Engine], Engine]],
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
    engine("busy frees vote", "the end of a hold does not shorten stickiness")(
        _EndOfHoldFreesTheVote
    )
    engine("stall lease", "a read lease expires during a stall")(_StallExtendsLease)
    engine("stall staleness", "a store grows stale during a stall")(_StallKeepsFresh)
    engine("notice round", "a commit notice repeats the last round")(_NoticeOfNextRound)
    mutant("stall refuses", "a write that waited through a stall may still be applied")(
        lambda: patched(Batches, postpone=_refuse_what_waits)
    )
