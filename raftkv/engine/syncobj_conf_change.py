"""Membership changes at run time, one at a time (Raft thesis, chapter 4).

* Finding N3: PySyncObj's guard against concurrent changes is dead code, so two additions can split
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

A configuration entry lists all members, and a truncation rolls it back (see `syncobj_membership`).
PySyncObj's own membership commands are never used.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from raftkv.engine.ready import ChangeRequest, ProposalOutcome
from raftkv.engine.syncobj_membership import with_disk
from raftkv.engine.syncobj_witness import WitnessOverrides
from raftkv.types import ChangeKind, Configuration, Member, MemberRole, MembershipChange, NodeId

# How long the leader keeps sending to a removed node after the removal is committed.
REMOVAL_NOTICE_MS = 10_000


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


class ConfChangeOverrides(WitnessOverrides):
    """Validates membership changes on the leader, and follows up on learners and removals."""

    _catch_ups_term = -1
    _leave_term = -1

    # ---------------------------------------------------------------- requests

    def propose_change(self, request: ChangeRequest) -> None:
        """Append the resulting configuration, or report that the change was definitely not made."""
        change = request.change
        lasting = self.permanent_refusal(change) if self.is_leader else ""
        refusal = lasting or self.temporary_refusal(change)
        if refusal:
            self.ready.outcomes.append(ProposalOutcome(request.token, True, refusal, bool(lasting)))
            return
        self._append_configuration(changed(self.configurations.in_force, change))
        waiting = self._SyncObj__commandsWaitingCommit
        waiting[self.log.last_index].append((self.term, request.token))

    def permanent_refusal(self, change: MembershipChange) -> str:
        """Return the reason why a change is invalid for the current members, or "" if valid."""
        configuration = self.configurations.in_force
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
        if not self.is_leader or self.is_witness:
            return "not leader"
        if self.transfer_target is not None:
            return f"leadership is being transferred to {self.transfer_target}"
        if not self.quorum_takes_entries():
            return "disk full"
        if self.commit_index < self.noop_index:
            return "the leader is new and has not committed anything yet"
        if self.configurations.last_index > self.commit_index:
            return "another membership change is not committed yet"
        if change.kind is ChangeKind.PROMOTE:
            refusal = self._promotion_refusal(change.node)
            if refusal:
                return refusal
        result = changed(self.configurations.in_force, change)
        return self._quorum_refusal(change) or self.stripped_entries_refusal(result, change.node)

    def _promotion_refusal(self, node_id: NodeId) -> str:
        member = self.configurations.in_force.member(node_id)
        state = self.peers.get(node_id)
        if member is None or state is None or not state.connected or state.hello is None:
            return f"{node_id} is not connected"
        if not self.fits_role(node_id, state):
            return f"the data directory of {node_id} was not created for a {member.role}"
        # The current configuration is committed at this point, and so is this disk.
        if member.disk_id != state.hello.disk_id:
            return f"the disk of {node_id} has not been admitted yet"
        catch_up = self._catch_ups.get(node_id)
        if catch_up is None or not catch_up.kept_up:
            behind = self.log.last_index - self.match_indexes[state.node]
            return f"{node_id} has not caught up yet: {behind} entries to go"
        return ""

    def _quorum_refusal(self, change: MembershipChange) -> str:
        """Reject a change that would leave no reachable quorum."""
        configuration = changed(self.configurations.in_force, change)
        voters = configuration.voters
        if len(voters) == len(self.configurations.in_force.voters):
            return ""
        silent = [voter.id for voter in voters if not self._answers(voter.id, change.node)]
        if len(voters) - len(silent) >= configuration.quorum:
            return ""
        return f"no quorum would be left while {', '.join(silent)} does not answer"

    def _answers(self, node_id: NodeId, changing: NodeId) -> bool:
        if node_id == self.node_id:
            return True
        state = self.peers.get(node_id)
        if state is None or not state.connected:
            return False
        return node_id == changing or self.counts(node_id, state)

    # ---------------------------------------------------------------- learners

    @property
    def _catch_ups(self) -> dict[NodeId, _CatchUp]:
        """Catch-up progress of each learner in this term."""
        if self._catch_ups_term != self.term:
            self._catch_ups_term = self.term
            self._catch_ups_of_term: dict[NodeId, _CatchUp] = {}
        return self._catch_ups_of_term

    def measure_learners(self) -> None:
        """Track which learners reach the end of the log within an election timeout."""
        catch_ups = self._catch_ups
        for member in self.configurations.in_force.members:
            if member.voter or member.id == self.node_id:
                continue
            state = self.peers[member.id]
            if not state.connected:
                catch_ups.pop(member.id, None)
                continue
            catch_up = catch_ups.setdefault(member.id, _CatchUp(self.log.last_index, self.now_ms))
            in_time = self.now_ms - catch_up.since_ms <= self.settings.election_timeout_max_ms
            if self.match_indexes[state.node] >= catch_up.goal:
                catch_ups[member.id] = _CatchUp(self.log.last_index, self.now_ms, kept_up=in_time)
            elif not in_time:
                catch_up.kept_up = False

    def record_learner_disk(self) -> None:
        """Add a new learner's disk id to the configuration once the learner has connected."""
        configuration = self.configurations.in_force
        for member in configuration.members:
            if member.voter or member.disk_id or member.id == self.node_id:
                continue
            state = self.peers[member.id]
            if state.connected and state.hello is not None and self.fits_role(member.id, state):
                self.propose_configuration(with_disk(configuration, member.id, state.hello.disk_id))
                return

    def promote_witness(self) -> None:
        """Make a new witness vote, under the same conditions as a learner that is promoted."""
        configuration = self.configurations.in_force
        for member in configuration.witnesses:
            change = MembershipChange(kind=ChangeKind.PROMOTE, node=member.id)
            if member.joining and not self.temporary_refusal(change):
                self._append_configuration(changed(configuration, change))
                return

    # --------------------------------------------------------- removed members

    def notify_removed(self) -> None:
        """Keep sending to nodes that may not have learned of their removal."""
        if not self.is_leader:
            self._forget_removed(list(self.removed_members))
            return
        if self.configurations.last_index > self.commit_index:
            in_force = self.configurations.in_force
            for member in self.configurations.at(self.commit_index).members:
                if in_force.member(member.id) is None and member.id != self.node_id:
                    self.removed_members[member.id] = (member, self.now_ms + REMOVAL_NOTICE_MS)
                    self.members_changed()
                    if member.id in self.peers:
                        self.peers[member.id].reached = True
        self._forget_removed(
            [node for node, (_, until_ms) in self.removed_members.items() if until_ms < self.now_ms]
        )

    def _forget_removed(self, nodes: list[NodeId]) -> None:
        for node_id in nodes:
            self.members_changed()
            del self.removed_members[node_id]
            if node_id in self.peers:
                self.forget_non_member(node_id)

    # ----------------------------------------------------------------- leaving

    def step_down_if_removed(self) -> None:
        """Transfer leadership and step down once this leader's removal or demotion commits."""
        if self.configurations.last_index > self.commit_index:
            return
        mine = self.member
        if mine is not None and mine.voter:
            return
        if self._leave_term != self.term and not self.transfer_refusal(None):
            self._leave_term = self.term
            self.begin_transfer(None)
            return
        target = self.transfer_target
        # `tick_transfer` sends TimeoutNow to a target that has the whole log. The target will not
        # ask this node for a vote, so there is nothing left to wait for.
        if target is None or self.match_indexes[self.peers[target].node] == self.log.last_index:
            self.step_down()

    @property
    def is_removed(self) -> bool:
        """Whether this node knows that it was removed from the cluster.

        Only an admitted node can be removed: a node that has not been added yet replays
        configurations that do not include it. The node must also have reached the leader's commit
        index, because a later entry may override an old one.
        """
        if self.is_leader or not self.admitted or self.quorum_view.own:
            return False
        if (self._SyncObj__leaderCommitIndex or 0) > self.commit_index:
            return False
        committed = self.configurations.at(self.commit_index)
        return (
            bool(committed.cluster_id)
            and committed.member(self.node_id) is None
            and self.member is None
        )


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
