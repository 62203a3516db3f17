"""Startup recovery: builds the Raft core and the store from a data directory.

The order is: load the identity, load the newest snapshot into a store, recover the WAL, join it
with the snapshot, apply the committed entries that do not fit in memory, and create the core.
Everything is verified before it is used, and damage stops the node with the file and position. A
new directory gets an identity, which is durable before anything else is written.

A usable shutdown snapshot is loaded in place of the newest one (`replica.snapshots.shutdown`).

Recovery blocks, and runs before the node serves any client.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from raftkv.config.join_record import JoinRecordFile
from raftkv.config.schema import Config
from raftkv.engine.core import EngineSettings, RaftCore, SafetyViolationError, join_log
from raftkv.engine.ready import (
    KIND_CONFIGURATION,
    KINDS,
    RecoveredLog,
    SnapshotRecord,
)
from raftkv.errors import ConfigError, DamagedDataError, IdentityRefusedError, ProtocolError
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.store import KvStore
from raftkv.replica.cluster import belonging, floors
from raftkv.replica.log.admission import Admission
from raftkv.replica.ports import JoinRecord, RandomSource
from raftkv.replica.replay import replay_entry
from raftkv.replica.snapshots.corruption_check import check_not_diverged
from raftkv.replica.snapshots.interval import UNKNOWN_REPLAY_MS
from raftkv.replica.writes.witness_store import WitnessStore
from raftkv.seams import Clock, Disk, Observer
from raftkv.storage.damage import damaged
from raftkv.storage.identity import Identity, load_identity, save_identity
from raftkv.storage.replacement import check_finished
from raftkv.storage.snapshots import SHUTDOWN_NAME, SnapshotStore, snapshot_name
from raftkv.storage.wal import Wal
from raftkv.storage.wal_format import DIRECTORY
from raftkv.types import Configuration, Index, SnapshotMeta, WriteSequence

# Bytes of entries read at a time while they are applied.
APPLY_BYTES = 1 << 20
# Limit: unacknowledged bytes that an elected witness sends to a peer; its memory must stay small.
WITNESS_INFLIGHT_BYTES_MAX = 2 << 20
# Limit: entries that any other leader has sent to one peer without an acknowledgement.
INFLIGHT_BYTES_MAX = 8 << 20
# Limit: size of a witness's WAL segments, because recovery holds a whole one in memory. A larger
# write still gets a segment that it fits in.
WITNESS_SEGMENT_BYTES_MAX = 4 << 20


@dataclass(slots=True, kw_only=True)
class Recovered:
    """The state that a replica starts from; all of it is durable."""

    disk: Disk
    identity: Identity
    join_record: JoinRecord
    snapshots: SnapshotStore
    wal: Wal
    store: KvStore
    core: RaftCore
    snapshot_index: Index
    snapshot_revision: int
    # Bytes of the entries after the snapshot that recovery has already applied.
    applied_bytes: int
    # The time that this took.
    replay_ms: int


def engine_settings(config: Config) -> EngineSettings:
    """Return the settings that the engine needs."""
    least, most = config.timing.election_timeout_ms
    return EngineSettings(
        heartbeat_ms=config.timing.heartbeat_ms,
        election_timeout_min_ms=least,
        election_timeout_max_ms=most,
        append_bytes_max=config.limits.append_bytes_max,
        # On a slow link all of it waits in the peer queue, beside forwards and published messages.
        inflight_bytes_max=min(INFLIGHT_BYTES_MAX, config.limits.peer_queue_bytes_max // 8),
        log_memory_bytes_max=config.limits.log_memory_bytes_max,
    )


def recover(
    config: Config,
    disk: Disk,
    *,
    clock: Clock,
    observer: Observer,
    random: RandomSource,
    join_record: JoinRecord | None = None,
    core_class: type[RaftCore] = RaftCore,
) -> Recovered:
    """Load and verify a data directory's identity, snapshot and WAL, and rebuild the state.

    Args:
        config: Validated settings.
        disk: The data directory, locked by this process.
        clock: Provides the start time.
        observer: Receives log events about what was dropped or created.
        random: Used for new ids and by the engine.
        join_record: That of this node, if it has a place for one.
        core_class: Replacement engine, for tests that plant a bug.

    Raises:
        DamagedDataError: Durable data is damaged or missing.
        IdentityRefusedError: The directory belongs to another node, role or cluster.
        DiskFullError, DiskFailedError: The disk cannot be used.
        EntryFailedError: A committed entry cannot be applied.
    """
    check_finished(disk)
    check_not_diverged(disk)
    identity = _identity(config, disk, random, observer)
    pin = config.node.cluster_id
    join_record = join_record or JoinRecordFile(config.node.data_dir, None)
    may_found = not (pin or join_record.exists())
    snapshots = SnapshotStore(
        disk,
        chunk_bytes=config.limits.snapshot_chunk_bytes,
        keeps_reserve=config.limits.disk_reserve_bytes_max > 0,
    )
    newest = snapshots.newest()
    loaded, store = _take_shutdown_snapshot(disk, snapshots, identity, observer) or _load_newest(
        disk, snapshots
    )
    segment_bytes = config.limits.wal_segment_bytes
    if identity.witness:
        store = WitnessStore.of(store)
        segment_bytes = min(segment_bytes, WITNESS_SEGMENT_BYTES_MAX)
    wal, log = Wal.recover(
        disk,
        segment_bytes=segment_bytes,
        observer=observer,
        cluster_id=identity.cluster_id,
        disk_id=identity.wal_disk_id,
        must_exist=identity.wal_created,
        memory_bytes_max=config.limits.log_memory_bytes_max,
    )
    if not identity.wal_created:
        identity = replace(identity, wal_created=True)
        save_identity(disk, identity)
    log = _join(disk, wal, log, newest)
    if loaded is not None and loaded != newest:
        if log.term_at(loaded.index) == loaded.term:
            observer.event("shutdown_snapshot_loaded", index=loaded.index)
        else:
            observer.event("shutdown_snapshot_ignored", reason="the log lacks its last entry")
            store.retire()
            while store.free_slice():
                pass
            loaded, store = _load_newest(disk, snapshots)
    begun_ms = clock.now_ms()
    log, applied_bytes = _apply_evicted(disk, wal, log, store, identity)
    replay_ms = clock.now_ms() - begun_ms if loaded == newest else UNKNOWN_REPLAY_MS
    is_new = loaded is None and not _has_configuration(log)
    identity = belonging.with_token(disk, config, identity, is_new=is_new)
    settings = engine_settings(config)
    if identity.witness:
        inflight_bytes_max = min(settings.inflight_bytes_max, WITNESS_INFLIGHT_BYTES_MAX)
        settings = replace(settings, inflight_bytes_max=inflight_bytes_max)
    core = core_class(
        node_id=config.node.id,
        disk_id=identity.disk_id,
        configuration=Configuration(
            "", tuple(sorted(config.members, key=lambda member: member.id))
        ),
        recovered=log,
        snapshot=loaded,
        # A founding that was interrupted before the pin was set must not go on.
        admitted=identity.admitted and (may_found or not is_new),
        settings=settings,
        random=random,
        new_cluster_id=f"{random.getrandbits(128):032x}" if may_found else "",
        now_ms=clock.now_ms(),
        is_witness=identity.witness,
        readdressing=identity.readdressing,
    )
    belonging.check_directory(
        disk, pin, identity.cluster_id or core.configuration.cluster_id, store.revision
    )
    admission = Admission(disk, identity, wal, observer)
    if core.committed_configuration.cluster_id:
        admission.note_committed(core.committed_configuration)
    floors.check_voter_record(join_record.voters(), core, admission, random, observer)
    observer.event(
        "recovered",
        snapshot_index=newest.index if newest else 0,
        first_index=core.log.base_index + 1,
        last_index=core.log.last_index,
        term=core.term,
    )
    return Recovered(
        disk=disk,
        identity=admission.identity,
        join_record=join_record,
        snapshots=snapshots,
        wal=wal,
        store=store,
        core=core,
        snapshot_index=newest.index if newest else Index(0),
        snapshot_revision=newest.revision if newest else 0,
        applied_bytes=applied_bytes,
        replay_ms=replay_ms,
    )


def _load_newest(disk: Disk, snapshots: SnapshotStore) -> tuple[SnapshotMeta | None, KvStore]:
    newest = snapshots.newest()
    return newest, KvStore() if newest is None else load_store(disk, snapshots, newest)


def _take_shutdown_snapshot(
    disk: Disk, snapshots: SnapshotStore, identity: Identity, observer: Observer
) -> tuple[SnapshotMeta, KvStore] | None:
    """Load the shutdown snapshot if there is one that fits, and delete it in any case."""
    if not disk.exists(SHUTDOWN_NAME):
        return None
    newest = snapshots.newest()
    covered = newest.index if newest else 0
    try:
        meta = snapshots.meta(SHUTDOWN_NAME)
        # `recover`, `wal skip` or an older release may have used the directory since.
        if (
            meta.index > covered
            and meta.configuration.cluster_id == identity.cluster_id
            and not identity.witness
            and not any(covered < index <= meta.index for index, _ in identity.skipped)
        ):
            return meta, load_store(disk, snapshots, meta, SHUTDOWN_NAME)
        reason = "it is outdated"
    except ConfigError, DamagedDataError:
        reason = "it is incomplete or unreadable"
    finally:
        disk.remove(SHUTDOWN_NAME)
    observer.event("shutdown_snapshot_ignored", reason=reason)
    return None


def load_store(disk: Disk, snapshots: SnapshotStore, meta: SnapshotMeta, name: str = "") -> KvStore:
    """Load a snapshot, and check that its data matches its header.

    Raises:
        DamagedDataError: A checksum or the hash of the data does not match.
    """
    loader = SnapshotLoader()
    name = name or snapshot_name(meta)
    reader = snapshots.reader(name)
    try:
        for piece in reader:
            loader.feed(piece)
        store = loader.finish()
    except ProtocolError as error:
        raise damaged(disk, name, 0, f"invalid snapshot data: {error}") from None
    finally:
        reader.close()
    if loader.image_hash != meta.image_hash or store.applied_index != meta.index:
        raise damaged(disk, name, 0, "snapshot data does not match its header")
    return store


def _identity(config: Config, disk: Disk, random: RandomSource, observer: Observer) -> Identity:
    identity = load_identity(disk, node_id=config.node.id)
    witness = any(member.is_witness for member in config.members if member.id == config.node.id)
    if identity is not None:
        if identity.witness != witness:
            raise IdentityRefusedError(
                f"{disk.path('')} {'belongs' if identity.witness else 'does not belong'} to a "
                f"witness, but the config file {'makes' if witness else 'does not make'} "
                f"{config.node.id} one: correct the file, or to change the role, remove the member "
                "and add it again with an empty data directory"
            )
        return identity
    identity = Identity(
        cluster_id="",
        node_id=config.node.id,
        disk_id=f"{random.getrandbits(128):032x}",
        witness=witness,
    )
    save_identity(disk, identity)
    observer.event("directory_created", path=disk.path(""), disk_id=identity.disk_id)
    return identity


def _has_configuration(log: RecoveredLog) -> bool:
    return bool(log.configurations) or any(one[0][0] == KIND_CONFIGURATION for one in log.entries)


def _join(disk: Disk, wal: Wal, log: RecoveredLog, newest: SnapshotMeta | None) -> RecoveredLog:
    """Reconcile the log with the snapshot; if the log must restart, record that in the WAL."""
    snapshot_index = newest.index if newest else 0
    if log.base_index > snapshot_index:
        raise damaged(
            disk,
            "snapshots",
            0,
            f"the log starts after index {log.base_index}, and no snapshot covers it",
        )
    joined, restart = join_log(log, newest)
    if not restart or newest is None:
        return joined
    sequence = WriteSequence(log.sequence + 1)
    wal.append(sequence, [SnapshotRecord(newest.index, newest.term)], newest.index, reserve=True)
    job = wal.sync_job()
    if job is not None:
        job.run()
        wal.finished(job)
    return replace(joined, sequence=sequence)


def _apply_evicted(
    disk: Disk, wal: Wal, log: RecoveredLog, store: KvStore, identity: Identity
) -> tuple[RecoveredLog, int]:
    """Apply the committed entries that did not fit in memory, a few at a time.

    Returns:
        The log, with the configurations found among those entries, and the bytes applied.
    """
    evicted = log.evicted
    configurations = []
    size = 0
    while evicted is not None and store.applied_index < evicted.last_index:
        first = Index(store.applied_index + 1)
        entries = wal.read(first, Index(evicted.last_index), APPLY_BYTES)
        for command, index, term in entries:
            if index != store.applied_index + 1 or term != evicted.term_at(index):
                raise damaged(disk, DIRECTORY, 0, f"entry {index} differs from its first read")
            if command[0] not in KINDS:
                raise SafetyViolationError(f"entry {index} is of unknown kind {command[0]}")
            replay_entry(store, (index, term), command, identity.skipped)
            if command[0] == KIND_CONFIGURATION:
                configurations.append((command, index, term))
            size += len(command) - 1
        while store.free_slice():
            pass  # The replica's main loop, which normally does this, is not running yet.
        if not entries:
            raise damaged(disk, DIRECTORY, 0, f"entry {first} is not in the WAL")
    return replace(log, configurations=tuple(configurations)), size
