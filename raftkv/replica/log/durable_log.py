"""Writes each Raft step's records to the WAL, and releases waiting messages after the sync."""

from __future__ import annotations

from raftkv.engine.ready import EntriesRead, Ready, Synced
from raftkv.errors import StorageError
from raftkv.replica.context import GuardedWorker, ReplicaContext
from raftkv.replica.log.admission import Admission
from raftkv.replica.log.disk_space import DiskSpaceGuard
from raftkv.replica.log.durability import Durability
from raftkv.replica.log.inbox import Inbox
from raftkv.replica.log.outbox import Outbox
from raftkv.replica.log.reader import LogReader
from raftkv.replica.log.tail import LogTail, log_tail
from raftkv.replica.tracing import Tracer
from raftkv.seams import Worker
from raftkv.storage.identity import Identity
from raftkv.types import WriteSequence


class DurableLog:
    """The log on disk, and the queues between it and the engine."""

    def __init__(
        self, context: ReplicaContext, identity: Identity, syncer: Worker, inbox_bytes_max: int
    ) -> None:
        core, wal, clock, fail = context.core, context.wal, context.clock, context.fail
        settings, background = context.config.durability, context.background
        self._context = context
        self._core = core
        self.inbox = Inbox(inbox_bytes_max)
        self.outbox = Outbox(context.network, core.log.synced, context.time_keeper.present_ms)
        self.durability = Durability(
            settings=settings,
            core=core,
            wal=wal,
            syncer=GuardedWorker(syncer, fail),
            clock=clock,
            report=self._report_synced,
            fail=fail,
        )
        self.space = DiskSpaceGuard(
            wal=wal,
            background=background,
            observer=context.observer,
            clock=clock,
            fail=fail,
            keeps_margin=core.is_witness,
        )
        self.reader = LogReader(
            disk=context.disk,
            wal=wal,
            background=background,
            deliver=self._entries_read,
            fail=context.repair_or_fail,
        )
        self.tracer = Tracer(core, waits_for_syncs=settings.sync == "always")
        self.admission = Admission(
            context.disk, identity, wal, context.observer, is_provisional=core.is_unnamed
        )

    def persist(self, ready: Ready) -> None:
        """Write the records of a step, and any change of this node's admission."""
        if ready.admission_changed:
            self.admission.note_admission(
                self._core.admitted,
                self._core.committed_configuration.member(self._core.node_id),
                ready.sequence,
            )
        if ready.records:
            self.durability.append(ready, reserve=self.space.full)
        if self.admission.admitted_with is not None:
            self.admission.note_durable(self.outbox.synced)

    def _report_synced(self, sequence: WriteSequence) -> None:
        """Send the messages that waited for this WAL write to be synced, and notify the engine."""
        if self._context.stopped is not None:
            return
        try:
            # Save the admission before any vote that waited for this write is sent.
            self.admission.note_durable(sequence)
        except StorageError as error:
            self._context.fail(error)
            return
        if self.tracer.followed:
            self.tracer.synced(sequence)
        self.outbox.release(sequence)
        self.inbox.items.append(Synced(sequence, self.durability.awaited_ms))
        self._context.network.flush()
        # Otherwise the engine can learn of it in the next turn: the waiting messages are sent.
        if self._core.sync_may_commit():
            self._context.wake()

    def _entries_read(self, read: EntriesRead) -> None:
        self.inbox.add(read)
        self._context.wake()

    def evict(self) -> None:
        """Drop the applied and durable entries from memory; the WAL still has them."""
        self._core.log.evict(self._context.store.applied_index, 0)

    def tail(self, count_max: int) -> LogTail:
        """Return the newest entries of this node's log, without their contents."""
        return log_tail(self._core.log, count_max)
