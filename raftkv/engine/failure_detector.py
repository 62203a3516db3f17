"""Decides whether the leader, a follower or this node's own disk has stopped responding.

A node that executes a long command reads no messages, and a leader sends no requests. Peers wait
longer for a node that announces this, and that node does not count its own stall as their silence.
This only moves timers and proves nothing: read leases and staleness use real time.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership, PeerState
from raftkv.engine.ready import PeerBusy
from raftkv.types import NodeId
from raftkv.types.disk_speed import HANGING_MS

# Limit: stalls subtracted from one silence. Without it, a node that is always busy would never
# notice a dead peer.
EXCUSED_MAX: Final = 3


class OwnStalls:
    """Recent periods in which this node was blocked and had told its peers that it was busy."""

    def __init__(self) -> None:
        # For each stall: the time of the step that followed it, and its length.
        self._latest: deque[tuple[int, int]] = deque(maxlen=EXCUSED_MAX)

    def add(self, now_ms: int, stalled_ms: int) -> None:
        """Record that this node was blocked between the previous Raft step and `now_ms`."""
        self._latest.append((now_ms, stalled_ms))

    def excuses_another(self, heard_ms: int) -> bool:
        """Whether a peer's silence since `heard_ms` may be discounted for one more local stall."""
        return len(self._latest) < EXCUSED_MAX or self._latest[0][0] <= heard_ms

    def silence_ms(self, heard_ms: int, now_ms: int) -> int:
        """Return the time since `heard_ms`, minus this node's stalls in that period."""
        silence_ms = now_ms - heard_ms
        for ended_ms, stalled_ms in self._latest:
            silence_ms -= max(0, min(stalled_ms, ended_ms - heard_ms))
        return silence_ms


class FailureDetector:
    """Measures how long peers and the disk have been silent.

    Attributes:
        leader_contact_ms: When this node last heard from a leader.
        sync_progress_ms: When a sync last completed, or none was needed.
    """

    def __init__(self, local: LocalNode, raft: Raft, members: Membership) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._log = local.log
        self._settings = local.settings
        self.leader_contact_ms = local.now_ms - local.settings.election_timeout_max_ms
        self.last_step_ms = self.sync_progress_ms = local.now_ms
        self._own_stalls = OwnStalls()

    @property
    def leader_hold_ms(self) -> int:
        """The extra time that a busy leader has asked this node to wait before an election."""
        state = (
            None if self._raft.leader_id is None else self._members.peers.get(self._raft.leader_id)
        )
        if state is None or state.busy_until_ms <= self.leader_contact_ms:
            return 0
        return state.busy_until_ms - self.leader_contact_ms

    def on_busy(self, item: PeerBusy) -> None:
        """Extend the failure timeout for a leader or follower of this term that reports busy."""
        if item.term != self._raft.term or item.node not in self._members.peers:
            return
        # A leader that has stepped down keeps its term, and must not delay its successor.
        if self._raft.is_leader or (item.leads and item.node == self._raft.leader_id):
            self.hold(item.node, item.hold_ms)

    def on_sending(self, node_id: NodeId) -> None:
        """Restart the failure timeout for a peer whose bytes keep arriving; keep a longer hold."""
        state = self._members.peers.get(node_id)
        if state is not None:
            self.hold(node_id, max(0, state.busy_until_ms - self._local.now_ms))

    def hold(self, node_id: NodeId, hold_ms: int) -> None:
        """Give a busy peer `hold_ms` of extra time before it counts as unresponsive."""
        self._members.peers[node_id].busy_until_ms = self._local.now_ms + hold_ms
        if node_id == self._raft.leader_id:
            self.leader_contact_ms = self._local.now_ms
            self._raft.postpone_election(self._local.now_ms)

    def excuse_stall(self, stalled_ms: int) -> None:
        """Exclude the time that this node reported as busy from the failure detection timers."""
        if self._own_stalls.excuses_another(self.leader_contact_ms):
            self._raft.election_deadline_s += stalled_ms / 1000
        self._own_stalls.add(self._local.now_ms, stalled_ms)

    def is_overdue(self, since_ms: int) -> bool:
        """Whether the longest election timeout has passed, excluding this node's own stalls."""
        timeout_ms = self._settings.election_timeout_max_ms
        return (
            self._local.now_ms - since_ms > timeout_ms
            and self._own_stalls.silence_ms(since_ms, self._local.now_ms) > timeout_ms
        )

    def silent_ms(self, state: PeerState) -> int:
        """Return the time since a peer last replied to this leader."""
        heard_s: float = self._raft.heard_s[state.node]
        return max(0, self._local.now_ms - round(heard_s * 1000))

    def hears(self, state: PeerState) -> bool:
        """Whether a peer has replied to this leader in time, or has asked for more time."""
        heard_ms = round(self._raft.heard_s[state.node] * 1000)
        return not self.is_overdue(heard_ms) or not self.is_overdue(state.busy_until_ms)

    def hears_quorum(self) -> bool:
        """Whether this leader hears enough peers to make a quorum."""
        peers, own, quorum, _ = self._members.quorum_view
        count: int = own
        for state in peers:
            if self.hears(state):
                count += 1
                if count >= quorum:
                    break
        return count >= quorum

    def quorum_takes_entries(self) -> bool:
        """Whether the leader and a quorum have disk space for entries.

        A peer that is down cannot stand in for a full one: entries would pile up uncommitted.
        """
        if self._local.disk_full:
            return False
        peers, own, quorum, _ = self._members.quorum_view
        spacious = [state for state in peers if not state.full]
        if len(spacious) < len(peers):
            spacious = [state for state in spacious if state.connected and self.hears(state)]
        return own + len(spacious) >= quorum

    def disk_stalled(self) -> bool:
        """Whether a write has waited for its sync for so long that the disk counts as hanging."""
        if self._log.synced >= self._log.last_sequence:
            self.sync_progress_ms = self._local.now_ms
            return False
        since_ms = self.sync_progress_ms
        return (
            self.is_overdue(since_ms)
            and self._own_stalls.silence_ms(since_ms, self._local.now_ms) > HANGING_MS
        )
