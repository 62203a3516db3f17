"""Leadership transfer that avoids an election timeout and loses no proposal (Raft thesis, 3.10).

The leader stops taking proposals, brings one follower up to its last index, and tells it to start
an election immediately. That election skips the pre-vote and bypasses leader stickiness. If it does
not succeed within an election timeout, the leader continues.

PySyncObj's own transfer (`timeout_now`) is not used: stickiness would reject its election, and it
neither holds proposals back nor gives up.
"""

from __future__ import annotations

from raftkv.engine.messages import TimeoutNow
from raftkv.engine.ready import PeerApplied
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

    def on_peer_applied(self, item: PeerApplied) -> None:
        """Record how far a peer has applied the log."""
        state = self.peers.get(item.node)
        if state is not None:
            state.applied_index, state.keeps_up = item.applied_index, item.keeps_up

    def successor_rank(self, node_id: NodeId) -> tuple[int, ...]:
        """Return a key that is greatest for the peer that could serve soonest as the leader.

        Reports differ in age, so applied indexes only order the peers that do not keep up.
        """
        state = self.peers.get(node_id)
        if state is None:
            return ()
        return (
            self._hears(state) and not state.full,
            state.keeps_up,
            0 if state.keeps_up else state.applied_index,
            # A peer reports nothing during a long command.
            state.busy_until_ms - self.now_ms <= self.settings.election_timeout_max_ms,
            self.match_indexes[state.node],
        )

    def begin_transfer(self, target: NodeId | None) -> NodeId:
        """Start a transfer to `target`, or by default to the voter that could serve soonest."""
        if target is None:
            target = max(self.transfer_candidates(), key=self.successor_rank)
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
