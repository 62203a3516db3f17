"""Numbers the leader's broadcasts, and tracks which of them a quorum has replied to.

A round is one broadcast. The replies prove who was leader when the round began, and which leader
each node followed when the round arrived. Every read level rests on this.
"""

from __future__ import annotations

from array import array

from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode, SafetyViolationError
from raftkv.engine.membership import Membership, PeerState
from raftkv.engine.messages import RoundReply
from raftkv.types import NodeId

# Limit: rounds whose start time the leader remembers; a power of two.
ROUNDS_KEPT = 1024


class Rounds:
    """The rounds that this node has begun as the leader.

    Attributes:
        latest: Number of the latest round.
        requested: Reads wait for the next round, so it must reach every peer.
        begun_ms: Start time of each recent round, at its number modulo `ROUNDS_KEPT`.
    """

    def __init__(self, local: LocalNode, raft: Raft, members: Membership) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self.latest = 0
        self.requested = False
        # Not a list, whose integers would each keep an arena of the allocator after a flush.
        self.begun_ms = array("q", [0] * ROUNDS_KEPT)

    def begin(self) -> None:
        """Start the next round. Call this before any of its messages is sent."""
        self.latest += 1
        self.begun_ms[self.latest % ROUNDS_KEPT] = self._local.now_ms

    def on_round_reply(self, node_id: NodeId, message: RoundReply) -> None:
        """Record that a follower still accepted this leader as of a broadcast round."""
        if self._raft.is_leader and message.term == self._raft.term:
            self.note_reply(self._members.peers[node_id], message.round)

    def note_reply(self, state: PeerState, round_: int) -> None:
        """Record that a peer has replied to a round of this term."""
        if round_ > self.latest:
            raise SafetyViolationError(
                f"a follower replied to heartbeat round {round_}, which this leader has not started"
            )
        if round_ > state.confirmed_round:
            state.confirmed_round = round_
        self._raft.heard_s[state.node] = self._local.now_ms / 1000

    def confirmed(self) -> int:
        """Return the latest broadcast round of this term that a quorum has replied to."""
        rounds = [state.confirmed_round for state in self._members.quorum_view.peers]
        return self._members.quorum_value(rounds, self.latest)
