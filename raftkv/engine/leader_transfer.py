"""Leadership transfer that avoids an election timeout and loses no proposal (Raft thesis, 3.10).

The leader stops taking proposals, brings one follower up to its last index, and tells it to start
an election immediately. That election skips the pre-vote and bypasses leader stickiness. If it does
not succeed within an election timeout, plus the time for the target's syncs, the leader continues.

PySyncObj's own transfer (`timeout_now`) is not used: stickiness would reject its election, and it
neither holds proposals back nor gives up.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine.election import Election
from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership
from raftkv.engine.messages import TimeoutNow
from raftkv.engine.ready import PeerApplied, PeerFitness
from raftkv.types import NodeId
from raftkv.types.disk_speed import HANGING_MS

# The target may have to finish a sync, sync the last entries, and sync its new term.
_TARGET_SYNCS: Final = 3


class LeaderTransfer:
    """Implements leadership transfer on both the leader and the target node.

    Attributes:
        target: The target of the transfer in progress.
        timeout_now_term: Last term in which a TimeoutNow was sent; its receiver may still act on
            it.
    """

    def __init__(
        self,
        local: LocalNode,
        raft: Raft,
        members: Membership,
        detector: FailureDetector,
        election: Election,
    ) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._detector = detector
        self._election = election
        self._log = local.log
        self._settings = local.settings
        self.target: NodeId | None = None
        self.timeout_now_term = 0
        self._deadline_ms = 0

    def refusal(self, target: NodeId | None) -> str:
        """Return the reason why leadership cannot be transferred now, or "" if it can."""
        if not self._raft.is_leader:
            return "this node is not the leader"
        if self.target is not None:
            return f"a transfer to {self.target} is under way"
        if target == self._local.node_id:
            return "this node is already the leader"
        candidates = self.candidates()
        if any(one.id == target for one in self._members.configurations.in_force.witnesses):
            return f"{target} is a witness, which holds no data and cannot lead"
        if target is not None and target not in candidates:
            return f"{target} is not a connected voter"
        return "" if candidates else "no other voter is connected"

    def on_peer_applied(self, item: PeerApplied) -> None:
        """Record how far a peer has applied the log."""
        state = self._members.peers.get(item.node)
        if state is not None:
            state.applied_index, state.keeps_up = item.applied_index, item.keeps_up

    def on_peer_fitness(self, item: PeerFitness) -> None:
        """Record how unfit a peer is to lead."""
        state = self._members.peers.get(item.node)
        if state is not None:
            state.unfitness, state.sync_ms = item.unfitness, item.sync_ms

    def could_take_over(self, node_id: NodeId) -> bool:
        """Whether a peer may be given the lead now, answers, and keeps up."""
        if self.refusal(node_id):
            return False
        state = self._members.peers[node_id]
        is_silent = self._detector.silent_ms(state) > self._settings.election_timeout_min_ms
        return state.keeps_up and not state.full and not is_silent

    def successor_rank(self, node_id: NodeId) -> tuple[int, ...]:
        """Return a key that is greatest for the peer that could serve soonest as the leader.

        Reports differ in age, so applied indexes only order the peers that do not keep up. An
        unfit peer that keeps up comes before a fit one that does not: it can hand over later.
        """
        state = self._members.peers.get(node_id)
        if state is None:
            return ()
        return (
            self._detector.hears(state) and not state.full,
            state.keeps_up,
            -state.unfitness,
            0 if state.keeps_up else state.applied_index,
            # A peer reports nothing during a long command.
            state.busy_until_ms - self._local.now_ms <= self._settings.election_timeout_max_ms,
            self._raft.match_indexes[state.node],
        )

    def begin(self, target: NodeId | None) -> NodeId:
        """Start a transfer to `target`, or by default to the voter that could serve soonest."""
        if target is None:
            target = max(self.candidates(), key=self.successor_rank)
        self.target = target
        syncs_ms = min(HANGING_MS, _TARGET_SYNCS * self._members.peers[target].sync_ms)
        self._deadline_ms = self._local.now_ms + self._settings.election_timeout_max_ms + syncs_ms
        self._raft.broadcast_requested = True
        return target

    def tick(self) -> None:
        """Send TimeoutNow once the target has the whole log; give up at the deadline."""
        target = self.target
        if target is None:
            return
        state = self._members.peers.get(target)
        late = self._local.now_ms > self._deadline_ms
        if not self._raft.is_leader or state is None or not state.connected or late:
            self.target = None
        elif self._raft.match_indexes[state.node] == self._log.last_index:
            self.timeout_now_term = self._raft.term
            self._local.send(target, TimeoutNow(term=self._raft.term))

    def on_timeout_now(self, node_id: NodeId, message: TimeoutNow) -> None:
        """Start an election immediately, at the leader's request."""
        if (
            message.term == self._raft.term
            and self._raft.leader_id == node_id
            and self._members.may_vote
        ):
            self._election.campaign(transfer=True)

    def candidates(self) -> list[NodeId]:
        """Return the connected voters that hold data."""
        witnesses = [witness.id for witness in self._members.configurations.in_force.witnesses]
        return [
            node_id
            for node_id, state in self._members.peers.items()
            if state.connected and self._members.counts(node_id, state) and node_id not in witnesses
        ]
