"""Decides which nodes count towards a quorum, from the configuration and their disk ids.

Fixes finding K (after a restart, PySyncObj's configuration entries take effect only once applied),
and replaces the library's membership commands, which contain pickles. The current configuration is
read from the log, also at startup, and is rolled back with it.

A vote or an acknowledgement counts only if it comes from the disk that the configuration names,
because a node whose directory was wiped has forgotten its promises:

* At bootstrap, a node with an empty log may vote once *every* initial member has connected and
  reported an empty log too.
* A wiped node follows the log without being counted, until a quorum without it has committed a
  configuration that names its new disk (ADR 13).
"""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property

from raftkv.engine.configuration import decode_configuration, encode_configuration
from raftkv.engine.ready import KIND_CONFIGURATION, PeerHello
from raftkv.engine.syncobj_state import EngineState, PeerNode, PeerState, QuorumView
from raftkv.types import Configuration, Index, Member, MemberRole, NodeId


class MembershipOverrides(EngineState):
    """Tracks the current configuration, and the nodes that count towards a quorum."""

    def refresh_members(self) -> None:
        """Update PySyncObj's tables and the peer states to match the current configuration."""
        self.members_changed()
        configuration = self.configurations.in_force
        self.has_witnesses = bool(configuration.witnesses)
        others = [member for member in configuration.members if member.id != self.node_id]
        kept = {member.id for member in others}
        for node_id in [node_id for node_id in self.peers if node_id not in kept]:
            self.forget_non_member(node_id)
        for member in others:
            self.removed_members.pop(member.id, None)
            self.ensure_peer(member.id).reached = True
        self.peers = {node_id: self.peers[node_id] for node_id in sorted(self.peers)}
        self._SyncObj__otherNodes = {
            self.peers[member.id].node for member in others if member.voter
        }
        self.refresh_admission()

    def ensure_peer(self, node_id: NodeId) -> PeerState:
        """Return a node's peer state, creating it if necessary, even for a non-member."""
        state = self.peers.get(node_id)
        if state is None:
            self.members_changed()
            state = PeerState(PeerNode(node_id), reached=False)
            self.peers[node_id] = state
            self.next_indexes[state.node] = self.log.last_index + 1
            self.match_indexes[state.node] = 0
            self._SyncObj__lastResponseTime[state.node] = self.now_ms / 1000
        return state

    def forget_non_member(self, node_id: NodeId) -> None:
        """Drop a non-member. If it is still linked, keep its state but send it nothing.

        It may be the leader, and a member through an entry that this node lacks and that no other
        node would send (Raft thesis, 4.1).
        """
        self.members_changed()
        state = self.peers[node_id]
        state.reached = node_id in self.removed_members
        state.wants_snapshot = state.wants_snapshot and state.reached
        if state.connected:
            return
        del self.peers[node_id]
        self.next_indexes.pop(state.node, None)
        self.match_indexes.pop(state.node, None)
        self._SyncObj__lastResponseTime.pop(state.node, None)

    def refresh_admission(self) -> None:
        """Decide whether this node's own votes and acknowledgements count."""
        mine = self.member
        if mine is None or not mine.disk_id:
            return
        # A configuration that names another disk revokes admission immediately. One that names this
        # disk grants it only once committed.
        if mine.disk_id != self.disk_id:
            self._set_admitted(False)
        elif not self.admitted:
            committed = self.configurations.at(self.commit_index).member(self.node_id)
            if committed is not None and committed.disk_id == self.disk_id:
                self._set_admitted(True)

    def _set_admitted(self, admitted: bool) -> None:
        if self.admitted != admitted:
            self.admitted = admitted
            self.ready.admission_changed = True
            self.members_changed()

    # ----------------------------------------------------------------- quorums

    @property
    def may_vote(self) -> bool:
        """Whether this node may vote, campaign and count itself towards a quorum."""
        mine = self.member
        if not self.admitted or mine is None:
            return False
        return mine.voter and mine.is_witness == self.is_witness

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
        mine, commit = self.member, self.commit_index
        return (
            mine is not None
            and mine.is_witness != self.is_witness
            and self.configurations.last_index <= commit
            and self._SyncObj__leaderCommitIndex == commit
            and self.log.term_at(commit) == self.term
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
            committed = self.configurations.at(self.commit_index).member(node_id)
            state.admitted = committed is not None and committed.disk_id == state.hello.disk_id
        return state.admitted

    @cached_property
    def quorum_view(self) -> QuorumView:
        """The nodes that count towards a quorum; cached until `members_changed`."""
        return QuorumView(
            [state for node_id, state in self.peers.items() if self.counts(node_id, state)],
            self.may_vote,
            self.configurations.in_force.quorum,
            self._is_settled(),
        )

    def counted_peers(self) -> list[PeerState]:
        """Return the peers that count towards a quorum, connected or not.

        Do not modify the list.
        """
        return self.quorum_view.peers

    def _is_settled(self) -> bool:
        """Whether no member is catching up to vote, or waits for its disk to be admitted."""
        for member in self.configurations.in_force.members:
            state = self.peers.get(member.id)
            if not member.disk_id or not (member.voter or member.role is MemberRole.OBSERVER):
                return False
            if state is not None and self.is_other_disk(member.id, state):
                return False
        return True

    # --------------------------------------------------------------- bootstrap

    @property
    def is_blank(self) -> bool:
        """Whether the log has never held an entry."""
        return self.log.last_index == 0

    def waiting_for(self) -> tuple[NodeId, ...]:
        """Return the members that must still connect before this node can bootstrap."""
        if self.admitted or not self.is_blank or self.configurations.last_index > 0:
            return ()
        return tuple(
            node_id
            for node_id, state in self.peers.items()
            if state.reached and not (state.connected and self.fits_role(node_id, state))
        )

    def try_bootstrap(self) -> None:
        """Join the first election once every member is known to have an empty log."""
        if not self.is_blank or self.member is None:
            return
        hellos: list[PeerHello] = []
        for node_id, state in self.peers.items():
            if state.reached:
                if not state.connected or state.hello is None or not state.hello.founding:
                    return
                if not self.fits_role(node_id, state):
                    return
                hellos.append(state.hello)
        # This node may have voted and then lost its disk. The candidate that got such a vote knows
        # its term, so the vote is at most in the highest term among the peers. Treat this node's
        # vote in that term as used.
        term = max([self.term, *(hello.term for hello in hellos)])
        voted = term == self.term and self.log.hard_state.vote is not None
        if term > 0 and not voted:
            self._SyncObj__setCurrentTerm(term, self.node_id)
        self._set_admitted(True)

    # ----------------------------------------------------- configuration entries

    def append_entry(self, command: bytes, index: int, term: int) -> None:
        """Append one entry. A configuration takes effect immediately."""
        self.log.add(command, index, term)
        if command[0] == KIND_CONFIGURATION:
            configuration = decode_configuration(memoryview(command)[1:])
            self.configurations.append(Index(index), configuration)
            self.refresh_members()

    def _SyncObj__deleteEntriesFrom(self, fromIDx: int) -> None:  # noqa: N802, N803
        """Truncate the log, and roll the current configuration back with it."""
        EngineState._SyncObj__deleteEntriesFrom(self, fromIDx)
        if self.configurations.truncate(Index(fromIDx)):
            self.refresh_members()

    def propose_configuration(self, configuration: Configuration) -> bool:
        """Append a configuration entry: one at a time, and only after the leader's no-op commits.

        Returns:
            False, without changing anything, if that is not allowed now.
        """
        if not self.is_leader or self.is_witness or self.commit_index < self.noop_index:
            return False
        if self.configurations.last_index > self.commit_index:
            return False
        self._append_configuration(configuration)
        return True

    def _append_configuration(self, configuration: Configuration) -> None:
        command = bytes((KIND_CONFIGURATION,)) + encode_configuration(configuration)
        self.append_entry(command, self.log.last_index + 1, self.term)
        self.broadcast_requested = True

    def bootstrap_cluster(self, cluster_id: str) -> None:
        """Append the first configuration, with the cluster id and every member's disk id."""
        configuration = self.configurations.in_force
        members = tuple(
            replace(member, disk_id=self._disk_of(member)) for member in configuration.members
        )
        self._append_configuration(Configuration(cluster_id, members))

    def _disk_of(self, member: Member) -> str:
        if member.id == self.node_id:
            return self.disk_id
        hello = self.peers[member.id].hello
        return member.disk_id if hello is None else hello.disk_id

    def admit_new_disk(self) -> None:
        """Propose a configuration with the new disk id of a wiped member that has caught up.

        The entry commits without that disk (see `counts`), and every node that receives it stops
        counting the old disk.
        """
        for node_id, state in self.peers.items():
            member = self.configurations.in_force.member(node_id)
            if member is None or state.hello is None or not state.connected:
                continue
            if member.disk_id in ("", state.hello.disk_id) or state.hello.admitted:
                continue
            if self.match_indexes[state.node] < self.commit_index:
                continue
            if not self.fits_role(node_id, state):
                continue
            self.propose_configuration(
                with_disk(self.configurations.in_force, node_id, state.hello.disk_id)
            )
            return

    def confirmed_round(self) -> int:
        """Return the latest broadcast round of this term that a quorum has replied to."""
        rounds = [state.confirmed_round for state in self.quorum_view.peers]
        return self.quorum_value(rounds, self.round)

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


def with_disk(configuration: Configuration, node_id: NodeId, disk_id: str) -> Configuration:
    """Return a copy of the configuration with one member's disk id set."""
    return Configuration(
        configuration.cluster_id,
        tuple(
            replace(member, disk_id=disk_id) if member.id == node_id else member
            for member in configuration.members
        ),
    )
