"""The background and periodic work of a replica, done in small pieces at the end of a turn."""

from __future__ import annotations

from typing import Final

from raftkv.engine.ready import Ready
from raftkv.kv.catalog import cluster_version
from raftkv.replica.caches.eviction import CacheEviction
from raftkv.replica.caches.seed import SeedProposal
from raftkv.replica.cluster.changes import ClusterChanges
from raftkv.replica.cluster.floors import DiskFloors
from raftkv.replica.cluster.slow_disk import SlowDisk
from raftkv.replica.context import ReplicaContext
from raftkv.replica.files.repair import FileRepair
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.replica.log.durable_log import DurableLog
from raftkv.replica.memory.dataset_limit import DatasetLimit
from raftkv.replica.search_runner import SearchRunner
from raftkv.replica.snapshots.lifecycle import SnapshotLifecycle
from raftkv.replica.writes.history_compaction import HistoryCompaction
from raftkv.replica.writes.settings import (
    BaselineProposal,
    DurablePubSubProposal,
    MaxmemoryProposal,
    SettingsProposal,
)
from raftkv.replica.writes.wall_offset import WallOffsetProposal
from raftkv.replica.writes.write_path import WritePath

# Interval between checks for infrequent periodic work. Heartbeats wake the replica often enough.
UPKEEP_INTERVAL_MS: Final = 20


class Housekeeping:
    """Decides which background work is due, and runs it.

    Attributes:
        is_freeing: The store has more memory to free, so the next turn must call `tidy_store`.
    """

    def __init__(
        self,
        context: ReplicaContext,
        *,
        log: DurableLog,
        cluster: ClusterChanges,
        snapshots: SnapshotLifecycle,
        files: FileRepair,
        writes: WritePath,
        incremental: IncrementalWork,
        search: SearchRunner,
        floors: DiskFloors,
    ) -> None:
        config, limits = context.config, context.config.limits
        self._context = context
        self._core = context.core
        self._log = log
        self._cluster = cluster
        self._snapshots = snapshots
        self._files = files
        self._writes = writes
        self._incremental = incremental
        self._search = search
        self.floors = floors
        self._upkeep_ms = 0
        self._stage = self._present_stage()
        self.is_freeing = False
        self.caches = CacheEviction(context, writes)
        self.memory = DatasetLimit(context, writes, search.memory)
        self.slow_disk = SlowDisk(context, log.durability, cluster.fitness)
        self._settings = (
            MaxmemoryProposal(limits.maxmemory),
            SettingsProposal(config.notifications.keyspace_events),
            DurablePubSubProposal(config),
            SeedProposal(config.caches),
        )
        self.wall_offset = WallOffsetProposal(context.core, writes.clock)
        self._leader_proposals = (
            self.wall_offset,
            snapshots.checkpoints,
            self.memory,
            HistoryCompaction(limits),
            *self._settings,
            BaselineProposal(config),
        )

    @property
    def owes_settings(self) -> bool:
        """Whether this node, as the leader, has yet to put a setting of its config into force."""
        context = self._context
        state = context.store, self._core.configuration, context.clock.now_ms()
        return any(kind.is_owed(*state) for kind in self._settings)

    def run_soon(self) -> None:
        """Make the periodic work due in the next turn."""
        self._upkeep_ms = 0

    def turn(self, ready: Ready, now_ms: int) -> bool:
        """Advance any background work; return whether it may have ended a request or a view."""
        self._note_demand(ready, now_ms)
        if ready.wanted:
            self._log.reader.start(ready.wanted)
        if self._context.wal.needs_segment():
            self._log.space.prepare()
            if self._log.space.missing_bytes:
                # The last segment may fill before the next upkeep.
                self._check_fitness(now_ms)
        if ready.committed or ready.install is not None or self.caches.is_active:
            self.caches.turn(now_ms)
        is_incremental = self._incremental.pending
        if is_incremental:
            self._incremental.run_one()
        if (
            now_ms >= self._upkeep_ms
            or ready.leader_changed
            or (ready.committed and self._stage != self._present_stage())
            or (
                self._cluster.catch_up.is_behind
                and ready.committed
                and not self._core.has_backlog()
            )
            or self._snapshots.snapshotter.is_busy
            or self._snapshots.checkpoints.is_hashing
        ):
            self._upkeep_ms = now_ms + UPKEEP_INTERVAL_MS
            self._upkeep(ready, now_ms)
            return True
        return is_incremental

    def _note_demand(self, ready: Ready, now_ms: int) -> None:
        """Record whether clients wait. If none does, let expiry go on in the next turn."""
        context, leads = self._context, self._core.is_leader
        if ready.read_ticket:
            context.demand.note_request(now_ms)
        elif self._writes.batches.pending or self._incremental.pending:
            context.demand.note(now_ms)
        elif not leads:
            context.demand.note_following(ready, now_ms)
        elif ready.committed and context.store.status.is_expiring:
            if context.demand.is_idle(now_ms) and self._writes.clock.hurry(context.store):
                context.wake()

    def _present_stage(self) -> tuple[bool, int]:
        """Return what decides the leader's first entries; clients wait for those."""
        return self._core.has_own_noop, self._context.store.cluster_version

    def _upkeep(self, ready: Ready, now_ms: int) -> None:
        """Run all periodic work that is due."""
        context, cluster, snapshots = self._context, self._cluster, self._snapshots
        core, store = context.core, context.store
        leads, self._stage = core.has_own_noop, self._present_stage()
        snapshots.send(ready.snapshot_peers, store, now_ms)
        self._files.turn(now_ms)
        snapshots.snapshotter.turn(store, now_ms)
        snapshots.backups.turn(now_ms, needs_space=self._log.space.missing_bytes > 0)
        self._log.durability.mark_if_quiet(now_ms)
        self.slow_disk.turn(now_ms)
        self.floors.turn(now_ms)
        context.time_keeper.turn(now_ms, store)
        cluster.leader_transfer.turn(now_ms)
        self._check_fitness(now_ms)
        cluster.address_check.turn(core, context.network, cluster.leader_transfer, now_ms)
        if core.leader_id is None and not core.is_witness:
            snapshots.checkpoints.compare_without_leader(store, now_ms)
        snapshots.checkpoints.turn(now_ms, leads=core.is_leader)
        if leads:
            self._writes.clock.steer(now_ms, store)
            configuration = core.configuration
            is_served = store.cluster_version >= cluster_version.OLDEST_SERVED
            for kind in (cluster.version_upgrade, *(self._leader_proposals if is_served else ())):
                command = kind.take(store, configuration, now_ms)
                if command is not None:
                    self._writes.propose((command,), kind)
        self._writes.headroom.expire(now_ms)
        cluster.check(now_ms)
        self._search.note_builds(now_ms, is_behind=cluster.catch_up.is_behind)
        if core.is_witness:
            # Its log is also compacted between snapshots.
            snapshots.compactor.cut_wal()

    def _check_fitness(self, now_ms: int) -> None:
        cluster, space = self._cluster, self._log.space
        cluster.fitness.report("disk", space.shortage)
        # The memory of a script's effects is soon free again, and a transfer would undo them.
        if self.memory.is_due(now_ms) and not self._writes.batches.is_held:
            self.memory.measure(now_ms, self.caches.evictable_bytes())
            cluster.fitness.report("memory", self.memory.unfit_reason(now_ms))
        cluster.fitness.report_indexes(
            lacks_one=self._search.lacks_index, has_lost_one=self._search.has_lost_index
        )
        cluster.fitness.turn()
        is_urgent = space.is_running_out or self._files.is_active or bool(self.memory.shortage)
        cluster.step_aside.turn(now_ms, is_urgent=is_urgent)

    def tidy_store(self) -> None:
        """Log the internal errors that commands and reads have hit, and free some memory."""
        store = self._context.store
        if store.alarms:
            alarms, store.alarms = store.alarms, []
            for alarm in alarms:
                self._context.observer.event("command_failed", **alarm._asdict())
        self.is_freeing = store.free_slice()
        if self.is_freeing:
            self._context.wake()
