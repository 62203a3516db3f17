"""The replica's main loop: each iteration (a "turn") runs one Raft step and performs its I/O.

`Replica` owns one node's term, log, commit index and store, through `RaftCore` and `KvStore`. It is
a plain synchronous class used by one thread; the asyncio event loop and the simulator call the same
methods. The input from all clients and peers shares one step, and so one log batch, one WAL write,
one fsync and one message per peer.

Order of effects: persist, send the messages that may be sent, apply committed entries, reply, sync.
A slow disk moves the sync to a worker, which reports to `_report_synced`. A follower syncs before
it applies. No message is sent before the state that it depends on is durable; see
`replica.log.outbox`.

A failed write or fsync, damaged data, a broken invariant or any unexpected error, in a turn or in a
worker's callback, stops the node immediately. It sends no further message or reply, and retries
nothing.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from traceback import clear_frames

from raftkv.cluster_ids import is_cluster_id
from raftkv.config.schema import Config
from raftkv.engine import messages
from raftkv.engine.core import ContradictionError, RaftCore
from raftkv.engine.ready import (
    DiskSpace,
    EntriesRead,
    Inbound,
    PeerDown,
    PeerHello,
    PeerMessage,
    PeerSending,
    PeerUp,
    Proposal,
    Ready,
    Synced,
)
from raftkv.errors import DamagedDataError, IdentityRefusedError, ProtocolError, StorageError
from raftkv.kv.catalog import cluster_version
from raftkv.kv.store import KvStore
from raftkv.replica.applier import Applier
from raftkv.replica.clock.batch_clock import BatchClock
from raftkv.replica.clock.time_keeper import TimeKeeper
from raftkv.replica.cluster import belonging
from raftkv.replica.cluster.address_check import AddressCheck
from raftkv.replica.cluster.admission import Admission
from raftkv.replica.cluster.catch_up import CatchUp
from raftkv.replica.cluster.leader_transfer import LeaderTransfer
from raftkv.replica.cluster.membership import Membership, PendingChange
from raftkv.replica.cluster.version_upgrade import VersionUpgrade
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.replica.log.disk_space import DiskSpaceGuard, needed_bytes
from raftkv.replica.log.durability import Durability
from raftkv.replica.log.group_commit import BARRIER_RETURN_MS, GROUP_COMMIT_CLIENTS_MIN, GroupCommit
from raftkv.replica.log.inbox import INBOX_BYTES_MAX, Inbox
from raftkv.replica.log.outbox import Outbox
from raftkv.replica.log.reader import LogReader
from raftkv.replica.ports import (
    Collector,
    RandomSource,
    ReplicaListener,
    Stopped,
    Stopwatches,
    stopped_by,
)
from raftkv.replica.proposer import Proposer
from raftkv.replica.read_levels import ReadLevels
from raftkv.replica.read_turns import ReadTurns
from raftkv.replica.reads.follower_reads import FollowerReads
from raftkv.replica.reads.linearizable import Reads
from raftkv.replica.recovery import Recovered
from raftkv.replica.runtime.guarded_worker import GuardedWorker
from raftkv.replica.runtime.slow_links import SlowLinks
from raftkv.replica.runtime.stalls import Stalls, decode_busy
from raftkv.replica.snapshot_manager import SnapshotManager
from raftkv.replica.snapshots import transfer
from raftkv.replica.snapshots.backups import Backups
from raftkv.replica.snapshots.corruption_check import CorruptionCheck
from raftkv.replica.tracing import Tracer
from raftkv.replica.writes.apply import EntryFailedError, report_failed_entry
from raftkv.replica.writes.history_compaction import HistoryCompaction
from raftkv.replica.writes.maxmemory import MaxmemoryProposal
from raftkv.replica.writes.proposals import Batch, Batches
from raftkv.replica.writes.script_barrier import ScriptBarrier
from raftkv.replica.writes.settings import BaselineProposal, SettingsProposal
from raftkv.seams import (
    DISCARDED,
    NOT_LEADER,
    PEER_BUSY,
    PEER_RAFT,
    PEER_SNAPSHOT,
    PEER_STATE,
    SHUTTING_DOWN,
    Clock,
    Failure,
    Network,
    Observer,
    Worker,
)
from raftkv.storage.damage import contradiction_advice
from raftkv.storage.identity import Identity
from raftkv.storage.wal_format import DIRECTORY as WAL_DIRECTORY
from raftkv.transport.handshake import RefusalReason
from raftkv.types import (
    Configuration,
    Index,
    NodeId,
    SnapshotMeta,
    WriteSequence,
)

# Interval between checks for infrequent periodic work. Heartbeats wake the replica often enough.
UPKEEP_INTERVAL_MS = 20
# A stall is long if it exceeds the shortest election timeout divided by this. Timers tolerate
# shorter ones.
_LONG_STALL_DIVISOR = 3
# Reasons for which a proposal definitely failed because another node is now the leader.
_LEADER_CHANGED = (NOT_LEADER.reason, DISCARDED.reason)


class Replica(ReadLevels):
    """One node's Raft state and store. Network, threads and clock are passed in."""

    def __init__(
        self,
        *,
        config: Config,
        recovered: Recovered,
        clock: Clock,
        network: Network,
        syncer: Worker,
        background: Worker,
        observer: Observer,
        random: RandomSource,
        wake: Callable[[], None],
        on_stop: Callable[[Stopped], None],
        on_configuration: Callable[[Configuration], None],
        group_commit_clients_min: int = GROUP_COMMIT_CLIENTS_MIN,
        inbox_bytes_max: int = INBOX_BYTES_MAX,
        collector: Collector | None = None,
        newest_cluster_version: int = cluster_version.NEWEST,
        stopwatches: Stopwatches | None = None,
    ) -> None:
        """Build the replica's parts from the recovered state.

        Args:
            config: Validated settings of this node.
            recovered: Core, store, WAL and snapshots from the data directory.
            clock: This node's clock.
            network: Links to the other members.
            syncer: Runs fsync jobs, one at a time.
            background: Runs all other blocking jobs, one at a time.
            observer: Receives log events.
            random: Source of batch seeds; the engine has its own reference to it.
            wake: Schedules a call to `turn`.
            on_stop: Called once if this replica stops itself.
            on_configuration: Called with the nodes to keep links with, whenever they change.
            group_commit_clients_min: Number of clients in flight from which group commit delays new
                requests.
            inbox_bytes_max: Bytes of peer messages per iteration, not counting the last message.
            collector: Notified before and after large batches are applied.
            newest_cluster_version: Newest cluster version that this node claims to support.
            stopwatches: Receive latency measurements.
        """
        syncer = GuardedWorker(syncer, self.fail)
        background = GuardedWorker(background, self.fail)
        stopwatches = stopwatches or Stopwatches()
        self._config = config
        self._clock = clock
        self._network = network
        self._observer = observer
        self._wake = wake
        self._on_stop = on_stop
        self._on_configuration = on_configuration
        self._collector = collector
        self._core: RaftCore = recovered.core
        self._disk = recovered.disk
        self._wal = recovered.wal
        self.store: KvStore = recovered.store
        self._upkeep_ms = 0
        self._was_accepting = True
        self._is_freeing = False
        self._draining = False
        self.stopped: Stopped | None = None
        self.listener: ReplicaListener | None = None
        self._init_log(syncer, background, inbox_bytes_max)
        self._init_cluster(recovered.identity, newest_cluster_version)
        self._init_time(background)
        self._init_reads(group_commit_clients_min, stopwatches)
        self._init_snapshots(recovered, background)
        self._init_writes(random, group_commit_clients_min, stopwatches)

    def _init_log(self, syncer: Worker, background: Worker, inbox_bytes_max: int) -> None:
        core, wal, clock, fail = self._core, self._wal, self._clock, self.fail
        settings = self._config.durability
        self._inbox = Inbox(inbox_bytes_max)
        self._outbox = Outbox(self._network, core.log.synced)
        self._durability = Durability(
            settings=settings,
            core=core,
            wal=wal,
            syncer=syncer,
            clock=clock,
            report=self._report_synced,
            fail=fail,
        )
        self._space = DiskSpaceGuard(
            wal=wal,
            background=background,
            observer=self._observer,
            clock=clock,
            fail=fail,
            keeps_margin=core.is_witness,
        )
        self._reader = LogReader(
            disk=self._disk, wal=wal, background=background, deliver=self._entries_read, fail=fail
        )
        self._tracer = Tracer(core, waits_for_syncs=settings.sync == "always")

    def _init_cluster(self, identity: Identity, newest_cluster_version: int) -> None:
        config, core, observer = self._config, self._core, self._observer
        self._admission = Admission(self._disk, identity, self._wal, observer)
        self._leader_transfer = LeaderTransfer(core, config.timing.request_timeout_ms)
        self._catch_up = CatchUp(core, config.timing.heartbeat_ms)
        self._membership = Membership(core, observer, config.timing.request_timeout_ms)
        own = next((member for member in config.members if member.id == config.node.id), None)
        self._address_check = AddressCheck(own, observer)
        self._address_check.compare(core.committed_configuration)
        # No peer is linked yet, and every hello will carry the result.
        self._address_check.take_unannounced()
        self._version_upgrade = VersionUpgrade(
            config.node.id, observer, newest_cluster_version, config.limits, core.log.last_index
        )
        self._corruption_check = CorruptionCheck(
            node_id=config.node.id,
            disk=self._disk,
            network=self._network,
            observer=observer,
            now_ms=self._clock.now_ms(),
        )

    def _init_time(self, background: Worker) -> None:
        core, clock, timing = self._core, self._clock, self._config.timing
        self._batch_clock = BatchClock(clock, core)
        self._time_keeper = TimeKeeper(
            disk=self._disk,
            background=background,
            clock=clock,
            observer=self._observer,
            store=self.store,
            fail=self.fail,
        )
        self._time_keeper.note_old(core.log.last_index)
        self.store.measure_idle_times_with(self._time_keeper.present_ms)
        self._election_ms = timing.election_timeout_ms[0]
        self._long_stall_ms = self._election_ms // _LONG_STALL_DIVISOR
        self._slow_links = SlowLinks(core, self._network, timing)
        self.stalls = Stalls(
            core, clock, self._network, self._observer, self._election_ms, timing.command_timeout_ms
        )

    def _init_reads(self, group_commit_clients_min: int, stopwatches: Stopwatches) -> None:
        timeout_ms = self._config.timing.request_timeout_ms
        self._reads = Reads(timeout_ms, stopwatches.read)
        self._read_group_commit = GroupCommit(group_commit_clients_min)
        self._follower_reads = FollowerReads(timeout_ms)
        self._incremental = IncrementalWork()
        self._read_turns = ReadTurns(self._incremental, self._wake)

    def _init_snapshots(self, recovered: Recovered, background: Worker) -> None:
        self.backups = Backups(
            core=self._core,
            wal=self._wal,
            snapshots=recovered.snapshots,
            background=background,
            observer=self._observer,
            reply_bytes_max=self._config.limits.output_buffer_bytes_max,
            store=lambda: self.store,
            identity=lambda: self._admission.identity,
            state_hash_at=self._corruption_check.state_hash_at,
            present_ms=self._time_keeper.present_ms,
            catch_up=lambda completion: self.take_token(completion, ask=True),
            take_snapshot=self.take_snapshot,
        )
        self._snapshots = SnapshotManager(
            config=self._config,
            recovered=recovered,
            clock=self._clock,
            network=self._network,
            background=background,
            observer=self._observer,
            corruption_check=self._corruption_check,
            space=self._space,
            step_now=self._step_now,
            discard=self._incremental.retire,
            backups_pinned=self.backups.pinned_index,
            wake=self._wake,
            fail=self.fail,
        )

    def _init_writes(
        self, random: RandomSource, group_commit_clients_min: int, stopwatches: Stopwatches
    ) -> None:
        config, core, limits = self._config, self._core, self._config.limits
        self._batches = Batches(
            limits,
            config.timing.request_timeout_ms,
            stopwatches.write,
            make_number=lambda: random.getrandbits(63),
            wake=self._wake,
        )
        self._batch_group_commit = GroupCommit(group_commit_clients_min)
        self._scripts = ScriptBarrier(config, core, self._batches, self._clock, random)
        self._scripts.serve(self.store)
        self._leader_proposals = (
            self._snapshots.checkpoints,
            self._version_upgrade,
            HistoryCompaction(limits),
            MaxmemoryProposal(limits.maxmemory),
            SettingsProposal(config.notifications.keyspace_events),
            BaselineProposal(config),
        )
        self._proposer = Proposer(
            core=core,
            batches=self._batches,
            batch_clock=self._batch_clock,
            group_commit=self._batch_group_commit,
            scripts=self._scripts,
            version_upgrade=self._version_upgrade,
            random=random,
        )
        self._applier = Applier(
            core=core,
            clock=self._clock,
            observer=self._observer,
            batches=self._batches,
            snapshots=self._snapshots,
            corruption_check=self._corruption_check,
            admission=self._admission,
            address_check=self._address_check,
            version_upgrade=self._version_upgrade,
            time_keeper=self._time_keeper,
            collector=self._collector,
            stopwatches=stopwatches,
        )

    # --------------------------------------------------------- input from peers

    def peer_up(self, node: NodeId, hello: PeerHello) -> None:
        """Called when a link to a member is established."""
        if hello.skipped and hello.skipped != self._admission.identity.skipped:
            self._adopt_skipped(node, hello)
        self._membership.linked(node)
        self._version_upgrade.linked(node, hello)
        self._time_keeper.note_old(hello.last_index)
        self._address_check.linked(node, hello)
        self._corruption_check.report_soon()
        self._inbox.add(PeerUp(node, hello))
        self._wake()

    def _adopt_skipped(self, node: NodeId, hello: PeerHello) -> None:
        """Adopt a peer's list of skipped log entries.

        The handshake lets the lists differ only on a new node.
        """
        if self._admission.identity.skipped or not self._core.hello().founding:
            # Since that handshake, another link has delivered entries or a skip list.
            self.fail(IdentityRefusedError(f"{node}: {RefusalReason.OTHER_SKIPS.text}"))
            return
        try:
            self._admission.adopt_skipped(hello.skipped)
        except StorageError as error:
            self.fail(error)
            return
        for other in self._version_upgrade.linked_nodes:
            self._network.drop(other, "this node has adopted the entries that its cluster skips")

    def peer_down(self, node: NodeId) -> None:
        """Called when a link to a member is lost."""
        self._outbox.forget(node)
        self._version_upgrade.lost(node)
        self._address_check.lost(node)
        self._inbox.add(PeerDown(node))
        self._wake()

    def peer_refused(self, node: NodeId, reason: RefusalReason) -> None:
        """Called when an authenticated node refuses to link with this one."""
        error = self._membership.refused(node, reason)
        if error is not None:
            self.fail(error)

    def peer_claims(self, node: NodeId, cluster_id: str) -> None:
        """Called when an authenticated node counts this one as a member of `cluster_id`."""
        if (
            cluster_id != self.configuration.cluster_id
            and (self._core.admitted or self._core.hello().founding)
            and is_cluster_id(cluster_id)
            and belonging.yields_to(node, self._config, self.configuration, self.store.revision)
        ):
            self.fail(belonging.save_claim(self._disk, self.cluster_id, cluster_id))

    def receiving(self, node: NodeId) -> None:
        """Called while a long frame, or many short ones, arrive from a member."""
        if self.stopped is None and self._slow_links.receiving(node, self._clock.now_ms()):
            self._inbox.add(PeerSending(node))
            self._wake()

    def receive(self, node: NodeId, kind: int, body: bytes) -> None:
        """Handle one frame from a member.

        Raises:
            ProtocolError: The frame is invalid; the link should be closed.
        """
        if kind == PEER_RAFT:
            self._inbox.add(PeerMessage(node, body))
            if node in self._slow_links.waits:
                del self._slow_links.waits[node]
            # Nothing waits for the last follower's reply, so it need not wake the replica. The next
            # heartbeat will do that soon.
            core = self._core
            if not (core.is_leader and messages.is_reply(body)) or core.expects_replies():
                self._wake()
        elif kind == PEER_BUSY:
            busy = decode_busy(node, body)
            self.stalls.note_peer(busy)
            self._slow_links.note_peer(busy)
            self._inbox.add(busy)
            self._wake()
        elif kind == PEER_SNAPSHOT:
            message = transfer.decode(body)
            if self.stopped is None:
                self._snapshots.receive(node, message)
        elif kind == PEER_STATE:
            report = self._corruption_check.received(node, body)
            if not report.is_answer:
                indexes = report.commit_index, report.applied_index
                self._inbox.add(self._catch_up.reported(node, *indexes, self._clock.now_ms()))
            self._upkeep_ms = 0
            self._wake()
        else:
            raise ProtocolError(f"frame of unknown kind {kind}")

    # -------------------------------------------------------------------- turn

    def awaits_more(self) -> bool:
        """Whether to delay `turn` by one pass of the event loop, to collect more requests.

        The delay is always short, and never applies while input from a member is waiting.
        """
        writes, reads = self._batch_group_commit, self._read_group_commit
        if self._inbox.items or not (writes.return_until_ms or reads.return_until_ms):
            return False
        now_ms = self._clock.now_ms()
        return writes.grows(now_ms, len(self._batches.queued)) or reads.grows(
            now_ms, len(self._reads.new)
        )

    def turn(self) -> None:
        """Run one Raft step and perform its I/O. Must not be called from a completion callback."""
        if self.stopped is not None:
            return
        try:
            self._turn()
        except Exception as error:
            # The engine assumes that all effects of a step happen, so an interrupted iteration must
            # stop the node, whatever the cause.
            self.fail(error)

    def _turn(self) -> None:
        # Most stages are idle in most turns. Each is guarded by the queue or state that holds its
        # work, so there is no flag that a producer of work could forget to set. A turn that only
        # exchanges messages and writes the log has no news for the store or the listener.
        core, stalls, tracer, batches = self._core, self.stalls, self._tracer, self._batches
        # The proposer may fail these requests.
        has_news = bool(batches.chunked or (batches.queued and not core.is_leader))
        ready, now_ms = self._step()
        if ready.records or ready.admission_changed or self._admission.admitted_with is not None:
            self._persist(ready)
        if tracer.followed:
            tracer.stepped(ready)
        if ready.messages:
            self._outbox.post(ready.messages)
        # Flush now, so that the peers work while this node applies and replies.
        self._network.flush()
        if not core.is_leader:
            # A follower syncs first: the leader waits for this sync, and no client here waits for
            # the results.
            self._durability.start_sync()
            if self.stopped is not None:
                return
        has_news |= self._note_changes(ready)
        if ready.committed:
            has_news = True
            stalls.is_applying = True
            self._applier.apply(ready, self.store, self.listener)
            if tracer.followed:
                tracer.applied(ready)
            stalls.is_applying = False
        has_news |= self._answer(ready, now_ms)
        has_news |= self._housekeeping(ready, now_ms)
        if has_news or self._is_freeing:
            self._tidy_store()
        self._network.flush()
        self._notify_listener(ready, has_news=has_news)
        if stalls.current is not None:
            self._spare_collector()
        # A leader syncs last. Its replies and messages are already sent, so it can afford to block
        # on a fast sync.
        self._durability.start_sync()
        if self.stopped is not None:
            return
        if core.has_backlog() or self._incremental.pending:
            self._wake()
        if ready.is_removed and (retirement := self._membership.retirement()):
            self._observer.event("removed", reason=retirement.reason)
            self._on_stop(retirement)

    def _spare_collector(self) -> None:
        """Prevent a pass over all that a long command allocated: it could not be interrupted."""
        if self._collector is not None and self.stalls.length_ms > self._long_stall_ms:
            self._collector.after_bulk()

    @property
    def busy_ms(self) -> int:
        """Total time that this node or its leader has spent executing long commands."""
        return self.stalls.waited_ms

    def _end_stall(self) -> int:
        """End the period in which a long command blocked this node, and return its length.

        A long stall extends deadlines and leases.
        """
        stalled_ms = self.stalls.take_ms()
        if stalled_ms > self._election_ms:
            self._batch_clock.pause_leases(stalled_ms - self._election_ms, self.store)
            for waiting in (self._batches, self._reads, self._follower_reads, self._membership):
                waiting.postpone(stalled_ms)
        return stalled_ms

    def _step(self) -> tuple[Ready, int]:
        """Pass all pending input to the Raft engine; return its output and the time of the step."""
        core, stalls, batches, reads = self._core, self.stalls, self._batches, self._reads
        stalled_ms = self._end_stall() if stalls.current is not None or stalls.covered_ms else 0
        now_ms = self._clock.now_ms()
        proposals: Sequence[Proposal] = ()
        if core.is_leader or batches.queued or batches.chunked:
            proposals = self._proposer.take(now_ms, self.store)
            if stalls.current is not None:
                # A dry run may have lasted for seconds.
                stalled_ms += self._end_stall()
                now_ms = self._clock.now_ms()
            if self._tracer.followed:
                self._tracer.batched(proposals)
        inbox = self._inbox.take()
        if self._inbox.items:
            self._wake()
        if self._space.check(needed_bytes(inbox, proposals)):
            inbox.insert(0, DiskSpace(self._space.full, self._space.has_margin))
        has_reads = self._takes_reads(now_ms, proposals) if reads.new else False
        ready = core.step(
            now_ms,
            inbox,
            proposals,
            changes=self._membership.take(now_ms) if self._membership.new else (),
            reads=has_reads,
            asks=self._follower_reads.active and self._follower_reads.has_new,
            wall_ms=self._clock.wall_ms(),
            log_time_ms=self._time_keeper.log_time_ms(now_ms),
            stalled_ms=stalled_ms if stalled_ms > self._long_stall_ms else 0,
        )
        if has_reads and ready.read_ticket:
            if self._tracer.followed:
                self._tracer.asked(reads.new, ready.read_ticket)
            self._read_group_commit.begin(now_ms, len(reads.new))
            reads.begin(ready.read_ticket, now_ms)
        return ready, now_ms

    def _takes_reads(self, now_ms: int, proposals: Sequence[Proposal]) -> bool:
        """Whether to start confirming the newly arrived reads in this Raft step.

        This is always worthwhile if there are proposals, because the reads then share their
        messages.
        """
        in_flight = bool(self._reads.unconfirmed)
        waits = self._read_group_commit.keeps_waiting(now_ms, in_flight=in_flight)
        return bool(proposals) or not waits

    def _end_group_commit(self, now_ms: int) -> None:
        """Wake the replica for requests that group commit delayed, once their wait has ended."""
        batches, reads = self._batches, self._reads
        if batches.needs_dry_run and self._scripts.may_run(self.store):
            # Clients that just got a reply often send again at once; let them join the batch.
            self._batch_group_commit.expect_return(now_ms, BARRIER_RETURN_MS)
            self._wake()
        if (
            self._batch_group_commit.ends(now_ms, in_flight=bool(batches.pending))
            and batches.has_new
        ):
            self._wake()
        if self._read_group_commit.ends(now_ms, in_flight=bool(reads.unconfirmed)) and reads.new:
            self._wake()

    # ----------------------------------------------------------------- effects

    def _persist(self, ready: Ready) -> None:
        if ready.admission_changed:
            self._admission.note_admission(
                self._core.admitted,
                self._core.committed_configuration.member(self.node_id),
                ready.sequence,
            )
        if ready.records:
            self._durability.append(ready, reserve=self._space.full)
        if self._admission.admitted_with is not None:
            self._admission.note_durable(self._outbox.synced)

    def _report_synced(self, sequence: WriteSequence) -> None:
        """Send the messages that waited for this WAL write to be synced, and notify the engine."""
        if self.stopped is not None:
            return
        try:
            # Save the admission before any vote that waited for this write is sent.
            self._admission.note_durable(sequence)
        except StorageError as error:
            self.fail(error)
            return
        if self._tracer.followed:
            self._tracer.synced(sequence)
        self._outbox.release(sequence)
        self._inbox.add(Synced(sequence))
        self._network.flush()
        # Otherwise the engine can learn of it in the next iteration: the waiting messages are sent.
        if self._core.sync_may_commit():
            self._wake()

    def _note_changes(self, ready: Ready) -> bool:
        """Act on the rare results of a step; return whether clients may notice any."""
        if ready.contacts is not None:
            self._on_configuration(Configuration(self.cluster_id, ready.contacts))
        for node, reason in ready.violators:
            self._observer.event("peer_protocol_error", peer=node, reason=reason)
        for node, acknowledged, last_index in ready.regressions:
            self._observer.event(
                "peer_log_regressed", peer=node, acknowledged=acknowledged, last_index=last_index
            )
        if ready.leader_changed:
            self._slow_links.leader_changed()
            self._last_leader = self._core.serving_leader_id or self._last_leader
            self._observer.event(
                "leader_changed",
                role=str(self._core.role),
                term=self._core.term,
                leader=self._core.leader_id or "",
                silent_ms=self._core.leader_silent_ms,
            )
        if ready.install is not None:
            self._install(ready.install)
        return ready.leader_changed or ready.configuration is not None or ready.install is not None

    def _install(self, meta: SnapshotMeta) -> None:
        """Replace the store with the one loaded from this snapshot."""
        store = self._snapshots.take_loaded(meta)
        if store.cluster_version != self.store.cluster_version:
            self._version_upgrade.raised(store.cluster_version, meta.index)
        self._incremental.retire(self.store)
        store.inherit_counts(self.store.counts)
        store.event_queue = self.store.event_queue
        self.store = store
        store.await_keys(self._awaited)
        store.measure_idle_times_with(self._time_keeper.present_ms)
        self._scripts.serve(store)
        self._snapshots.note_installed(meta)
        self._admission.note_committed(meta.configuration)
        self._address_check.compare(meta.configuration)
        self._observer.event("snapshot_installed", index=meta.index, keys=meta.keys)

    def _answer(self, ready: Ready, now_ms: int) -> bool:
        """Serve, fail and time out waiting requests; return whether any may have ended."""
        has_ended = False
        for outcome in ready.outcomes:
            has_ended = True
            failure = Failure(outcome.reason, definite=outcome.definite)
            if outcome.definite and outcome.reason in _LEADER_CHANGED:
                # Definitely not executed, so the request can be routed to the next leader.
                failure = NOT_LEADER
            if type(outcome.token) is Batch:
                self._batches.fail(outcome.token, failure)
            elif type(outcome.token) is PendingChange:
                outcome.token.fail(failure, lasting=outcome.lasting)
        batches, reads = self._batches, self._reads
        had_waiting = bool(self._read_turns.waiting)
        if ready.reads_failed:
            has_ended = True
            reads.fail_all()
        if ready.reads is not None:
            reads.confirm(ready.reads)
        if reads.confirmed:
            has_ended = True
            reads.serve(Index(self.store.applied_index), self._execute)
        if self._follower_reads.active:
            has_ended = True
            self._follower_reads.turn(ready, Index(self.store.applied_index), now_ms, self._execute)
        if had_waiting:
            has_ended = True
            self._read_turns.take_turn(self.store)
        if batches.pending or batches.chunked or batches.needs_dry_run:
            has_ended |= batches.expire(now_ms)
        if reads.unconfirmed or reads.confirmed:
            has_ended |= reads.expire(now_ms)
        if self._membership.pending:
            has_ended = True
            self._membership.expire(now_ms)
        if (
            batches.needs_dry_run
            or self._batch_group_commit.active
            or self._read_group_commit.active
        ):
            self._end_group_commit(now_ms)
        return has_ended

    # ------------------------------------------------------------- housekeeping

    def _housekeeping(self, ready: Ready, now_ms: int) -> bool:
        """Advance any background work; return whether it may have ended a request or a view."""
        if ready.wanted:
            self._reader.start(ready.wanted)
        if self._wal.needs_segment():
            self._space.prepare()
        is_incremental = self._incremental.pending
        if is_incremental:
            self._incremental.run_one()
        if (
            now_ms >= self._upkeep_ms
            or ready.leader_changed
            or (self._catch_up.is_behind and ready.committed and not self._core.has_backlog())
            or self._snapshots.snapshotter.is_busy
            or self._snapshots.checkpoints.is_hashing
        ):
            self._upkeep_ms = now_ms + UPKEEP_INTERVAL_MS
            self._upkeep(ready, now_ms)
            return True
        return is_incremental

    def _tidy_store(self) -> None:
        """Log the internal errors that commands and reads have hit, and free some memory."""
        if self.store.alarms:
            alarms, self.store.alarms = self.store.alarms, []
            for alarm in alarms:
                self._observer.event("command_failed", **alarm._asdict())
        self._is_freeing = self.store.free_slice()
        if self._is_freeing:
            self._wake()

    def _upkeep(self, ready: Ready, now_ms: int) -> None:
        """Run all periodic work that is due."""
        core, store = self._core, self.store
        leads = core.has_own_noop
        self._snapshots.send(ready.snapshot_peers, store, now_ms)
        self._snapshots.snapshotter.turn(store, now_ms)
        self.backups.turn(now_ms, needs_space=self._space.missing_bytes > 0)
        self._durability.mark_if_quiet(now_ms)
        self._time_keeper.turn(now_ms)
        self._leader_transfer.turn(now_ms)
        self._address_check.turn(core, self._network, self._leader_transfer, now_ms)
        self._snapshots.checkpoints.turn(now_ms, leads=core.is_leader)
        if leads:
            self._batch_clock.steer(now_ms)
            configuration = core.configuration
            for kind in self._leader_proposals:
                command = kind.take(store, configuration, now_ms)
                if command is not None:
                    self.propose((command,), kind)
        for node in self._version_upgrade.take_outdated(store.cluster_version):
            self._network.drop(node, RefusalReason.TOO_OLD.text)
        self._membership.check_role()
        if self._catch_up.turn(store.applied_index, now_ms):
            self._corruption_check.report_soon()
        if core.is_witness:
            # Its log is also compacted between snapshots, and it has no hashes to compare.
            self._snapshots.snapshotter.cut_wal()
            return
        self._corruption_check.turn(
            now_ms,
            store.applied_index,
            core.configuration,
            commit_index=core.commit_index,
            image_format=cluster_version.snapshot_format(store.cluster_version),
        )

    def _entries_read(self, read: EntriesRead) -> None:
        self._inbox.add(read)
        self._wake()

    def _step_now(self, item: Inbound) -> bool:
        """Call `turn` now with `item` as its first input; return False if the node has stopped."""
        self._inbox.add_first(item)
        self.turn()
        return self.stopped is None

    def _notify_listener(self, ready: Ready, *, has_news: bool) -> None:
        listener = self.listener
        if listener is None:
            return
        if ready.leader_changed or ready.configuration is not None:
            listener.leader_changed()
        if (has_news or self._core.is_leader) and self.accepting != self._was_accepting:
            has_news = True
            self._was_accepting = self.accepting
            listener.accepting_changed()
        if has_news:
            listener.turn_ended()

    def next_deadline_ms(self) -> int:
        """Return the time at which `turn` must next be called, even if no input arrives."""
        batches, reads, snapshots = self._batches, self._reads, self._snapshots
        others = [
            snapshots.checkpoints.next_ms(),
            snapshots.snapshotter.next_ms(),
            self._space.retry_ms,
        ]
        if batches.pending or batches.chunked:
            others.append(batches.next_deadline_ms())
        if reads.unconfirmed or reads.confirmed:
            others.append(reads.next_deadline_ms())
        if self._follower_reads.active:
            others.append(self._follower_reads.next_deadline_ms())
        if self._membership.pending:
            others.append(self._membership.next_deadline_ms())
        if self._batch_group_commit.active:
            others.append(self._batch_group_commit.until_ms)
        if self._read_group_commit.active:
            others.append(self._read_group_commit.until_ms)
        if self._core.serves:
            others.append(self._batch_clock.next_tick_ms(self.store))
        deadline = self._core.next_deadline_ms()
        for other in others:
            if other is not None and other < deadline:
                deadline = other
        return deadline

    def mark(self) -> None:
        """Write a sync mark if everything is durable, and start to sync it."""
        self._durability.mark()

    # ---------------------------------------------------------------- shutdown

    def drain(self) -> None:
        """Stop accepting writes. Those already proposed still get their replies."""
        self._draining = True
        self._durability.draining = True
        self._batches.fail_new(SHUTTING_DOWN)
        self._wake()

    def close(self) -> None:
        """Release the files. The replica must be stopped or drained."""
        if self.stopped is None or self.stopped.orderly:
            # After a failure, nothing more may be written.
            self._time_keeper.close()
        if self.stopped is None:
            self.stopped = Stopped(0, "closed")
        self.stalls.close()
        self._snapshots.snapshotter.close(SHUTTING_DOWN)
        self._read_turns.close(SHUTTING_DOWN)
        self._incremental.close(SHUTTING_DOWN)
        self._leader_transfer.close(SHUTTING_DOWN)
        self._membership.close(SHUTTING_DOWN)
        self._follower_reads.close(SHUTTING_DOWN)
        self._snapshots.stop_sending()
        self.backups.close()
        self._wal.close()

    def fail(self, error: BaseException) -> None:
        """Stop permanently: send no further message or reply, and write no further record."""
        if self.stopped is not None:
            return
        if isinstance(error, ContradictionError):
            directory = self._disk.path("")
            advice = contradiction_advice(directory)
            error = DamagedDataError(self._disk.path(WAL_DIRECTORY), 0, str(error), advice)
        self.stalls.close()
        self.stopped = stopped_by(error)
        if isinstance(error, EntryFailedError):
            # If memory ran out, the traceback's frames hold what used it.
            clear_frames(error.cause.__traceback__)
            with contextlib.suppress(MemoryError):
                reason = report_failed_entry(error, self._disk, self._observer)
                self.stopped = Stopped(self.stopped.exit_code, reason)
        # Before logging: that may fail without memory, and stopping must not.
        self._on_stop(self.stopped)
        self._observer.event(
            "stopped", exit_code=self.stopped.exit_code, reason=self.stopped.reason
        )
