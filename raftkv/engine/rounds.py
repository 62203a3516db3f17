"""Numbers the leader's broadcasts, and tracks which of them a quorum has replied to.

A round is one broadcast. The replies prove who was leader when the round began, and which leader
each node followed when the round arrived. Every read level rests on this.

A round for reads goes only to the quorum that replied first to the last heartbeat. That choice
affects only how long reads wait: `confirmed` still requires replies from a quorum.
"""

from __future__ import annotations

from array import array
from typing import Final

from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode, SafetyViolationError
from raftkv.engine.membership import Membership, PeerState
from raftkv.engine.messages import RoundReply
from raftkv.types import NodeId

# Limit: rounds whose start time the leader remembers; a power of two.
ROUNDS_KEPT: Final = 1024
# How long reads wait for the quickest quorum before a step asks every peer.
QUICKEST_WAIT_MS: Final = 10


class Rounds:
    """The rounds that this node has begun as the leader.

    Attributes:
        latest: Number of the latest round.
        requested: Reads wait for the next round, so it must reach a quorum.
        quickest: The first peers that replied to the last heartbeat and count, up to a quorum.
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
        self.quickest: list[NodeId] = []
        self._quickest_missing = 0
        self._heartbeat_round = 0
        self._members_version = -1

    def begin(self) -> None:
        """Start the next round. Call this before any of its messages is sent."""
        self.latest += 1
        self.begun_ms[self.latest % ROUNDS_KEPT] = self._local.now_ms

    def start_of(self, round_: int) -> int:
        """Return the time at which a round began; 0 if that is not known."""
        if round_ == 0 or self.latest - round_ >= ROUNDS_KEPT:
            return 0
        begun_ms: int = self.begun_ms[round_ % ROUNDS_KEPT]
        return begun_ms

    def note_heartbeat(self) -> None:
        """Record that the latest round goes to every peer; its replies choose the quickest anew."""
        view = self._members.quorum_view
        self.quickest = []
        self._quickest_missing = view.quorum - 1 if view.own else view.quorum
        self._heartbeat_round = self.latest
        self._members_version = self._members.version

    @property
    def awaits_heartbeat_replies(self) -> bool:
        """Whether no quorum has replied to the last heartbeat yet."""
        return self._quickest_missing > 0

    def knows_quickest(self) -> bool:
        """Whether `quickest` completes a quorum, and no link or member has changed since."""
        return self._quickest_missing == 0 and self._members_version == self._members.version

    def widen_if_late(self, round_: int) -> None:
        """Request a heartbeat if the quickest quorum is late with a round, or may have broken."""
        if self._quickest_missing or not self._heartbeat_round < round_ <= self.latest:
            return
        begun_ms: int = self.begun_ms[round_ % ROUNDS_KEPT]
        is_late = self._local.now_ms - begun_ms >= QUICKEST_WAIT_MS
        if (
            is_late or self._members_version != self._members.version
        ) and self.confirmed() < round_:
            self._raft.broadcast_requested = True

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
            if self._quickest_missing and state.confirmed_round < self._heartbeat_round <= round_:
                self._add_to_quickest(state)
            state.confirmed_round = round_
        self._raft.heard_s[state.node] = self._local.now_ms / 1000

    def _add_to_quickest(self, state: PeerState) -> None:
        for counted in self._members.quorum_view.peers:
            if counted is state:
                self.quickest.append(state.node)
                self._quickest_missing -= 1

    def confirmed(self) -> int:
        """Return the latest broadcast round of this term that a quorum has replied to."""
        rounds = [state.confirmed_round for state in self._members.quorum_view.peers]
        return self._members.quorum_value(rounds, self.latest)
