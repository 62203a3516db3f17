"""Applies committed entries to the store, in order, and hands their results to waiting clients.

After each entry it records the state hash for the corruption check, and acts on a checkpoint, a
new configuration or a new cluster version.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine.ready import KIND_COMMANDS, KIND_CONFIGURATION, CommittedEntry, Ready
from raftkv.errors import StorageError
from raftkv.kv.store import KvStore
from raftkv.replica.cluster.changes import ClusterChanges
from raftkv.replica.cluster.membership import PendingChange
from raftkv.replica.context import ReplicaContext
from raftkv.replica.log.admission import Admission
from raftkv.replica.ports import Collector, ReplicaListener, Stopwatches
from raftkv.replica.replay import EntryFailedError
from raftkv.replica.snapshots.lifecycle import SnapshotLifecycle
from raftkv.replica.writes.in_flight import Batch, InFlight
from raftkv.storage.apply_marker import APPLYING
from raftkv.types import Term

# The garbage collector is notified when a turn applies at least this many bytes.
BULK_BYTES_MIN: Final = 1 << 14


class Applier:
    """Applies newly committed log entries to the store.

    Attributes:
        applied_term: Term of the last entry applied since the node started.
    """

    def __init__(
        self,
        context: ReplicaContext,
        *,
        in_flight: InFlight,
        snapshots: SnapshotLifecycle,
        cluster: ClusterChanges,
        admission: Admission,
        collector: Collector | None,
        stopwatches: Stopwatches,
    ) -> None:
        self._core = context.core
        self._clock = context.clock
        self._observer = context.observer
        self._time_keeper = context.time_keeper
        self._stalls = context.stalls
        self._waited_ms = 0
        self._in_flight = in_flight
        self._snapshot_schedule = snapshots.schedule
        self._checkpoints = snapshots.checkpoints
        self._cluster = cluster
        self._admission = admission
        self.collector = collector
        self._stopwatches = stopwatches
        self.applied_term = Term(0)

    def apply(self, ready: Ready, store: KvStore, listener: ReplicaListener | None) -> None:
        """Apply `ready.committed`, and record the commit and apply latencies.

        Raises:
            EntryFailedError: An entry failed in a way that the store cannot undo.
        """
        commit, apply = self._stopwatches.commit, self._stopwatches.apply
        size = 0
        for entry in ready.committed:
            size += len(entry.payload)
            if commit is not None and type(entry.token) is Batch:
                commit.end(entry.token.begun_s, 1)
        begun_s = 0.0 if apply is None else apply.begin()
        collector = self.collector
        if collector is None or size < BULK_BYTES_MIN:
            self._apply(ready, store, listener)
        else:
            collector.before_bulk()
            self._apply(ready, store, listener)
            collector.after_bulk()
        if apply is not None:
            apply.end(begun_s, 1)

    def _apply(self, ready: Ready, store: KvStore, listener: ReplicaListener | None) -> None:
        corruption_check = self._cluster.corruption_check
        stamped, version, skipped = 0, store.cluster_version, self._admission.identity.skipped
        begun_ms = self._clock.now_ms()
        for entry in ready.committed:
            self._snapshot_schedule.note_applied(len(entry.payload))
            if entry.kind != KIND_COMMANDS:
                self._apply_raft_entry(entry, store)
            elif skipped and (entry.index, entry.term) in skipped:
                store.skip(entry.index)
                self._observer.event("entry_skipped", log_index=entry.index)
            else:
                stamped = entry.index
                self._apply_commands(entry, store, listener)
            if store.cluster_version != version:
                version = store.cluster_version
                self._cluster.version_upgrade.raised(version, entry.index)
            self.applied_term = entry.term
            corruption_check.note_applied(entry.index, store.state_hash)
            if store.status.at_checkpoint:
                # A snapshot that starts here covers the time so far.
                now_ms = self._clock.now_ms()
                self._snapshot_schedule.note_apply_time(now_ms - begun_ms)
                begun_ms = now_ms
                self._reach_checkpoint(entry, store)
        now_ms = self._clock.now_ms()
        if now_ms != begun_ms:
            self._snapshot_schedule.note_apply_time(now_ms - begun_ms)
        self._core.pace_applying(slowly=store.status.is_expiring)
        if stamped:
            self._note_time(stamped, store.log_time_ms, now_ms)
        while self._in_flight.errors:
            self._observer.event("answer_failed", detail=self._in_flight.errors.pop(0))

    def _note_time(self, index: int, stamp_ms: int, now_ms: int) -> None:
        waited_ms = self._stalls.waited_ms
        if waited_ms == self._waited_ms:
            self._time_keeper.note(index, stamp_ms, now_ms)
        else:
            self._waited_ms = waited_ms
            self._time_keeper.note_delayed(self._core.log.last_index, stamp_ms, now_ms)

    def _apply_commands(
        self, entry: CommittedEntry, store: KvStore, listener: ReplicaListener | None
    ) -> None:
        batch, marker = entry.token, APPLYING.entry
        marker[1], marker[0] = entry.term, entry.index
        try:
            # A token means that this node proposed the entry, so it need not be decoded.
            commands = batch.commands if type(batch) is Batch else None
            results = store.apply(entry.index, entry.payload, commands)
        except Exception as error:
            raise EntryFailedError((entry.index, entry.term), error) from error
        marker[0] = 0
        is_awaited = False
        if type(batch) is Batch:
            is_awaited = not batch.answered
            self._in_flight.resolve(batch, results)
            if batch.messages and listener is not None:
                listener.publish(batch.messages)
        elif self._in_flight.undecided:
            self._in_flight.note_applied(entry.index, entry.term, results)
        if not is_awaited and store.forward_markers and listener is not None:
            listener.on_forwards_applied(store.forward_markers, results)

    def _apply_raft_entry(self, entry: CommittedEntry, store: KvStore) -> None:
        """Apply a configuration or a no-op."""
        store.skip(entry.index)
        if entry.kind == KIND_CONFIGURATION:
            self._cluster.note_committed(self._core.committed_configuration)
        if type(entry.token) is PendingChange:
            entry.token.resolve()

    def _reach_checkpoint(self, entry: CommittedEntry, store: KvStore) -> None:
        try:
            self._checkpoints.reached(store, self._clock.now_ms(), self._core.commit_index)
        except StorageError:
            raise
        except Exception as error:
            raise EntryFailedError((entry.index, entry.term), error) from error
