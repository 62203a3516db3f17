"""Decides which nodes count towards a quorum, from the configuration and their disk ids.

Replaces PySyncObj's membership commands, which contain pickles and, after a restart, take effect
only once applied. The current configuration is read from the log, also at startup, and is rolled
back with it.

A vote or an acknowledgement counts only if it comes from the disk that the configuration names,
because a node whose directory was wiped has forgotten its promises:

* At bootstrap, a node with an empty log may vote once *every* initial member has connected and
  reported an empty log too.
* The first configuration of a restored cluster names no disks, and its leader adds them. A restored
  disk is admitted provisionally, from the start or as at bootstrap (ADR 94).
* A wiped node follows the log without being counted, until a quorum without it has committed a
  configuration that names its new disk (ADR 13). So does an old copy of a directory (ADR 103).
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftkv.engine.configuration import ConfigurationHistory
from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.ready import PeerDisk, PeerHello
from raftkv.types import Index, Member, MemberRole, NodeId

# How long the leader keeps sending to a removed node after the removal is committed.
REMOVAL_NOTICE_MS: Final = 10_000


@dataclass(slots=True)
class PeerState:
    """State of one peer, in addition to PySyncObj's own tables.

    Attributes:
        reached: The leader sends to it: it is a member, or is being notified of its removal. Any
            other peer is only linked, but may be our leader.
        hello: Its latest handshake; kept after the link is lost.
        admitted: Its disk is known to be admitted: it said so, or granted or requested a vote, or a
            committed configuration names the disk.
        confirmed_round: Latest round of this term that it has replied to.
        rewind_round: Rejections of this round or an earlier one are stale.
        inflight: (last index, bytes) of each unacknowledged append.
        full: Its disk has no room for entries.
        wants_snapshot: Its next entry is no longer in the log.
        reading: First index being read from the WAL for it, or 0.
        wall_offset_ms: Its last reported wall clock minus this node's boot clock, or None.
        wall_asked_ms: Start of the round that this report answered; 0 if that is unknown.
        wall_delay_ms: Time from then until the report arrived. The offset may be so much too low.
        busy_until_ms: End of the time that it announced as busy; its silence counts from here.
        applied_index: What it last reported as applied over the current link, or 0.
        keeps_up: That index was close to the commit index.
        unfitness: Its last `PeerFitness` over the current link, or 0.
        sync_ms: The sync time that it last reported, or 0.
        syncs: Since its latest handshake, it has said that it acknowledges only synced entries.
    """

    node: NodeId
    reached: bool = True
    connected: bool = False
    hello: PeerHello | None = None
    admitted: bool = False
    confirmed_round: int = 0
    rewind_round: int = 0
    inflight: deque[tuple[int, int]] = field(default_factory=deque)
    inflight_bytes: int = 0
    full: bool = False
    wants_snapshot: bool = False
    reading: int = 0
    wall_offset_ms: int | None = None
    wall_asked_ms: int = 0
    wall_delay_ms: int = 0
    busy_until_ms: int = -(1 << 62)
    applied_index: Index = Index(0)
    keeps_up: bool = False
    unfitness: int = 0
    sync_ms: int = 0
    syncs: bool = False

    def forget_inflight(self) -> None:
        self.inflight.clear()
        self.inflight_bytes = 0


class QuorumView(NamedTuple):
    """The nodes that count towards a quorum, cached until `Membership.invalidate`.

    Attributes:
        peers: Peers whose acknowledgements and round replies count, connected or not.
        own: This node counts itself.
        quorum: Quorum size of the current configuration.
        settled: No member is catching up to vote, and no disk is waiting for admission.
    """

    peers: list[PeerState]
    own: bool
    quorum: int
    settled: bool


class Membership:
    """Owns the configurations and the peers, and knows which nodes count towards a quorum.

    Attributes:
        admitted: This node's own votes and acknowledgements count.
        removed: Removed members, and the time until which the leader keeps notifying each.
        version: Rises with every call to `invalidate`.
    """

    def __init__(
        self, local: LocalNode, raft: Raft, configurations: ConfigurationHistory, *, admitted: bool
    ) -> None:
        self._local = local
        self._raft = raft
        self._log = local.log
        self.configurations = configurations
        self.admitted = admitted
        self.peers: dict[NodeId, PeerState] = {}
        self.removed: dict[NodeId, tuple[Member, int]] = {}
        self.has_witnesses = False
        self.version = 0
        self._quorum_view: QuorumView | None = None
        self.refresh()

    @property
    def own(self) -> Member | None:
        """This node's entry in the current configuration."""
        return self.configurations.in_force.member(self._local.node_id)

    @property
    def is_observer(self) -> bool:
        """Whether this node is an observer, which unlike a learner never votes or campaigns."""
        mine = self.own
        return (
            mine is not None
            and mine.role is MemberRole.OBSERVER
            and mine.disk_id == self._local.disk_id
        )

    def is_member(self, node_id: NodeId) -> bool:
        """Whether the current configuration lists a node."""
        return self.configurations.in_force.member(node_id) is not None

    def invalidate(self) -> None:
        """Invalidate the cached set of nodes that count towards a quorum.

        Call this whenever that set may have changed: a membership change is appended or committed,
        a node gains or loses the right to vote, a peer connects or disconnects, or a vote arrives.
        """
        self._quorum_view = None
        self.version += 1

    def refresh(self) -> None:
        """Update PySyncObj's tables and the peer states to match the current configuration."""
        self.invalidate()
        configuration = self.configurations.in_force
        self.has_witnesses = bool(configuration.witnesses)
        others = [member for member in configuration.members if member.id != self._local.node_id]
        kept = {member.id for member in others}
        for node_id in [node_id for node_id in self.peers if node_id not in kept]:
            self.forget_non_member(node_id)
        for member in others:
            self.removed.pop(member.id, None)
            self.ensure_peer(member.id).reached = True
        self.peers = {node_id: self.peers[node_id] for node_id in sorted(self.peers)}
        self._raft.other_voters = {member.id for member in others if member.voter}
        self.refresh_admission()

    def ensure_peer(self, node_id: NodeId) -> PeerState:
        """Return a node's peer state, creating it if necessary, even for a non-member."""
        state = self.peers.get(node_id)
        if state is None:
            self.invalidate()
            state = PeerState(node_id, reached=False)
            self.peers[node_id] = state
            self._raft.next_indexes[node_id] = self._log.last_index + 1
            self._raft.match_indexes[node_id] = 0
            self._raft.heard_s[node_id] = self._local.now_ms / 1000
        return state

    def forget_non_member(self, node_id: NodeId) -> None:
        """Drop a non-member. If it is still linked, keep its state but send it nothing.

        It may be the leader, and a member through an entry that this node lacks and that no other
        node would send (Raft thesis, 4.1).
        """
        self.invalidate()
        state = self.peers[node_id]
        state.reached = node_id in self.removed
        state.wants_snapshot = state.wants_snapshot and state.reached
        if state.connected:
            return
        del self.peers[node_id]
        self._raft.next_indexes.pop(node_id, None)
        self._raft.match_indexes.pop(node_id, None)
        self._raft.heard_s.pop(node_id, None)

    def on_peer_up(self, node_id: NodeId, hello: PeerHello) -> PeerState:
        """Record a new link. What another disk has acknowledged no longer counts."""
        state = self.ensure_peer(node_id)
        state.reached = state.reached or node_id in self.removed
        if state.hello is None or state.hello.disk_id != hello.disk_id:
            self._raft.match_indexes[node_id] = 0
            state.admitted = False
        state.connected = True
        state.hello = hello
        state.admitted = state.admitted or hello.admitted
        state.full = state.syncs = False
        state.applied_index, state.keeps_up, state.unfitness = Index(0), False, 0
        return state

    def on_peer_disk(self, item: PeerDisk) -> None:
        """Record what a peer says about its disk. A new id counts like a hello from a new disk."""
        state = self.peers.get(item.node)
        if state is None:
            return
        state.syncs, hello = item.syncs, state.hello
        if hello is not None and item.new_disk_id not in ("", hello.disk_id):
            state.hello = hello._replace(disk_id=item.new_disk_id, admitted=False)
            state.admitted = False
            self._raft.match_indexes[item.node] = 0

    def replace_disk(self, disk_id: str) -> None:
        """Continue as a new disk, which has this log but counts for nothing yet."""
        self._local.disk_id = disk_id
        self._set_admitted(False)

    def on_peer_down(self, state: PeerState) -> None:
        """Record a lost link."""
        state.connected = state.wants_snapshot = False
        state.forget_inflight()
        if not state.reached:
            self.forget_non_member(state.node)

    def note_voting(self, state: PeerState) -> None:
        """Record that a peer requested or granted a vote, which only an admitted disk does."""
        state.admitted = True
        self.invalidate()

    def refresh_admission(self) -> None:
        """Decide whether this node's own votes and acknowledgements count."""
        mine = self.own
        if mine is None or not mine.disk_id:
            return
        # A configuration that names another disk revokes admission immediately. One that names this
        # disk grants it only once committed.
        if mine.disk_id != self._local.disk_id:
            self._set_admitted(False)
        elif not self.admitted:
            committed = self.configurations.at(self._raft.commit_index).member(self._local.node_id)
            if committed is not None and committed.disk_id == self._local.disk_id:
                self._set_admitted(True)

    def _set_admitted(self, admitted: bool) -> None:
        if self.admitted != admitted:
            self.admitted = admitted
            self._local.ready.admission_changed = True
            self.invalidate()

    # ---------------------------------------------------------------------- log

    def on_appended(self, command: bytes, index: int) -> None:
        """Put a configuration entry that was just appended into effect."""
        self.configurations.append_entry(command, index, self._log.term_at(index) or 0)
        self.refresh()

    def on_truncated(self, first: int) -> None:
        """Roll the configuration back, because the entries from `first` on were removed."""
        if self.configurations.truncate(Index(first)):
            self.refresh()

    def commit(self, index: int) -> None:
        """Raise the commit index. Committing a configuration may admit this node's disk."""
        if self.configurations.last_index > self._raft.commit_index:
            self.invalidate()
        self._raft.commit_index = Index(index)
        if not self.admitted:
            self.refresh_admission()

    # ------------------------------------------------------------------ quorums

    @property
    def may_vote(self) -> bool:
        """Whether this node may vote, campaign and count itself towards a quorum."""
        mine = self.own
        if not self.admitted or mine is None:
            return False
        return mine.voter and mine.is_witness == self._local.is_witness

    def is_named(self, node_id: NodeId, state: PeerState) -> bool:
        """Whether the current configuration lists this peer as a voter with its current disk id.

        This is enough to count a vote, because a disk that is not admitted never votes.
        """
        member = self.configurations.in_force.member(node_id)
        if member is None or not member.voter or state.hello is None:
            return False
        return member.disk_id in ("", state.hello.disk_id) and self.fits_role(node_id, state)

    def fits_role(self, node_id: NodeId, state: PeerState) -> bool:
        """Whether a peer's data directory is a witness's exactly if its role says so."""
        member = self.configurations.in_force.member(node_id)
        hello = state.hello
        return member is not None and hello is not None and member.is_witness == hello.witness

    @property
    def has_wrong_role(self) -> bool:
        """Whether the cluster and the data directory disagree on whether this node is a witness.

        Only the present counts: an earlier member of the same name may have had another role.
        """
        mine, commit = self.own, self._raft.commit_index
        return (
            mine is not None
            and mine.is_witness != self._local.is_witness
            and self.configurations.last_index <= commit
            and self._raft.leader_commit_index == commit
            and self._log.term_at(commit) == self._raft.term
        )

    def is_other_disk(self, node_id: NodeId, state: PeerState) -> bool:
        """Whether the current configuration lists this peer with a different disk id."""
        member = self.configurations.in_force.member(node_id)
        if member is None or not member.disk_id or state.hello is None:
            return False
        return member.disk_id != state.hello.disk_id

    def counts(self, node_id: NodeId, state: PeerState) -> bool:
        """Whether a peer's append and heartbeat replies count towards a quorum."""
        # The current configuration is not enough. A candidate may hold the lost disk's vote in a
        # newer term, and win once its requests reach a node that lacks this configuration. So the
        # other nodes must commit it first. See tests/unit/engine/test_membership.py.
        if not self.is_named(node_id, state):
            return False
        if not state.admitted and state.hello is not None:
            committed = self.configurations.at(self._raft.commit_index).member(node_id)
            state.admitted = committed is not None and committed.disk_id == state.hello.disk_id
        return state.admitted

    @property
    def quorum_view(self) -> QuorumView:
        """The nodes that count towards a quorum; cached until `invalidate`."""
        if self._quorum_view is None:
            self._quorum_view = self._count_quorum()
        return self._quorum_view

    def _count_quorum(self) -> QuorumView:
        return QuorumView(
            [state for node_id, state in self.peers.items() if self.counts(node_id, state)],
            self.may_vote,
            self.configurations.in_force.quorum,
            self._is_settled(),
        )

    def _is_settled(self) -> bool:
        """Whether no member is catching up to vote, or waits for its disk to be admitted."""
        for member in self.configurations.in_force.members:
            state = self.peers.get(member.id)
            if not member.disk_id or not (member.voter or member.role is MemberRole.OBSERVER):
                return False
            if state is not None and self.is_other_disk(member.id, state):
                return False
        return True

    def quorum_value(self, values: list[int], own: int) -> int:
        """Return the highest value that a quorum has reached.

        Args:
            values: One value per counted peer.
            own: This node's value, used only if it counts itself.
        """
        _, own_counts, quorum, _ = self.quorum_view
        if own_counts:
            values.append(own)
        if len(values) < quorum:
            return 0
        values.sort()
        return values[-quorum]

    # ---------------------------------------------------------------- bootstrap

    @property
    def is_blank(self) -> bool:
        """Whether the log has never held an entry."""
        return self._log.last_index == 0

    @property
    def is_just_restored(self) -> bool:
        """Whether this node is a voter that holds the state of a restore, and no entry since."""
        history = self.configurations
        return (
            history.last_index == self._log.last_index
            and self.is_unnamed
            and not any(member.disk_id for member in history.in_force.members)
        )

    @property
    def is_unnamed(self) -> bool:
        """Whether this node is a voter of a cluster that has committed no disk for it."""
        committed = self.configurations.at(self._raft.commit_index)
        mine = committed.member(self._local.node_id)
        return bool(committed.cluster_id) and mine is not None and mine.voter and not mine.disk_id

    def _founders(self) -> list[PeerState]:
        """Return the peers that the first election waits for; after a restore, only voters."""
        if self.is_blank:
            return [state for state in self.peers.values() if state.reached]
        voters = {member.id for member in self.configurations.in_force.voters}
        return [state for state in self.peers.values() if state.node in voters]

    def waiting_for(self) -> tuple[NodeId, ...]:
        """Return the members that must still connect before this node can bootstrap."""
        is_new = self.is_blank and self.configurations.last_index == 0
        if self.admitted or not (is_new or self.is_just_restored):
            return ()
        return tuple(
            state.node
            for state in self._founders()
            if not (state.connected and self.fits_role(state.node, state))
        )

    def try_bootstrap(self) -> None:
        """Join the first election once every founder is known to hold no more than this node."""
        if not (self.is_blank or self.is_just_restored) or self.own is None:
            return
        hellos: list[PeerHello] = []
        for state in self._founders():
            hello = state.hello
            if not state.connected or hello is None or not self.fits_role(state.node, state):
                return
            if not hello.founding and (self.is_blank or hello.last_index > self._log.last_index):
                return
            hellos.append(hello)
        # This node may have voted and then lost its disk. The candidate that got such a vote knows
        # its term, so the vote is at most in the highest term among the peers. Treat this node's
        # vote in that term as used.
        term = max([self._raft.term, *(hello.term for hello in hellos)])
        voted = term == self._raft.term and self._log.hard_state.vote is not None
        if term > 0 and not voted:
            self._raft.set_term(term, self._local.node_id)
        self._set_admitted(True)

    # ------------------------------------------------------------------ removal

    def notify_removed(self) -> None:
        """Keep sending to nodes that may not have learned of their removal."""
        if not self._raft.is_leader:
            self._forget_removed(list(self.removed))
            return
        if self.configurations.last_index > self._raft.commit_index:
            in_force = self.configurations.in_force
            for member in self.configurations.at(self._raft.commit_index).members:
                if in_force.member(member.id) is None and member.id != self._local.node_id:
                    self.removed[member.id] = (member, self._local.now_ms + REMOVAL_NOTICE_MS)
                    self.invalidate()
                    if member.id in self.peers:
                        self.peers[member.id].reached = True
        self._forget_removed(
            [node for node, (_, until_ms) in self.removed.items() if until_ms < self._local.now_ms]
        )

    def _forget_removed(self, nodes: list[NodeId]) -> None:
        for node_id in nodes:
            self.invalidate()
            del self.removed[node_id]
            if node_id in self.peers:
                self.forget_non_member(node_id)

    @property
    def is_removed(self) -> bool:
        """Whether this node knows that it was removed from the cluster.

        Only an admitted node can be removed: a node that has not been added yet replays
        configurations that do not include it. The node must also have reached the leader's commit
        index, because a later entry may override an old one.
        """
        if self._raft.is_leader or not self.admitted or self.quorum_view.own:
            return False
        if (self._raft.leader_commit_index or 0) > self._raft.commit_index:
            return False
        committed = self.configurations.at(self._raft.commit_index)
        return (
            bool(committed.cluster_id)
            and committed.member(self._local.node_id) is None
            and self.own is None
        )
