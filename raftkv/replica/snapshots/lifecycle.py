"""Wires together the components that take, confirm, send and receive snapshots.

A new snapshot is passed to the engine in a separate turn, as soon as the worker
reports it. The WAL is compacted, or the loaded store discarded, only after the engine's decision.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raftkv.config.limits import Limits
from raftkv.engine.ready import Inbound, SnapshotReceived, SnapshotTaken
from raftkv.kv.catalog import cluster_version
from raftkv.kv.store import KvStore
from raftkv.replica.context import ReplicaContext
from raftkv.replica.log.disk_reserve import store_bytes
from raftkv.replica.log.durable_log import DurableLog
from raftkv.replica.snapshots import shutdown, transfer
from raftkv.replica.snapshots.backups import Backups
from raftkv.replica.snapshots.checkpoints import Checkpoints
from raftkv.replica.snapshots.compactor import Compactor
from raftkv.replica.snapshots.corruption_check import CorruptionCheck
from raftkv.replica.snapshots.interval import shortens_restart
from raftkv.replica.snapshots.keyless import KeylessSnapshots
from raftkv.replica.snapshots.schedule import SnapshotSchedule
from raftkv.replica.snapshots.snapshotter import Snapshotter
from raftkv.replica.writes.witness_store import WitnessStore
from raftkv.seams import SHUTTING_DOWN, Completion
from raftkv.storage.snapshots import SnapshotStore
from raftkv.types import Index, NodeId, SnapshotMeta


class SnapshotLifecycle:
    """Coordinates snapshots, and holds a received one until the engine accepts or rejects it."""

    def __init__(
        self,
        context: ReplicaContext,
        *,
        files: SnapshotStore,
        schedule: SnapshotSchedule,
        log: DurableLog,
        corruption_check: CorruptionCheck,
        step_now: Callable[[Inbound], bool],
        discard: Callable[[KvStore], None],
        catch_up: Callable[[Completion], None],
    ) -> None:
        """Build the snapshot components.

        Args:
            context: The replica's shared state.
            files: The snapshots in the data directory.
            schedule: Says when the next snapshot is due.
            log: Reports a full disk, which makes a snapshot due.
            corruption_check: Confirms that a quorum has the same data as a new snapshot.
            step_now: Calls `Replica.turn` with this input first; returns False if it has stopped.
            discard: Frees a loaded store that the engine rejected.
            catch_up: Completes once this node has applied every acknowledged write.
        """
        config, clock, network = context.config, context.clock, context.network
        background, observer, fail = context.background, context.observer, context.fail
        self._context = context
        self._core = context.core
        self._files = files
        self._corruption_check = corruption_check
        self._step_now = step_now
        self._discard = discard
        self.backups = Backups(
            core=context.core,
            wal=context.wal,
            snapshots=files,
            background=background,
            observer=observer,
            reply_bytes_max=config.limits.output_buffer_bytes_max,
            store=lambda: context.store,
            identity=lambda: log.admission.identity,
            state_hash_at=corruption_check.state_hash_at,
            present_ms=context.time_keeper.present_ms,
            catch_up=catch_up,
            take_snapshot=self.take,
            check_files=self._check_files,
        )
        self._loaded: tuple[SnapshotMeta, KvStore] | None = None
        sender = partial(
            transfer.SnapshotSender,
            network=network,
            background=background,
            observer=observer,
            chunk_bytes=config.limits.snapshot_chunk_bytes,
            match_index=context.core.match_index,
            rounds=context.core.rounds,
            fail=context.repair_or_fail,
            refused=self._check_files,
        )
        self.sender = sender(snapshots=files)
        self._keyless = KeylessSnapshots(context.core)
        self._witness_sender = sender(snapshots=self._keyless)
        self.schedule = schedule
        self.compactor = Compactor(
            core=context.core,
            wal=context.wal,
            snapshots=files,
            background=background,
            schedule=self.schedule,
            space=log.space,
            pinned=self._pinned_index,
            wake=context.wake,
            fail=fail,
        )
        self.snapshotter = Snapshotter(
            core=context.core,
            clock=clock,
            snapshots=files,
            background=background,
            observer=observer,
            schedule=self.schedule,
            compactor=self.compactor,
            corruption_check=corruption_check,
            space=log.space,
            demand=context.demand,
            deliver=self._on_taken,
            synced_sequence=lambda: context.wal.synced_sequence,
            repair=context.repair_or_fail,
            wake=context.wake,
            fail=fail,
        )
        self.checkpoints = Checkpoints(
            corruption_check,
            self.snapshotter,
            demand=context.demand,
            wake=context.wake,
            interval_ms=config.timing.checkpoint_interval_ms,
            now_ms=clock.now_ms(),
        )
        self._was_sending = False
        self._inbox = transfer.SnapshotInbox(
            network=network,
            snapshots=files,
            background=background,
            observer=observer,
            ready=self._on_loaded,
            fail=context.repair_or_fail,
        )

    def take(self, completion: Completion) -> None:
        """Write a snapshot of this node's store; `completion` receives its log index."""
        if self._context.stopped is not None:
            completion.fail(SHUTTING_DOWN)
            return
        self.snapshotter.request(completion)
        self._context.wake()

    @property
    def limits(self) -> Limits:
        """The limits that decide when a snapshot is due; they may be replaced at any time."""
        return self.schedule.limits

    @limits.setter
    def limits(self, limits: Limits) -> None:
        self.schedule.limits = limits

    def send(self, peers: tuple[NodeId, ...], store: KvStore, now_ms: int) -> None:
        """Send snapshots to exactly these peers: the newest file, or to witnesses no keys."""
        if not peers and not self._was_sending:
            return
        self._was_sending = bool(peers)
        core = self._core
        witnesses = tuple(filter(core.is_witness_peer, peers))
        others = tuple(node for node in peers if node not in witnesses)
        self.sender.turn(() if self.schedule.is_lost else others, core.term, now_ms)
        self._witness_sender.turn(self._keyless.prepare(witnesses, store), core.term, now_ms)

    def at_shutdown(self) -> shutdown.Jobs | None:
        """Return the jobs that write a snapshot after the last turn; None if none is wanted."""
        if self._context.stopped is not None:
            return None
        store = self._context.store
        if store.cluster_version < cluster_version.OLDEST_SERVED:
            # The release that wrote this directory must still be able to read all of it.
            return None
        limits, replay_ms = self.schedule.limits, self.schedule.replay_ms
        if self._core.is_witness or not shortens_restart(limits, store_bytes(store), replay_ms):
            return None
        return shutdown.writing_jobs(self._core, store, self._files)

    def close(self) -> None:
        """End every request, transfer and backup."""
        self.snapshotter.close(SHUTTING_DOWN)
        self.sender.stop()
        self._witness_sender.stop()
        self.backups.close()

    def receive(
        self, node: NodeId, message: transfer.SnapshotChunk | transfer.SnapshotAnswer
    ) -> None:
        """Handle a transfer message, unless its term or this node's role does not match."""
        core = self._core
        if message.term != core.term:
            return
        if type(message) is transfer.SnapshotChunk:
            if core.leader_id == node and not core.is_leader:
                self._inbox.received(node, message)
        elif type(message) is transfer.SnapshotAnswer and core.is_leader:
            sender = self._witness_sender if core.is_witness_peer(node) else self.sender
            sender.answered(node, message, self._context.clock.now_ms())

    def take_loaded(self, meta: SnapshotMeta) -> KvStore:
        """Return the store loaded from the snapshot that the engine has accepted."""
        if self._loaded is None or self._loaded[0] != meta:
            raise AssertionError("the engine accepted a snapshot that was not loaded")
        store, self._loaded = self._loaded[1], None
        return store

    def note_installed(self, meta: SnapshotMeta) -> None:
        """Drop the hashes and counters that belonged to the replaced store."""
        self._corruption_check.forget()
        self.checkpoints.forget()
        self.schedule.note_installed(meta)
        self.compactor.note_installed()

    def _check_files(self) -> None:
        self._context.on_suspicion()

    def _pinned_index(self) -> Index | None:
        indexes = (self.sender.pinned_index(), self.backups.pinned_index())
        return min((index for index in indexes if index is not None), default=None)

    def _on_taken(self, taken: SnapshotTaken) -> None:
        if self._step_now(taken):
            self.compactor.cut_wal()

    def _on_loaded(self, node: NodeId, meta: SnapshotMeta, store: KvStore) -> None:
        """Offer a received snapshot, now durable and loaded, to the engine."""
        self._loaded = (meta, WitnessStore.of(store) if self._core.is_witness else store)
        self._step_now(SnapshotReceived(node, meta))
        self._forget_loaded()

    def _forget_loaded(self) -> None:
        if self._loaded is not None:
            self._discard(self._loaded[1])
            self._loaded = None
        self._inbox.forget_loaded()
