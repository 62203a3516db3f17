"""Read-only views of a replica: leadership, membership, identity and status."""

from __future__ import annotations

from collections.abc import Mapping

from raftkv.config.schema import Config
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import PeerHello
from raftkv.kv.catalog import cluster_version
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.history import History
from raftkv.kv.store import KvStore
from raftkv.replica.applier import Applier
from raftkv.replica.clock.time_keeper import TimeKeeper
from raftkv.replica.cluster import belonging
from raftkv.replica.cluster.address_check import AddressCheck
from raftkv.replica.cluster.admission import Admission
from raftkv.replica.cluster.catch_up import CatchUp
from raftkv.replica.cluster.leader_transfer import LeaderTransfer
from raftkv.replica.cluster.membership import Membership
from raftkv.replica.cluster.version_upgrade import VersionUpgrade
from raftkv.replica.log.disk_space import DiskSpaceGuard
from raftkv.replica.log.durability import Durability
from raftkv.replica.log.tail import LogTail, log_tail
from raftkv.replica.snapshot_manager import SnapshotManager
from raftkv.replica.snapshots.corruption_check import CorruptionCheck
from raftkv.replica.status import build_status
from raftkv.replica.writes.logged_users import LoggedUsers, logged_users
from raftkv.replica.writes.proposals import Batches
from raftkv.replica.writes.settings import settings_warning
from raftkv.seams import Clock
from raftkv.types import Configuration, Member, NodeId, Status, Term


class ReplicaViews:
    """Base class of `Replica` with its read-only properties."""

    _config: Config
    _core: RaftCore
    _admission: Admission
    _corruption_check: CorruptionCheck
    _batches: Batches
    _applier: Applier
    _catch_up: CatchUp
    _snapshots: SnapshotManager
    _durability: Durability
    _leader_transfer: LeaderTransfer
    _version_upgrade: VersionUpgrade
    _address_check: AddressCheck
    _membership: Membership
    _space: DiskSpaceGuard
    _time_keeper: TimeKeeper
    _clock: Clock
    store: KvStore
    _last_leader: NodeId | None = None
    # Set by the node; the replica knows nothing of certificates, the process or sockets.
    certificate_warning: str = ""
    memory_warning: str = ""
    peer_warning: str = ""
    # Set by the server, which handles authentication.
    password_warning: str = ""

    @property
    def node_id(self) -> NodeId:
        return self._config.node.id

    @property
    def term(self) -> Term:
        return Term(self._core.term)

    @property
    def applied_term(self) -> Term:
        """Term of the last entry applied since the node started."""
        return self._applier.applied_term

    @property
    def is_leader(self) -> bool:
        """Whether this node leads and serves clients. An elected witness only hands over."""
        return self._core.serves

    @property
    def is_witness(self) -> bool:
        """Whether this node is a witness, whose store holds no keys."""
        return self._core.is_witness

    @property
    def history(self) -> History:
        """Recent changes applied on this node. Installing a snapshot replaces this object."""
        return self.store.history

    def held(self, key: bytes) -> Entry | None:
        """Return a key's entry after the newest change in `history`, even if it has expired."""
        return self.store.held(key)

    @property
    def accepting(self) -> bool:
        """False while the server should stop reading from clients, because input would pile up."""
        return not self._batches.is_full and self._core.transfer_target is None

    @property
    def dataset_is_full(self) -> bool:
        """Whether commands that may grow the dataset would be rejected now."""
        return self.store.dataset_is_full

    @property
    def busy(self) -> bool:
        """Whether a proposed batch has no outcome yet, or a write is not yet synced."""
        return bool(self._batches.pending) or not self._durability.is_idle

    @property
    def has_leader(self) -> bool:
        """Whether a leader that serves clients is known."""
        return self._core.serving_leader_id is not None

    @property
    def leader(self) -> Member | None:
        """The last known leader, which may be gone."""
        leader_id = self._core.serving_leader_id or self._last_leader
        return self.configuration.member(leader_id) if leader_id else None

    @property
    def configuration(self) -> Configuration:
        """The current members: the latest configuration in the log."""
        return self._core.configuration

    @property
    def contacts(self) -> tuple[Member, ...]:
        """Every node to keep a link with: members, and some former or future members."""
        return self._core.contacts

    @property
    def cluster_id(self) -> str:
        """Id of the cluster; empty until the first configuration is committed."""
        return self._admission.identity.cluster_id

    @property
    def disk_id(self) -> str:
        """Id of this node's data directory."""
        return self._admission.identity.disk_id

    def hello(self) -> PeerHello:
        """Return this node's state for the handshake of a new link."""
        return self._core.hello()._replace(
            cluster_version=self._version_upgrade.newest,
            misplaced=bool(self._address_check.warning),
            skipped=self._admission.identity.skipped,
        )

    @property
    def required_cluster_version(self) -> int:
        """Cluster version that a peer must support to be linked."""
        required = self._version_upgrade.required(self.store.cluster_version)
        # A cluster that is founded with these roles has them before it has any version.
        if self.configuration.has_version_4_roles:
            return max(required, cluster_version.OBSERVERS_AND_WITNESSES)
        return required

    @property
    def is_raising_cluster_version(self) -> bool:
        """Whether the cluster version is about to rise, as it does just after bootstrap."""
        version, upgrade = self.store.cluster_version, self._version_upgrade
        if version == cluster_version.UNKNOWN and not self._core.is_leader:
            # Members may still be starting; a leader does not wait for those that are down.
            return upgrade.linked_support_newest
        return version < upgrade.newest and not upgrade.held_back_by(version, self.configuration)

    def follows(self, node: NodeId) -> bool:
        """Whether `node` is this node's leader."""
        return self._core.leader_id == node

    def may_be_new_member(self, hello: PeerHello) -> bool:
        """Whether an unknown peer may be a member that was added by entries this node lacks."""
        return self._core.may_be_new_member(hello)

    @property
    def is_new(self) -> bool:
        """Whether this node began with an empty directory, and has not caught up yet."""
        return self._core.is_new(self.store.applied_index)

    def logged_users(self) -> LoggedUsers | None:
        """Return the users at the end of the log; None if no unapplied entry changes them."""
        return logged_users(self._core.log, self.store)

    def log_tail(self, count_max: int) -> LogTail:
        """Return the newest entries of this node's log, without their contents."""
        return log_tail(self._core.log, count_max)

    def hash_matches(self) -> Mapping[NodeId, int]:
        """Return, for each peer whose data matches, the last index at which it was compared."""
        return self._corruption_check.matches

    def status(self) -> Status:
        """Return an immutable summary of this node's state."""
        return build_status(
            config=self._config,
            # On a new disk, there is no estimate until the next write.
            present_ms=self._time_keeper.present_ms() or self._clock.wall_ms(),
            core=self._core,
            store=self.store,
            snapshot_index=self._snapshots.snapshotter.snapshot_index,
            space=self._space,
            saving=self._snapshots.snapshotter.saving(self.store.revision),
            leader_commit_index=self._corruption_check.commit_index_of(self._core.leader_id),
            is_behind=self._catch_up.is_behind,
            apply_lag_ms=self._catch_up.lag_ms(self.store.applied_index, self._clock.now_ms()),
            clock_error_ms=self._time_keeper.error_ms(self._clock.now_ms()),
            waits_to_be_added=self._membership.waits_to_be_added,
            address_warning=self._address_check.warning,
            certificate_warning=self.certificate_warning,
            password_warning=self.password_warning,
            memory_warning=self.memory_warning,
            peer_warning=self.peer_warning,
            settings_warning=settings_warning(self.store.settings, self._config),
            pin_warning=belonging.pin_warning(self._config, self.configuration),
            upgrade_waits_for=self._version_upgrade.held_back_by(
                self.store.cluster_version, self.configuration
            ),
        )
