"""Invariants of witnesses and observers, written from docs/concepts/roles.md.

A witness holds an entry *whole* until its log starts after it. What a data node holds is read from
its simulated disk; a lost disk counts until the configuration names its successor.
"""

from __future__ import annotations

from collections import Counter
from itertools import combinations
from typing import Any

from raftkv.engine.ready import KIND_CONFIGURATION, EntryRecord, Ready
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.kv.store import KvStore
from raftkv.types import Configuration, Index, Member, MemberRole
from tests.support.sim.clients.read_levels import read_at_every_level
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode, Violation

MEMBERS_MAX = 15
_READ: Command = (int(Opcode.GET), b"burst0")
_PROMOTIONS = {MemberRole.VOTER, MemberRole.LEARNER}


def _votes(member: Member) -> bool:
    is_witness = member.role is MemberRole.WITNESS
    return member.role is MemberRole.VOTER or (is_witness and not member.joining)


class RoleChecks:
    """Checks the roles after every step. Create it before the nodes start."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._checks: Counter[str] = cluster.invariants.checks
        self._founders = [(member.id, member.role) for member in cluster.members]
        self._has_changed = False
        self._asked_term = 0
        # Where the log of each witness's disk starts, by disk id.
        self._bases: dict[str, int] = {}
        self._members = cluster.members
        self._settings: dict[int, tuple[object, int]] = {}
        cluster.invariants.step_listeners.append(self._stepped)
        cluster.invariants.apply_listeners.append(self._applied)
        cluster.witness_listeners.append(self._witness_turned)
        cluster.turn_listeners.append(self._turned)

    def _stepped(self, node: SimNode, ready: Ready) -> None:
        core = node.replica._core
        if core.is_leader and any(
            type(one) is EntryRecord and one.command[0] == KIND_CONFIGURATION
            for one in ready.records
        ):
            stack: Any = core._engine.members.configurations._stack
            self.configurations_are_valid(node, stack[-2][1], stack[-1][1])

    def _applied(self, store: KvStore) -> None:
        self._settings[store.applied_index] = _known_to_a_witness(store)

    def _turned(self, _node: SimNode) -> None:
        if self._cluster.members is not self._members:
            self._members = self._cluster.members
            self._has_changed |= [(one.id, one.role) for one in self._members] != self._founders
            self.committed_entries_are_whole_on_enough_disks()

    def _witness_turned(self, node: SimNode) -> None:
        self._turned(node)
        base = node.replica._core.log.base_index
        if base != self._bases.get(node.replica.disk_id):
            self._bases[node.replica.disk_id] = base
            self.a_witness_drops_only_committed_entries(node, base)
            self.committed_entries_are_whole_on_enough_disks()
            self.a_witness_serves_no_data(node)
        elif node.replica._core.is_leader and node.replica._core.term > self._asked_term:
            self._asked_term = node.replica._core.term
            self.a_witness_serves_no_data(node)
        self.a_witness_knows_users_and_version(node)

    # --------------------------------------------------------------- at all times

    def configurations_are_valid(
        self, node: SimNode, before: Configuration, after: Configuration
    ) -> None:
        """Data voters form a quorum, and only voters and learners change their role in place."""
        self._checks["configurations_are_valid"] += 1
        voters = [member for member in after.members if _votes(member) or member.joining]
        data = [member.id for member in voters if member.role is MemberRole.VOTER]
        if len(data) <= len(voters) // 2:
            raise Violation(
                f"{node.name} leaves only {data} with data among {len(voters)} voters",
                invariant="data_voters_form_a_quorum",
            )
        if len(after.members) > MEMBERS_MAX:
            raise Violation(
                f"{node.name} allows {len(after.members)} members", invariant="at_most_15_members"
            )
        for member in after.members:
            old = before.member(member.id)
            roles = {member.role, old.role if old else member.role}
            if (len(roles) > 1 and roles != _PROMOTIONS) or (old is None and _votes(member)):
                raise Violation(
                    f"{node.name} turns {member.id} from {old and old.role} into {member.role}",
                    invariant="roles_change_only_by_promotion",
                )

    def a_witness_drops_only_committed_entries(self, node: SimNode, base: int) -> None:
        self._checks["a_witness_drops_only_committed_entries"] += 1
        if base > self._cluster.invariants.commit_index:
            raise Violation(
                f"{node.name} drops entry {base}, which is not committed",
                invariant="a_witness_drops_only_committed_entries",
            )

    def committed_entries_are_whole_on_enough_disks(self) -> None:
        """As many data voters as make a quorum hold what a witness has dropped or skipped.

        A membership change can raise the quorum of entries that are already committed, as in any
        Raft cluster. From then on, they must survive the loss of all voters outside a quorum.
        """
        voters = [member for member in self._members if _votes(member)]
        quorum = len(voters) // 2 + 1
        needed = len(voters) - quorum + 1 if self._has_changed else quorum
        data = [member for member in voters if member.role is MemberRole.VOTER]
        for witness in self._members:
            index = max((self._bases.get(one, 0) for one in self._disks_of(witness)), default=0)
            if witness.role is not MemberRole.WITNESS or not index:
                continue
            self._checks["committed_entries_are_whole_on_enough_disks"] += 1
            holders = [member.id for member in data if self._holds(member, index)]
            if len(holders) < needed:
                raise Violation(
                    f"{witness.id} has dropped entry {index}, which only {holders} of "
                    f"{len(voters)} voters hold whole",
                    invariant="committed_entries_are_whole_on_enough_disks",
                )

    def _disks_of(self, member: Member) -> list[str]:
        """Return the id of a member's configured disk, and of one that is to replace it."""
        node = self._cluster.nodes.get(member.id)
        replica = getattr(node, "replica", None)
        return [member.disk_id, replica.disk_id] if replica else [member.disk_id]

    def _holds(self, member: Member, index: int) -> bool:
        invariants = self._cluster.invariants
        records = filter(None, map(invariants.record_of, self._disks_of(member)))
        term = invariants.committed_term(index)
        return any(one.holds(index, term) or one.has_snapshot_of(index) for one in records)

    def a_witness_knows_users_and_version(self, node: SimNode) -> None:
        store = node.replica.store
        known = self._settings.get(store.applied_index)
        if known is None:
            return
        self._checks["a_witness_knows_users_and_version"] += 1
        if _known_to_a_witness(store) != known:
            raise Violation(
                f"{node.name} has other users, or another cluster version, than the data nodes "
                f"after entry {store.applied_index}",
                invariant="a_witness_knows_users_and_version",
            )

    def a_witness_serves_no_data(self, node: SimNode) -> None:
        self._checks["a_witness_serves_no_data"] += 1

        def answered(results: list[Any] | None, _failure: object = None) -> None:
            if results is not None and not isinstance(results[0], ErrorReply):
                raise Violation(
                    f"{node.name} replies {results}", invariant="a_witness_serves_no_data"
                )

        def ask() -> None:
            replica = node.replica
            for request in (replica.writes.propose, replica.reads.read, replica.reads.read_leased):
                request([_READ], SimCompletion(answered))
            replica.reads.read_by_index([_READ], SimCompletion(answered))
            answered([replica.reads.read_stale(_READ)])
            answered([replica.reads.read_local(_READ, None, Index(0))])

        node.guarded(ask)

    # ------------------------------------------------------------ once it is healed

    def finish(self) -> None:
        """Check a cluster that has converged, and has no faults."""
        cluster = self._cluster
        cluster.run_until(self._are_linked, 5000, invariant="all_members_are_linked")
        for member in cluster.members:
            if member.role is MemberRole.OBSERVER:
                self.an_observer_serves_reads(cluster.nodes[member.id])
            elif member.role is MemberRole.WITNESS:
                self.a_witness_drops_what_data_voters_hold(cluster.nodes[member.id])
        cluster.run_until(
            lambda: not any(one.joining for one in cluster.members),
            5000,
            invariant="a_new_witness_gets_its_vote",
        )

    def _are_linked(self) -> bool:
        """Whether every member can get a published message, which travels one hop."""
        network = self._cluster.network
        pairs = combinations(self._cluster.members, 2)
        return all(other.id in network.linked(one.id) for one, other in pairs)

    def an_observer_serves_reads(self, node: SimNode) -> None:
        self._checks["an_observer_serves_reads"] += 1
        served: list[object] = []

        def serves() -> bool:
            read_at_every_level(self._cluster, node)
            node.replica.reads.read_by_index(
                [_READ], SimCompletion(lambda results, _: served.append(results))
            )
            bounded = node.replica.reads.read_local(_READ, 500, Index(0))
            return any(served) and not isinstance(bounded, ErrorReply)

        self._cluster.run_until(serves, 3000, invariant="an_observer_serves_reads")

    def a_witness_drops_what_data_voters_hold(self, node: SimNode) -> None:
        """After a snapshot, a witness has no keys, and has dropped what all data voters hold."""
        self._checks["a_witness_drops_what_data_voters_hold"] += 1
        cluster, replica = self._cluster, node.replica
        index = replica.store.applied_index
        # The leader tells the witness with its next heartbeat.
        cluster.run(2 * node.config.timing.heartbeat_ms)
        replica.snapshots.take(SimCompletion(lambda _results, _failure: None))
        kept_bytes = node.config.limits.snapshot_keep_log_bytes

        def has_dropped() -> bool:
            is_short = kept_bytes > 0 or replica._core.log.base_index >= index
            return is_short and not replica.store.status.key_count

        cluster.run_until(has_dropped, 3000, invariant="a_witness_drops_what_data_voters_hold")


def _known_to_a_witness(store):
    """Return the users and the version. A witness has no revisions to date earlier access by."""
    users = store.users
    by_name = {name: user._replace(earlier=()) for name, user in users.by_name.items()}
    return users._replace(by_name=by_name), store.cluster_version
