"""Membership changes at run time, one at a time (Raft thesis, chapter 4).

* PySyncObj's guard against concurrent changes is dead code, so two additions can split
  the cluster. Here a change is rejected while a configuration entry is uncommitted, and until this
  term's no-op is committed.
* A new member starts as a learner: it receives the log and snapshots but is not counted. The leader
  records the learner's disk in a separate configuration entry, so that the disk is committed before
  it can count. A learner is promoted only once it keeps up.
* A new witness starts the same way, and the leader itself promotes it. An observer is never
  promoted.
* A leader that removes or demotes itself does not count itself for that entry. Once the entry is
  committed, it transfers leadership or steps down.
* The leader keeps sending to a removed node until the entry is committed and for a bounded time
  afterwards, so that the node learns of its removal.

A configuration entry lists all members, and a truncation rolls it back (see `engine.membership`).
PySyncObj's own membership commands are never used.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from raftkv.engine.configuration import encode_configuration
from raftkv.engine.election import Election
from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.leader_transfer import LeaderTransfer
from raftkv.engine.library import Raft, Waiter
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership
from raftkv.engine.ready import KIND_CONFIGURATION, ChangeRequest, ProposalOutcome
from raftkv.engine.witnesses import Witnesses
from raftkv.types import ChangeKind, Configuration, Member, MemberRole, MembershipChange, NodeId


@dataclass(slots=True)
class _CatchUp:
    """One round of a learner's catch-up: it must reach what was then the leader's last index.

    Attributes:
        goal: Index to reach.
        since_ms: When the goal was set.
        kept_up: The previous round took less than an election timeout.
    """

    goal: int
    since_ms: int
    kept_up: bool = False


class MembershipChanges:
    """Validates and appends membership changes on the leader, and follows up on them."""

    def __init__(
        self,
        local: LocalNode,
        raft: Raft,
        members: Membership,
        detector: FailureDetector,
        election: Election,
        transfer: LeaderTransfer,
        witnesses: Witnesses,
    ) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._detector = detector
        self._election = election
        self._transfer = transfer
        self._witnesses = witnesses
        self._log = local.log
        self._settings = local.settings
        self._catch_ups_of_term: dict[NodeId, _CatchUp] = {}
        self._catch_ups_term = self._leave_term = -1

    # ----------------------------------------------------------------- requests

    def propose(self, request: ChangeRequest) -> None:
        """Append the resulting configuration, or report that the change was definitely not made."""
        change = request.change
        lasting = self.permanent_refusal(change) if self._raft.is_leader else ""
        refusal = lasting or self.temporary_refusal(change)
        if refusal:
            self._local.ready.outcomes.append(
                ProposalOutcome(request.token, True, refusal, bool(lasting))
            )
            return
        result = changed(self._members.configurations.in_force, change)
        self._append_configuration(result, Waiter(self._local, request.token))

    def permanent_refusal(self, change: MembershipChange) -> str:
        """Return the reason why a change is invalid for the current members, or "" if valid."""
        configuration = self._members.configurations.in_force
        member = configuration.member(change.node)
        if change.kind is ChangeKind.ADD:
            if member is not None:
                return f"{change.node} is already a member"
            if change.role is MemberRole.VOTER:
                return f"{change.node} must be added as a learner, and then promoted"
            shortage = changed(configuration, change).shortage
            return _address_refusal(configuration, change) or shortage
        if member is None:
            return f"{change.node} is not a member"
        if change.kind is ChangeKind.MOVE:
            return _address_refusal(configuration, change)
        refusal = role_refusal(member, change.kind)
        if refusal:
            return refusal
        result = changed(configuration, change)
        return result.shortage if result.voters else "the change would leave no voter"

    def temporary_refusal(self, change: MembershipChange) -> str:
        """Return the reason why a change cannot be made yet, or "" if it can."""
        if not self._raft.is_leader or self._local.is_witness:
            return "not leader"
        if self._transfer.target is not None:
            return f"leadership is being transferred to {self._transfer.target}"
        if not self._detector.quorum_takes_entries():
            return "disk full"
        if self._raft.commit_index < self._raft.noop_index:
            return "the leader is new and has not committed anything yet"
        if self._members.configurations.last_index > self._raft.commit_index:
            return "another membership change is not committed yet"
        if change.kind is ChangeKind.PROMOTE:
            refusal = self._promotion_refusal(change.node)
            if refusal:
                return refusal
        result = changed(self._members.configurations.in_force, change)
        return self._quorum_refusal(change) or self._witnesses.stripped_entries_refusal(
            result, change.node
        )

    def _promotion_refusal(self, node_id: NodeId) -> str:
        member = self._members.configurations.in_force.member(node_id)
        state = self._members.peers.get(node_id)
        if member is None or state is None or not state.connected or state.hello is None:
            return f"{node_id} is not connected"
        if not self._members.fits_role(node_id, state):
            return f"the data directory of {node_id} was not created for a {member.role}"
        # The current configuration is committed at this point, and so is this disk.
        if member.disk_id != state.hello.disk_id:
            return f"the disk of {node_id} has not been admitted yet"
        catch_up = self._catch_ups.get(node_id)
        if catch_up is None or not catch_up.kept_up:
            behind = self._log.last_index - self._raft.match_indexes[state.node]
            return f"{node_id} has not caught up yet: {behind} entries to go"
        return ""

    def _quorum_refusal(self, change: MembershipChange) -> str:
        """Reject a change that would leave no reachable quorum."""
        configuration = changed(self._members.configurations.in_force, change)
        voters = configuration.voters
        if len(voters) == len(self._members.configurations.in_force.voters):
            return ""
        silent = [voter.id for voter in voters if not self._answers(voter.id, change.node)]
        if len(voters) - len(silent) >= configuration.quorum:
            return ""
        return f"no quorum would be left while {', '.join(silent)} does not answer"

    def _answers(self, node_id: NodeId, changing: NodeId) -> bool:
        if node_id == self._local.node_id:
            return True
        state = self._members.peers.get(node_id)
        if state is None or not state.connected:
            return False
        return node_id == changing or self._members.counts(node_id, state)

    # ------------------------------------------------------------------ entries

    def propose_configuration(self, configuration: Configuration) -> bool:
        """Append a configuration entry: one at a time, and only after the leader's no-op commits.

        Returns:
            False, without changing anything, if that is not allowed now.
        """
        if (
            not self._raft.is_leader
            or self._local.is_witness
            or self._raft.commit_index < self._raft.noop_index
        ):
            return False
        if self._members.configurations.last_index > self._raft.commit_index:
            return False
        self._append_configuration(configuration)
        return True

    def _append_configuration(
        self, configuration: Configuration, waiter: Waiter | None = None
    ) -> None:
        command = bytes((KIND_CONFIGURATION,)) + encode_configuration(configuration)
        self._raft.propose(command, waiter)
        self._members.on_appended(command, self._log.last_index)
        self._raft.broadcast_requested = True

    def bootstrap_cluster(self, cluster_id: str) -> None:
        """Append the first configuration, with the cluster id and every member's disk id."""
        configuration = self._members.configurations.in_force
        members = tuple(
            replace(member, disk_id=self._disk_of(member)) for member in configuration.members
        )
        self._append_configuration(Configuration(cluster_id, members))

    def _disk_of(self, member: Member) -> str:
        if member.id == self._local.node_id:
            return self._local.disk_id
        hello = self._members.peers[member.id].hello
        return member.disk_id if hello is None else hello.disk_id

    def record_voter_disks(self) -> None:
        """Name the disks of the connected voters that have none yet, as after a restore.

        This does not wait for the no-op: the voters stay the same, and the entry must precede the
        writes that these disks acknowledge.
        """
        history = self._members.configurations
        if self._local.is_witness or history.last_index > self._raft.commit_index:
            return
        configuration = history.in_force
        for member in history.in_force.voters:
            if not member.disk_id and self._is_present(member.id):
                configuration = with_disk(configuration, member.id, self._disk_of(member))
        if configuration is not history.in_force:
            self._append_configuration(configuration)

    def _is_present(self, node_id: NodeId) -> bool:
        if node_id == self._local.node_id:
            return True
        state = self._members.peers[node_id]
        return state.connected and self._members.fits_role(node_id, state)

    def admit_new_disk(self) -> None:
        """Propose a configuration with the new disk id of a wiped member that has caught up.

        The entry commits without that disk (see `counts`), and every node that receives it stops
        counting the old disk.
        """
        for node_id, state in self._members.peers.items():
            member = self._members.configurations.in_force.member(node_id)
            if member is None or state.hello is None or not state.connected:
                continue
            if member.disk_id in ("", state.hello.disk_id) or state.hello.admitted:
                continue
            if self._raft.match_indexes[state.node] < self._raft.commit_index:
                continue
            if not self._members.fits_role(node_id, state):
                continue
            self.propose_configuration(
                with_disk(self._members.configurations.in_force, node_id, state.hello.disk_id)
            )
            return

    # ----------------------------------------------------------------- learners

    @property
    def _catch_ups(self) -> dict[NodeId, _CatchUp]:
        """Catch-up progress of each learner in this term."""
        if self._catch_ups_term != self._raft.term:
            self._catch_ups_term = self._raft.term
            self._catch_ups_of_term = {}
        return self._catch_ups_of_term

    def measure_learners(self) -> None:
        """Track which learners reach the end of the log within an election timeout."""
        catch_ups = self._catch_ups
        for member in self._members.configurations.in_force.members:
            if member.voter or member.id == self._local.node_id:
                continue
            state = self._members.peers[member.id]
            if not state.connected:
                catch_ups.pop(member.id, None)
                continue
            catch_up = catch_ups.setdefault(
                member.id, _CatchUp(self._log.last_index, self._local.now_ms)
            )
            in_time = (
                self._local.now_ms - catch_up.since_ms <= self._settings.election_timeout_max_ms
            )
            if self._raft.match_indexes[state.node] >= catch_up.goal:
                catch_ups[member.id] = _CatchUp(
                    self._log.last_index, self._local.now_ms, kept_up=in_time
                )
            elif not in_time:
                catch_up.kept_up = False

    def record_learner_disk(self) -> None:
        """Add a new learner's disk id to the configuration once the learner has connected."""
        configuration = self._members.configurations.in_force
        for member in configuration.members:
            if member.voter or member.disk_id or member.id == self._local.node_id:
                continue
            state = self._members.peers[member.id]
            if (
                state.connected
                and state.hello is not None
                and self._members.fits_role(member.id, state)
            ):
                self.propose_configuration(with_disk(configuration, member.id, state.hello.disk_id))
                return

    def promote_witness(self) -> None:
        """Make a new witness vote, under the same conditions as a learner that is promoted."""
        configuration = self._members.configurations.in_force
        for member in configuration.witnesses:
            change = MembershipChange(kind=ChangeKind.PROMOTE, node=member.id)
            if member.joining and not self.temporary_refusal(change):
                self._append_configuration(changed(configuration, change))
                return

    # ------------------------------------------------------------------ leaving

    def step_down_if_removed(self) -> None:
        """Transfer leadership and step down once this leader's removal or demotion commits."""
        if self._members.configurations.last_index > self._raft.commit_index:
            return
        mine = self._members.own
        if mine is not None and mine.voter:
            return
        if self._leave_term != self._raft.term and not self._transfer.refusal(None):
            self._leave_term = self._raft.term
            self._transfer.begin(None)
            return
        target = self._transfer.target
        # The transfer sends TimeoutNow to a target that has the whole log. The target will not
        # ask this node for a vote, so there is nothing left to wait for.
        if target is None or self._raft.match_indexes[target] == self._log.last_index:
            self._election.step_down()


def changed(configuration: Configuration, change: MembershipChange) -> Configuration:
    """Return the configuration that results from a change."""
    members = {member.id: member for member in configuration.members}
    if change.kind is ChangeKind.ADD:
        members[change.node] = Member(
            id=change.node,
            client=change.client,
            peer=change.peer,
            role=change.role,
            joining=change.role is MemberRole.WITNESS,
        )
    elif change.kind is ChangeKind.REMOVE:
        del members[change.node]
    elif change.kind is ChangeKind.MOVE:
        members[change.node] = replace(members[change.node], client=change.client, peer=change.peer)
    elif members[change.node].is_witness:
        members[change.node] = replace(members[change.node], joining=False)
    else:
        role = MemberRole.VOTER if change.kind is ChangeKind.PROMOTE else MemberRole.LEARNER
        members[change.node] = replace(members[change.node], role=role)
    return Configuration(
        configuration.cluster_id, tuple(members[node_id] for node_id in sorted(members))
    )


def with_disk(configuration: Configuration, node_id: NodeId, disk_id: str) -> Configuration:
    """Return a copy of the configuration with one member's disk id set."""
    return Configuration(
        configuration.cluster_id,
        tuple(
            replace(member, disk_id=disk_id) if member.id == node_id else member
            for member in configuration.members
        ),
    )


def role_refusal(member: Member, kind: ChangeKind) -> str:
    """Return the reason why a member's role rules out a change, or "" if it does not."""
    if kind is ChangeKind.REMOVE:
        return ""
    if member.role in (MemberRole.OBSERVER, MemberRole.WITNESS):
        article = "a" if member.is_witness else "an"
        return (
            f"{member.id} is {article} {member.role}: to change its role, remove it and add it "
            "again with an empty data directory"
        )
    if kind is ChangeKind.PROMOTE:
        return f"{member.id} votes already" if member.voter else ""
    return "" if member.voter else f"{member.id} is already a learner"


def _address_refusal(configuration: Configuration, change: MembershipChange) -> str:
    for member in configuration.members:
        if member.id == change.node:
            if (member.client, member.peer) == (change.client, change.peer):
                return f"{change.node} already has these addresses"
        elif {member.client, member.peer} & {change.client, change.peer}:
            return f"{member.id} already has one of these addresses"
    return ""
