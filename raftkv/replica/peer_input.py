"""Passes link changes and frames from other members to the parts of the replica that need them."""

from __future__ import annotations

from raftkv.engine import messages
from raftkv.engine.ready import (
    PeerDown,
    PeerGone,
    PeerHello,
    PeerMessage,
    PeerSending,
    PeerUp,
    Ready,
)
from raftkv.errors import IdentityRefusedError, ProtocolError, StorageError
from raftkv.replica.cluster import belonging
from raftkv.replica.cluster.changes import ClusterChanges
from raftkv.replica.context import ReplicaContext
from raftkv.replica.housekeeping import Housekeeping
from raftkv.replica.log.durable_log import DurableLog
from raftkv.replica.runtime.slow_links import SlowLinks
from raftkv.replica.runtime.stalls import decode_busy
from raftkv.replica.snapshots import transfer
from raftkv.replica.snapshots.lifecycle import SnapshotLifecycle
from raftkv.transport.handshake import RefusalReason
from raftkv.types import NodeId
from raftkv.types.cluster_ids import is_cluster_id
from raftkv.types.peer_frames import (
    PEER_BUSY,
    PEER_CACHES,
    PEER_FITNESS,
    PEER_FLOORS,
    PEER_MEMORY,
    PEER_RAFT,
    PEER_SNAPSHOT,
    PEER_STATE,
)


class PeerInput:
    """The replica's interface for the peer network."""

    def __init__(
        self,
        context: ReplicaContext,
        log: DurableLog,
        cluster: ClusterChanges,
        snapshots: SnapshotLifecycle,
        housekeeping: Housekeeping,
    ) -> None:
        self._context = context
        self._core = context.core
        self._inbox = log.inbox
        self._outbox = log.outbox
        self._admission = log.admission
        self._cluster = cluster
        self._snapshots = snapshots
        self._housekeeping = housekeeping
        self.slow_links = SlowLinks(context.core, context.network, context.config.timing)

    def follows(self, node: NodeId) -> bool:
        """Whether `node` is this node's leader."""
        return self._core.leader_id == node

    def may_be_new_member(self, hello: PeerHello) -> bool:
        """Whether an unknown peer may be a member that was added by entries this node lacks."""
        return self._core.may_be_new_member(hello) or self._housekeeping.floors.wants_to_hear(hello)

    def peer_up(self, node: NodeId, hello: PeerHello) -> None:
        """Called when a link to a member is established."""
        self._housekeeping.floors.linked(node, hello)
        if hello.skipped and hello.skipped != self._admission.identity.skipped:
            self._adopt_skipped(node, hello)
        self._cluster.membership.linked(node)
        self._cluster.version_upgrade.linked(node, hello)
        self._context.time_keeper.note_old(hello.last_index)
        self._cluster.address_check.linked(node, hello)
        self._cluster.fitness.linked(node)
        self._cluster.corruption_check.report_soon()
        self._housekeeping.memory.linked(node)
        self._inbox.add(PeerUp(node, hello))
        self._context.wake()

    def _adopt_skipped(self, node: NodeId, hello: PeerHello) -> None:
        """Adopt a peer's list of skipped log entries.

        The handshake lets the lists differ only on a new node.
        """
        if self._admission.identity.skipped or not self._core.hello().founding:
            # Since that handshake, another link has delivered entries or a skip list.
            self._context.fail(IdentityRefusedError(f"{node}: {RefusalReason.OTHER_SKIPS.text}"))
            return
        try:
            self._admission.adopt_skipped(hello.skipped)
        except StorageError as error:
            self._context.fail(error)
            return
        for other in self._cluster.version_upgrade.linked_nodes:
            self._context.network.drop(
                other, "this node has adopted the entries that its cluster skips"
            )

    def peer_down(self, node: NodeId) -> None:
        """Called when a link to a member is lost."""
        self._outbox.forget(node)
        self._cluster.version_upgrade.lost(node)
        self._cluster.address_check.lost(node)
        self._cluster.fitness.lost(node)
        self._housekeeping.memory.lost(node)
        self._housekeeping.floors.lost(node)
        self._inbox.add(PeerDown(node))
        self._context.wake()

    def peer_gone(self, node: NodeId) -> None:
        """Called when a new connection to a member ends unanswered."""
        if self.follows(node):
            self._inbox.add(PeerGone(node))
            self._context.wake()

    def peer_refused(self, node: NodeId, reason: RefusalReason) -> None:
        """Called when an authenticated node refuses to link with this one."""
        error = self._cluster.membership.refused(node, reason)
        if error is not None:
            self._context.fail(error)

    def peer_claims(self, node: NodeId, cluster_id: str) -> None:
        """Called when an authenticated node counts this one as a member of `cluster_id`."""
        context, core = self._context, self._core
        if (
            cluster_id != core.configuration.cluster_id
            and (core.admitted or core.hello().founding)
            and not self._cluster.founding.waits_to_join
            and is_cluster_id(cluster_id)
            and belonging.yields_to(
                node, context.config, core.configuration, context.store.revision
            )
        ):
            own = self._admission.identity.cluster_id
            context.fail(belonging.save_claim(context.disk, own, cluster_id))

    def receiving(self, node: NodeId) -> None:
        """Called while a long frame, or many short ones, arrive from a member."""
        context = self._context
        if context.stopped is None and self.slow_links.receiving(node, context.clock.now_ms()):
            self._inbox.add(PeerSending(node))
            context.wake()

    def receive(self, node: NodeId, kind: int, body: bytes) -> None:
        """Handle one frame from a member.

        Raises:
            ProtocolError: The frame is invalid; the link should be closed.
        """
        if kind == PEER_RAFT:
            self._inbox.items.append(PeerMessage(node, body))
            if node in self.slow_links.waits:
                del self.slow_links.waits[node]
            # Nothing waits for the last follower's reply, so it need not wake the replica. The next
            # heartbeat will do that soon.
            core = self._core
            if not (core.is_leader and messages.is_reply(body)) or core.expects_replies():
                self._context.wake()
        elif kind == PEER_BUSY:
            busy = decode_busy(node, body)
            self._context.stalls.note_peer(busy)
            self.slow_links.note_peer(busy)
            self._inbox.add(busy)
            self._context.wake()
        elif kind == PEER_SNAPSHOT:
            message = transfer.decode(body)
            if self._context.stopped is None:
                self._snapshots.receive(node, message)
        elif kind == PEER_CACHES:
            self._housekeeping.caches.receive(node, body)
        elif kind == PEER_FITNESS:
            self._inbox.add(self._cluster.fitness.received(node, body))
            self._context.wake()
        elif kind == PEER_FLOORS:
            self._housekeeping.floors.received(node, body)
        elif kind == PEER_MEMORY:
            self._housekeeping.memory.receive(node, body)
        elif kind == PEER_STATE:
            report = self._cluster.corruption_check.received(node, body)
            if not report.is_answer:
                indexes = report.commit_index, report.applied_index
                self._inbox.add(
                    self._cluster.catch_up.reported(node, *indexes, self._context.clock.now_ms())
                )
            self._housekeeping.run_soon()
            self._context.wake()
        else:
            raise ProtocolError(f"frame of unknown kind {kind}")

    def log_faults(self, ready: Ready) -> None:
        """Log the peers that broke the protocol, or lost entries that they had acknowledged."""
        for node, reason in ready.violators:
            self._context.observer.event("peer_protocol_error", peer=node, reason=reason)
        for node, acknowledged, last_index in ready.regressions:
            self._context.observer.event(
                "peer_log_regressed", peer=node, acknowledged=acknowledged, last_index=last_index
            )
