"""Builds the immutable node status that INFO, health checks and the CLI show."""

from __future__ import annotations

from raftkv.config.schema import Config
from raftkv.engine.core import RaftCore
from raftkv.kv.store import KvStore
from raftkv.replica.clock.backup_age import age_ms, archive_warning, backup_warning
from raftkv.replica.log.disk_space import DiskSpaceGuard
from raftkv.types import Index, NodeId, SnapshotStats, Status


def build_status(
    *,
    config: Config,
    present_ms: int,
    core: RaftCore,
    store: KvStore,
    snapshot_index: Index,
    space: DiskSpaceGuard,
    saving: SnapshotStats,
    leader_commit_index: int,
    is_behind: bool,
    apply_lag_ms: int,
    upgrade_waits_for: tuple[NodeId, ...] = (),
    clock_error_ms: int = 0,
    address_warning: str = "",
    certificate_warning: str = "",
    password_warning: str = "",
    memory_warning: str = "",
    peer_warning: str = "",
    settings_warning: str = "",
    pin_warning: str = "",
    waits_to_be_added: bool = False,
) -> Status:
    """Return what this node currently knows about itself and its peers."""
    log, times, version = core.log, store.backup_times, store.cluster_version
    backup_age_ms, archive_lag_ms = (age_ms(time_ms, present_ms) for time_ms in times)
    return Status(
        node_id=config.node.id,
        role=core.role,
        term=core.term,
        leader_id=core.leader_id,
        commit_index=core.commit_index,
        applied_index=Index(store.applied_index),
        first_index=Index(log.base_index + 1),
        last_index=log.last_index,
        durable_index=log.durable_index(),
        snapshot_index=snapshot_index,
        configuration=core.configuration,
        state_hash="" if core.is_witness else store.state_hash.hex(),
        state_hash_index=Index(store.applied_index),
        keys=store.key_count,
        keys_expiring=store.expiring_count,
        leases=store.lease_count,
        log_time_ms=store.log_time_ms,
        revision=store.revision,
        history_oldest_revision=store.history.compacted,
        history_events=store.history.change_count,
        history_bytes=store.history.byte_count,
        dataset_bytes=store.dataset_bytes,
        dataset_bytes_max=store.dataset_bytes_max,
        disk_full=space.full,
        disk_missing_bytes=space.missing_bytes,
        data_dir=space.path,
        saving=saving,
        ttl_ms_average=store.average_ttl_ms,
        keyspace_hits=store.counts.hits,
        keyspace_misses=store.counts.misses,
        expired_keys=store.counts.expired,
        leader_commit_index=Index(max(leader_commit_index, core.named_commit_index)),
        is_behind=is_behind,
        apply_lag_ms=apply_lag_ms,
        admitted=core.admitted,
        waiting_for=() if waits_to_be_added else core.waiting_for,
        peers=core.peer_statuses(),
        log_memory_bytes=log.memory_bytes,
        log_memory_entries=log.memory_count,
        backup_time_ms=times.backup_ms,
        backup_age_ms=backup_age_ms,
        archive_time_ms=times.archive_ms,
        archive_lag_ms=archive_lag_ms,
        backup_warning=backup_warning(backup_age_ms, config.backup, version),
        archive_warning=archive_warning(archive_lag_ms, config.backup, version),
        settings_warning=settings_warning,
        level=version,
        upgrade_waits_for=upgrade_waits_for,
        clock_error_ms=clock_error_ms,
        address_warning=address_warning,
        certificate_warning=certificate_warning,
        password_warning=password_warning,
        memory_warning=memory_warning,
        peer_warning=peer_warning,
        pin_warning=pin_warning,
        waits_to_be_added=waits_to_be_added,
    )
