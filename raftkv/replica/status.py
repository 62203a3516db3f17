"""Builds the immutable node status that INFO, health checks and the CLI show."""

from __future__ import annotations

from raftkv.kv.catalog import cluster_version
from raftkv.kv.state.wall_time import to_wall_time
from raftkv.replica.caches.eviction import CacheEviction
from raftkv.replica.caches.seed import rules_warning
from raftkv.replica.cluster.changes import ClusterChanges
from raftkv.replica.cluster.floors import DiskFloors
from raftkv.replica.cluster.slow_disk import SlowDisk
from raftkv.replica.context import ReplicaContext
from raftkv.replica.log.disk_space import DiskSpaceGuard
from raftkv.replica.memory.dataset_limit import DatasetLimit
from raftkv.replica.node_warnings import (
    Warnings,
    age_ms,
    archive_warning,
    backup_warning,
    restore_warning,
    search_warning,
)
from raftkv.replica.search_runner import SearchRunner
from raftkv.replica.snapshots.lifecycle import SnapshotLifecycle
from raftkv.replica.writes.settings import settings_warning
from raftkv.types import FileStats, Index, Status

_TWO_VOTERS = (
    "only two members vote, so the loss of either stops the cluster: add a third voter or a "
    "witness with `raftkv member add`, or promote a learner"
)


def build_status(
    context: ReplicaContext,
    cluster: ClusterChanges,
    snapshots: SnapshotLifecycle,
    space: DiskSpaceGuard,
    files: FileStats,
    warnings: Warnings,
    caches: CacheEviction,
    memory: DatasetLimit,
    slow_disk: SlowDisk,
    search: SearchRunner,
    floors: DiskFloors,
    script_warning: str,
) -> Status:
    """Return what this node currently knows about itself and its peers."""
    config, core, store, clock = context.config, context.core, context.store, context.clock
    # On a new disk, there is no estimate until the next write.
    present_ms = context.time_keeper.present_ms() or clock.wall_ms() - store.wall_offset_ms
    leader_commit_index = cluster.corruption_check.commit_index_of(core.leader_id)
    if cluster.catch_up.is_behind and core.leader_id is not None:
        # On a slow link, the leader's reports are as late as its entries.
        leader_commit_index = max(leader_commit_index, cluster.catch_up.commit_index)
    waits_to_be_added = cluster.membership.waits_to_be_added
    log, times, version = core.log, store.backup_times.reported(), store.cluster_version
    expects_backup, expects_archive = map(bool, store.backup_times)
    backup_age_ms, archive_lag_ms = (age_ms(time_ms, present_ms) for time_ms in times)
    late_backup = backup_warning(backup_age_ms, config.backup, is_expected=expects_backup)
    late_archive = archive_warning(archive_lag_ms, config.backup, is_expected=expects_archive)
    # A node that has applied nothing cannot tell when the last backup was.
    has_applied = version != cluster_version.UNKNOWN
    ignored = settings_warning(store.settings, config), rules_warning(store, config.caches)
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
        snapshot_index=snapshots.schedule.snapshot_index,
        configuration=core.configuration,
        state_hash="" if core.is_witness else store.state_hash.hex(),
        state_hash_index=Index(store.applied_index),
        keys=store.status.key_count,
        keys_expiring=store.status.expiring_count,
        leases=store.status.lease_count,
        log_time_ms=store.log_time_ms,
        revision=store.revision,
        history_oldest_revision=store.history.compacted,
        history_events=store.history.change_count,
        history_bytes=store.history.byte_count,
        dataset_bytes=store.dataset.used,
        dataset_bytes_max=store.dataset.maxmemory,
        databases=store.status.databases,
        fenced_databases=store.status.fenced_databases,
        capacity_bytes=store.dataset.capacity,
        node_capacity_bytes=memory.capacity_bytes,
        caches=caches.statuses(),
        evicted_keys=store.caches.evicted_total,
        evictable_bytes=caches.evictable_bytes(),
        headroom_bytes=store.caches.headroom_bytes,
        search_indexes=search.statuses(),
        search_warning=search_warning(search.statuses()),
        script_warning=script_warning,
        budget_warning=warnings.text("budget"),
        maxclients_warning=warnings.text("maxclients"),
        pause_warning=warnings.text("pause"),
        is_too_early=store.cluster_version < cluster_version.OLDEST_SERVED,
        is_warming=search.is_warming,
        disk_full=space.full,
        disk_missing_bytes=space.missing_bytes,
        sync_ms=slow_disk.sync_ms,
        slow_disk_warning=slow_disk.warning,
        data_dir=space.path,
        files=files,
        saving=snapshots.snapshotter.saving(store.revision),
        ttl_ms_average=store.status.average_ttl_ms,
        keyspace_hits=store.status.counts.hits,
        keyspace_misses=store.status.counts.misses,
        expired_keys=store.status.counts.expired,
        leader_commit_index=Index(max(leader_commit_index, core.named_commit_index)),
        is_behind=cluster.catch_up.is_behind,
        apply_lag_ms=cluster.catch_up.lag_ms(store.applied_index, clock.now_ms()),
        admitted=core.admitted,
        waiting_for=() if waits_to_be_added else core.waiting_for,
        peers=core.peer_statuses(),
        log_memory_bytes=log.memory_bytes,
        log_memory_entries=log.memory_count,
        backup_time_ms=to_wall_time(times.backup_ms, store.wall_offset_ms),
        backup_age_ms=backup_age_ms,
        archive_time_ms=to_wall_time(times.archive_ms, store.wall_offset_ms),
        archive_lag_ms=archive_lag_ms,
        backup_warning=late_backup if has_applied else "",
        archive_warning=late_archive if has_applied else "",
        settings_warning="; ".join(filter(None, ignored)),
        restore_warning=restore_warning(store),
        level=version,
        upgrade_waits_for=cluster.version_upgrade.held_back_by(version, core.configuration),
        clock_error_ms=context.time_keeper.error_ms(clock.now_ms()),
        wall_offset_ms=store.wall_offset_ms,
        fitness_warning=cluster.fitness.warning,
        lua_warning=cluster.fitness.lua_warning,
        address_warning=cluster.address_check.advice or cluster.address_check.warning,
        certificate_warning=warnings.text("certificate"),
        password_warning=warnings.text("password"),
        memory_warning=memory.warning or warnings.text("memory"),
        peer_warning=warnings.text("peer"),
        pin_warning=cluster.founding.warning,
        old_copy_warning=floors.warning,
        voters_warning=_TWO_VOTERS if len(core.configuration.voters) == 2 else "",
        waits_to_be_added=waits_to_be_added,
    )
