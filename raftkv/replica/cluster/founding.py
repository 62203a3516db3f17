"""Keeps the nodes of a grown cluster from founding a second one after they lose their disks.

Empty nodes found a cluster once all members in their config file are empty. That proves nothing if
the cluster has other members too, so a node then keeps a join record (ADR 104). A node that has
neither a pin nor a place for the record is *exposed*. It tells its peers which members its file
lists, and the leader refuses the change that would take the majority from those. As long as they
have the majority, one of them is linked to the leader.

Once the cluster has several voters, a node also keeps a voter record (ADR 103). It does so even if
its config lists them all: a replaced machine gets such a config, and may still get an old volume.
"""

from __future__ import annotations

from collections.abc import Collection

from raftkv.config.join_record import VoterRecord
from raftkv.engine.membership_changes import changed, role_refusal
from raftkv.replica import previous_release
from raftkv.replica.cluster.fitness import Fitness
from raftkv.replica.context import ReplicaContext
from raftkv.replica.ports import JoinRecord
from raftkv.types import ChangeKind, Configuration, Member, MembershipChange


class FoundingGuard:
    """Keeps this node's records, and judges changes of members by the exposed nodes."""

    def __init__(self, context: ReplicaContext, record: JoinRecord, fitness: Fitness) -> None:
        self._context = context
        self._record = record
        self._fitness = fitness
        self._listed = tuple(sorted(member.id for member in context.config.members))
        self._why_wait = record.why_wait() if record.exists() else ""
        self._obstacle = ""
        self._recorded: Configuration | None = None
        self.update()
        if self.warning:
            context.observer.event("pin_warning", reason=self.warning)

    @property
    def waits_to_join(self) -> bool:
        """Whether this node has a join record, and has yet to hear from a cluster."""
        return bool(self._why_wait) and not self._context.core.configuration.cluster_id

    def update(self) -> None:
        """Write each record that is needed, and missing or outdated. May block on the disk."""
        self._recorded = None
        self.record_voters()
        context, record = self._context, self._record
        configuration = context.core.configuration
        if context.config.node.cluster_id or not configuration.cluster_id:
            return
        has_grown = any(member.id not in self._listed for member in configuration.members)
        is_needed = has_grown or record.exists()
        self._obstacle = record.keep(configuration.cluster_id) if is_needed else ""
        self._fitness.report_founders(self._listed if self._obstacle else ())

    def record_voters(self) -> None:
        """Record new voters once their entry is committed and synced. May block on the disk."""
        context, core = self._context, self._context.core
        configuration = core.configuration
        # A new disk replays early configurations before it is admitted.
        if configuration is self._recorded or not core.admitted:
            return
        floor, syncs = core.configuration_floor(), context.config.durability.sync == "always"
        if not (floor and syncs and previous_release.has_floors(context.store.cluster_version)):
            return
        self._recorded = configuration
        cluster_id, voters = configuration.cluster_id, _voters(configuration.members)
        old = self._record.voters()
        is_missing = old is None and len(voters) > 1
        is_outdated = old is not None and (old.cluster_id, old.voters) != (cluster_id, voters)
        if is_missing or is_outdated:
            self._record.keep_voters(VoterRecord(cluster_id, voters, *floor))

    def refusal(self, change: MembershipChange) -> str:
        """Return why exposed nodes rule out a change, or "". The engine refuses invalid ones."""
        before = self._context.core.configuration
        member = before.member(change.node)
        if (member is None) != (change.kind is ChangeKind.ADD):
            return ""
        after = changed(before, change)
        if not after.voters or (member is not None and role_refusal(member, change.kind)):
            return ""
        self.update()
        exposed = [
            node
            for node, listed in sorted(self._fitness.founders().items())
            if _have_majority(listed, before) and not _have_majority(listed, after)
        ]
        if not exposed:
            return ""
        return (
            f"after this change, lost disks could let {', '.join(exposed)} found a second cluster. "
            f"On each of these nodes, {_step(before.cluster_id)}. Repeat the change 5 s later"
        )

    @property
    def warning(self) -> str:
        """`Status.pin_warning`: why this node waits, or needs a pin."""
        pin, configuration = self._context.config.node.cluster_id, self._context.core.configuration
        if pin and not configuration.cluster_id:
            return (
                f"waiting to join cluster {pin}: with node.cluster_id, a node never founds one. "
                "Start the members that have its data; if none is left, restore a backup, or "
                "remove the setting to begin an empty cluster"
            )
        if self.waits_to_join:
            return self._why_wait
        if not self._obstacle or _have_majority(self._listed, configuration):
            return ""
        return (
            f"with an empty disk, this node could found a second cluster, and {self._obstacle}: "
            f"{_step(configuration.cluster_id)}"
        )


def _voters(members: Collection[Member]) -> tuple[str, ...]:
    return tuple(sorted(member.id for member in members if member.voter))


def _have_majority(nodes: Collection[str], configuration: Configuration) -> bool:
    # The leader promotes a joining witness by itself.
    voters = [member.id for member in configuration.members if member.voter or member.joining]
    return 2 * sum(voter in nodes for voter in voters) > len(voters)


def _step(cluster_id: str) -> str:
    return (
        f"run `raftkv pin --cluster-id {cluster_id} CONFIG_FILE`, or restart the node with "
        f"RAFTKV_NODE_CLUSTER_ID={cluster_id}"
    )
