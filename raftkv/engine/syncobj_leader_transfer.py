"""Leadership transfer that avoids an election timeout and loses no proposal (Raft thesis, 3.10).

The leader stops taking proposals, brings one follower up to its last index, and tells it to start
an election immediately. That election skips the pre-vote and bypasses leader stickiness. If it does
not succeed within an election timeout, the leader continues.

PySyncObj's own transfer (`timeout_now`) is not used: stickiness would reject its election, and it
neither holds proposals back nor gives up.
"""

from __future__ import annotations

from raftkv.engine.messages import TimeoutNow
from raftkv.engine.syncobj_election import ElectionOverrides
from raftkv.types import NodeId


class TransferOverrides(ElectionOverrides):
    """Implements leadership transfer on both the leader and the target node."""

    _transfer_deadline_ms = 0

    def transfer_refusal(self, target: NodeId | None) -> str:
        """Return the reason why leadership cannot be transferred now, or "" if it can."""
        if not self.is_leader:
            return "this node is not the leader"
        if self.transfer_target is not None:
            return f"a transfer to {self.transfer_target} is under way"
        if target == self.node_id:
            return "this node is already the leader"
        candidates = self.transfer_candidates()
        if any(one.id == target for one in self.configurations.in_force.witnesses):
            return f"{target} is a witness, which holds no data and cannot lead"
        if target is not None and target not in candidates:
            return f"{target} is not a connected voter"
        return "" if candidates else "no other voter is connected"

    def begin_transfer(self, target: NodeId | None) -> NodeId:
        """Start a transfer to `target`, or by default to the voter with the longest log."""
        if target is None:
            candidates = self.transfer_candidates()
            target = max(
                candidates, key=lambda node_id: self.match_indexes[self.peers[node_id].node]
            )
        self.transfer_target = target
        self._transfer_deadline_ms = self.now_ms + self.settings.election_timeout_max_ms
        self.broadcast_requested = True
        return target

    def tick_transfer(self) -> None:
        """Send TimeoutNow once the target has the whole log; give up at the deadline."""
        target = self.transfer_target
        if target is None:
            return
        state = self.peers.get(target)
        late = self.now_ms > self._transfer_deadline_ms
        if not self.is_leader or state is None or not state.connected or late:
            self.transfer_target = None
        elif self.match_indexes[state.node] == self.log.last_index:
            self.timeout_now_term = self.term
            self.send(target, TimeoutNow(term=self.term))

    def on_timeout_now(self, node_id: NodeId, message: TimeoutNow) -> None:
        """Start an election immediately, at the leader's request."""
        if message.term == self.term and self.leader_id == node_id and self.may_vote:
            self.campaign(transfer=True)

    def transfer_candidates(self) -> list[NodeId]:
        """Return the connected voters that hold data."""
        witnesses = [witness.id for witness in self.configurations.in_force.witnesses]
        return [
            node_id
            for node_id, state in self.peers.items()
            if state.connected and self.counts(node_id, state) and node_id not in witnesses
        ]
