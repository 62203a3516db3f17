"""What a replica lets others see of it: who leads, who belongs to the cluster, who it is.

Reads only; everything here is answered at once from what the replica owns.

Base of replica.replica.Replica. Tests: tests/unit/replica, tests/sim.
"""

from __future__ import annotations

from raftkv.config.schema import Config
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import PeerHello
from raftkv.kv.catalog import cluster_version
from raftkv.kv.state.history import History
from raftkv.kv.store import KvStore
from raftkv.replica.applier import Applier
from raftkv.replica.clock.time_keeper import TimeKeeper
from raftkv.replica.cluster.address_check import Placement
from raftkv.replica.cluster.admission import Standing
from raftkv.replica.cluster.leader_transfer import Handover
from raftkv.replica.cluster.membership import Membership
from raftkv.replica.cluster.version_upgrade import LevelSwitch
from raftkv.replica.log.disk_space import DiskSpaceGuard
from raftkv.replica.log.durability import Durability
from raftkv.replica.log.tail import LogTail, log_tail
from raftkv.replica.snapshot_manager import SnapshotManager
from raftkv.replica.snapshots.corruption_check import Agreement
from raftkv.replica.status import build_status
from raftkv.replica.writes.proposals import Batches
from raftkv.seams import Clock
from raftkv.types import Configuration, Member, NodeId, Status, Term


class ReplicaViews:
    """Names for what the core and the identity hold."""

    _config: Config
    _core: RaftCore
    _standing: Standing
    _agreement: Agreement
    _batches: Batches
    _applier: Applier
    _snapshots: SnapshotManager
    _durability: Durability
    _handover: Handover
    _levels: LevelSwitch
    _placement: Placement
    _membership: Membership
    _space: DiskSpaceGuard
    _time_keeper: TimeKeeper
    _clock: Clock
    store: KvStore
    _last_leader: NodeId | None = None
    # The node says it: the replica knows no certificates.
    certificate_warning: str = ""
    # And the front-end this: it knows who may connect.
    password_warning: str = ""

    @property
    def node_id(self) -> NodeId:
        """Name of this node."""
        return self._config.node.id

    @property
    def term(self) -> Term:
        """The latest term that this node knows."""
        return Term(self._core.term)

    @property
    def applied_term(self) -> Term:
        """Term of the last entry applied since the node started."""
        return self._applier.applied_term

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""
        return self._core.is_leader

    @property
    def history(self) -> History:
        """The last changes that are applied here; another one once a snapshot was installed."""
        return self.store.history

    @property
    def accepting(self) -> bool:
        """False while more input would only pile up: stop reading from clients."""
        return not self._batches.is_full and not self._handover.pending

    @property
    def dataset_is_full(self) -> bool:
        """Whether commands that may make the dataset larger would be refused now."""
        return self.store.dataset_is_full

    @property
    def busy(self) -> bool:
        """Whether a proposed batch waits for its fate or a write for its sync."""
        return self._batches.pending or not self._durability.is_idle

    @property
    def has_leader(self) -> bool:
        """Whether a leader is known."""
        return self._core.leader_id is not None

    @property
    def leader(self) -> Member | None:
        """The last known leader, which may be gone."""
        leader_id = self._core.leader_id or self._last_leader
        return self.configuration.member(leader_id) if leader_id else None

    @property
    def configuration(self) -> Configuration:
        """Members in force."""
        return self._core.configuration

    @property
    def contacts(self) -> tuple[Member, ...]:
        """Every node to have a link with: members, and some that were or may become it."""
        return self._core.contacts

    @property
    def cluster_id(self) -> str:
        """Name of the cluster, once a first configuration is committed."""
        return self._standing.identity.cluster_id

    @property
    def disk_id(self) -> str:
        """Name of this node's data directory."""
        return self._standing.identity.disk_id

    def hello(self) -> PeerHello:
        """What to tell a peer when a link comes up."""
        return self._core.hello()._replace(
            level=self._levels.newest,
            misplaced=bool(self._placement.warning),
            skipped=self._standing.identity.skipped,
        )

    @property
    def level_required(self) -> int:
        """What a peer must know to be linked with, as `kv.catalog.cluster_version` says."""
        return self._levels.required(self.store.level)

    @property
    def is_raising_level(self) -> bool:
        """Whether newer formats are about to begin, as in the first moments of a cluster."""
        level, switch = self.store.level, self._levels
        if level == cluster_version.UNKNOWN and not self._core.is_leader:
            # Members may still be starting; a leader does not wait for those that are down.
            return switch.may_all_know_the_newest
        return level < switch.newest and not switch.held_back_by(level, self.configuration)

    def follows(self, node: NodeId) -> bool:
        """Whether this node takes its entries from that other one."""
        return self._core.leader_id == node

    def is_news(self, hello: PeerHello) -> bool:
        """Whether a node that is not known here may be a member that this node missed."""
        return self._core.is_news(hello)

    def log_tail(self, count_max: int) -> LogTail:
        """The newest entries of this node's log, without their contents."""
        return log_tail(self._core.log, count_max)

    def status(self) -> Status:
        """Frozen view of this node."""
        return build_status(
            node_id=self.node_id,
            core=self._core,
            store=self.store,
            snapshot_index=self._snapshots.compactor.snapshot_index,
            space=self._space,
            saving=self._snapshots.compactor.saving(self.store.revision),
            leader_commit_index=self._agreement.commit_index_of(self._core.leader_id),
            clock_error_ms=self._time_keeper.error_ms(self._clock.now_ms()),
            waits_to_be_added=self._membership.waits_to_be_added,
            address_warning=self._placement.warning,
            certificate_warning=self.certificate_warning,
            password_warning=self.password_warning,
            upgrade_waits_for=self._levels.held_back_by(self.store.level, self.configuration),
        )
