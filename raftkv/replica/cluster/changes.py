"""Handles changes of the cluster's members, leader and version on this node."""

from __future__ import annotations

from collections.abc import Callable

from raftkv.engine.ready import PeerHello
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.replica.cluster.address_check import AddressCheck
from raftkv.replica.cluster.catch_up import CatchUp
from raftkv.replica.cluster.fitness import Fitness
from raftkv.replica.cluster.founding import FoundingGuard
from raftkv.replica.cluster.leader_transfer import TransferTracker
from raftkv.replica.cluster.membership import MembershipTracker, new_role_refusal
from raftkv.replica.cluster.step_aside import StepAside
from raftkv.replica.context import ReplicaContext
from raftkv.replica.log.admission import Admission
from raftkv.replica.ports import JoinRecord
from raftkv.replica.snapshots.corruption_check import CorruptionCheck
from raftkv.replica.writes.version_upgrade import VersionUpgrade
from raftkv.seams import SHUTTING_DOWN, Completion
from raftkv.transport.handshake import RefusalReason
from raftkv.types import Configuration, Member, MembershipChange, NodeId


class ClusterChanges:
    """Changes members and leaders on request, and compares this node with its peers.

    Attributes:
        last_leader: The latest leader known to have served clients.
    """

    def __init__(
        self,
        context: ReplicaContext,
        admission: Admission,
        join_record: JoinRecord,
        newest_cluster_version: int,
        on_configuration: Callable[[Configuration], None],
    ) -> None:
        config, core, observer = context.config, context.core, context.observer
        self._context = context
        self._core = core
        self._admission = admission
        self._on_configuration = on_configuration
        self.last_leader: NodeId | None = None
        self.leader_transfer = TransferTracker(core, config.timing.request_timeout_ms)
        self.catch_up = CatchUp(core, config.timing.heartbeat_ms)
        self.membership = MembershipTracker(core, observer, config.timing.request_timeout_ms)
        own = next((member for member in config.members if member.id == config.node.id), None)
        self.address_check = AddressCheck(own, observer)
        self.address_check.compare(core.committed_configuration)
        self.address_check.compare_all(config.members, core.configuration)
        # No peer is linked yet, and every hello will carry the result.
        self.address_check.take_unannounced()
        self.fitness = Fitness(context)
        self.founding = FoundingGuard(context, join_record, self.fitness)
        self.step_aside = StepAside(context, self.fitness, self.leader_transfer, self.address_check)
        self.version_upgrade = VersionUpgrade(
            config.node.id, observer, newest_cluster_version, core.log.last_index
        )
        self.corruption_check = CorruptionCheck(
            node_id=config.node.id,
            disk=context.disk,
            network=context.network,
            observer=observer,
            now_ms=context.clock.now_ms(),
        )

    def transfer_leadership(self, target: NodeId | None, completion: Completion) -> None:
        """Transfer leadership to another voter; `completion` receives the new leader's id.

        Proposals wait during the transfer, so it never loses one or leaves its outcome unknown.
        """
        self.leader_transfer.begin(target, completion)
        self._context.wake()

    def change_membership(self, change: MembershipChange, completion: Completion) -> None:
        """Change one member; `completion` receives `["OK"]` once the change is committed.

        An invalid change completes with an `ErrorReply`. One that cannot be made yet fails with a
        definite error.
        """
        if self._context.draining or self._context.stopped is not None:
            completion.fail(SHUTTING_DOWN)
            return
        refusal = new_role_refusal(change, self._core.configuration)
        refusal = refusal or self.founding.refusal(change)
        if refusal and self._core.serves:
            completion.resolve([ErrorReply(f"ERR {refusal}")])
            return
        self.membership.add(change, completion)
        self._context.wake()

    def hello(self) -> PeerHello:
        """Return this node's state for the handshake of a new link."""
        return self._core.hello()._replace(
            cluster_version=self.version_upgrade.newest,
            misplaced=bool(self.address_check.warning),
            skipped=self._admission.identity.skipped,
        )

    @property
    def address_token(self) -> str:
        """The token of the latest `raftkv member readdress`, or empty."""
        return self._admission.identity.readdressing.token

    @property
    def required_cluster_version(self) -> int:
        """Cluster version that a peer must support to be linked."""
        return self.version_upgrade.required(self._context.store.cluster_version)

    @property
    def is_raising_cluster_version(self) -> bool:
        """Whether the cluster version is about to rise, as it does just after bootstrap."""
        version, upgrade = self._context.store.cluster_version, self.version_upgrade
        return version < upgrade.newest and not upgrade.held_back_by(
            version, self._core.configuration
        )

    def contacts_changed(self, contacts: tuple[Member, ...]) -> None:
        """Record that the cluster has grown, and tell the node which peers to keep links with."""
        self.founding.update()
        self._on_configuration(Configuration(self._admission.identity.cluster_id, contacts))

    def leader_changed(self) -> None:
        """Record and log a new role, term or leader."""
        core = self._core
        if core.leader_id:
            self.address_check.advice = ""
        self.last_leader = core.serving_leader_id or self.last_leader
        self._context.observer.event(
            "leader_changed",
            role=str(core.role),
            term=core.term,
            leader=core.leader_id or "",
            silent_ms=core.leader_silent_ms,
        )

    def note_committed(self, configuration: Configuration) -> None:
        """Check this node's identity and addresses against a committed configuration."""
        self._admission.note_committed(configuration)
        self.address_check.compare(configuration)

    def check(self, now_ms: int) -> None:
        """Drop outdated peers, and check this node's role, lag and data against the cluster's."""
        core, store = self._core, self._context.store
        for node in self.version_upgrade.take_outdated(store.cluster_version):
            self._context.network.drop(node, RefusalReason.TOO_OLD.text)
        self.membership.check_role()
        self.founding.record_voters()
        if self.catch_up.turn(store.applied_index, now_ms):
            self.corruption_check.report_soon()
        if core.is_witness:
            # It has no hashes to compare.
            return
        self.corruption_check.turn(
            now_ms, store.applied_index, core.configuration, commit_index=core.commit_index
        )

    def close(self) -> None:
        """Fail the waiting requests, because the node is stopping."""
        self.leader_transfer.close(SHUTTING_DOWN)
        self.membership.close(SHUTTING_DOWN)
