"""The replica's main loop: each turn runs one Raft step and performs its I/O.

`Replica` owns one node's term, log, commit index and store, through `RaftCore` and `KvStore`. It is
a plain synchronous class used by one thread; the asyncio event loop and the simulator call the same
methods. The input from all clients and peers shares one step, and so one log batch, one WAL write,
one fsync and one message per peer.

Order of effects: persist, send the messages that may be sent, apply committed entries, reply, sync.
A slow disk moves the sync to a worker, which reports to `DurableLog`. A follower syncs before it
applies. No message is sent before the state that it depends on is durable; see
`replica.log.outbox`. Any error stops the node; see `replica.context`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftkv.config.schema import Config
from raftkv.engine.ready import DiskSpace, Inbound, Proposal, Ready
from raftkv.kv.catalog import cluster_version
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.history.history import History
from raftkv.replica.applier import Applier
from raftkv.replica.cluster.changes import ClusterChanges
from raftkv.replica.cluster.floors import DiskFloors
from raftkv.replica.cluster.membership import PendingChange
from raftkv.replica.context import GuardedWorker, ReplicaContext
from raftkv.replica.files.repair import FileRepair
from raftkv.replica.files.scrubber import Scrubber
from raftkv.replica.group_commit import GROUP_COMMIT_CLIENTS_MIN
from raftkv.replica.housekeeping import Housekeeping
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.replica.log.disk_space import needed_bytes
from raftkv.replica.log.durable_log import DurableLog
from raftkv.replica.log.inbox import INBOX_BYTES_MAX
from raftkv.replica.node_warnings import Warnings
from raftkv.replica.peer_input import PeerInput
from raftkv.replica.ports import Collector, RandomSource, ReplicaListener, Stopped, Stopwatches
from raftkv.replica.reads.read_path import ReadPath
from raftkv.replica.recovery import Recovered
from raftkv.replica.search_runner import SearchRunner
from raftkv.replica.snapshots.lifecycle import SnapshotLifecycle
from raftkv.replica.snapshots.schedule import SnapshotSchedule
from raftkv.replica.status import build_status
from raftkv.replica.writes.in_flight import Batch
from raftkv.replica.writes.logged_users import LoggedUsers, logged_users
from raftkv.replica.writes.write_path import WritePath
from raftkv.seams import (
    DISCARDED,
    NOT_LEADER,
    SHUTTING_DOWN,
    Clock,
    Device,
    Failure,
    Network,
    Observer,
    Worker,
)
from raftkv.system.fair_share import Budget
from raftkv.types import Configuration, Member, NodeId, SnapshotMeta, Status, Term

# Reasons for which a proposal definitely failed because another node is now the leader.
_LEADER_CHANGED: Final = (NOT_LEADER.reason, DISCARDED.reason)


class Replica:
    """Runs the turns of one node. Network, threads and clock are passed in.

    Requests enter through `reads`, `writes`, `cluster` and `snapshots`, and frames through `peers`.
    What these cannot answer or reject immediately waits for the next turn.

    Attributes:
        store: Always `context.store`; not a property, because the server reads it for each request.
    """

    def __init__(
        self,
        *,
        config: Config,
        recovered: Recovered,
        clock: Clock,
        network: Network,
        syncer: Worker,
        background: Worker,
        checker: Worker,
        observer: Observer,
        random: RandomSource,
        wake: Callable[[], None],
        on_stop: Callable[[Stopped], None],
        on_configuration: Callable[[Configuration], None],
        group_commit_clients_min: int = GROUP_COMMIT_CLIENTS_MIN,
        inbox_bytes_max: int = INBOX_BYTES_MAX,
        collector: Collector | None = None,
        device: Device | None = None,
        newest_cluster_version: int = cluster_version.NEWEST,
        stopwatches: Stopwatches | None = None,
        keeps_floors: bool = True,
    ) -> None:
        """Build the replica's parts from the recovered state.

        Args:
            config: Validated settings of this node.
            recovered: Core, store, WAL and snapshots from the data directory.
            clock: This node's clock.
            network: Links to the other members.
            syncer: Runs fsync jobs, one at a time.
            background: Runs all other blocking jobs, one at a time.
            checker: Runs the reads that check the files, and imports. No write waits for it.
            observer: Receives log events.
            random: Source of batch seeds; the engine has its own reference to it.
            wake: Schedules a call to `turn`.
            on_stop: Called once if this replica stops itself.
            on_configuration: Called with the nodes to keep links with, whenever they change.
            group_commit_clients_min: Number of clients in flight from which group commit delays new
                requests.
            inbox_bytes_max: Bytes of peer messages per turn, not counting the last message.
            collector: Notified before and after large batches are applied.
            device: The file system under the data directory, unless that is simulated.
            newest_cluster_version: Newest cluster version that this node claims to support.
            stopwatches: Receive latency measurements.
            keeps_floors: False simulates the previous release, which notices no old copy.
        """
        stopwatches = stopwatches or Stopwatches()
        self.context = context = ReplicaContext(
            config=config,
            core=recovered.core,
            store=recovered.store,
            disk=recovered.disk,
            wal=recovered.wal,
            clock=clock,
            network=network,
            background=background,
            observer=observer,
            wake=wake,
            on_stop=on_stop,
        )
        self._core = context.core
        self.store = context.store
        self.listener: ReplicaListener | None = None
        self._was_accepting = True
        self.warnings = Warnings()
        self._incremental = incremental = IncrementalWork()
        self.log = log = DurableLog(context, recovered.identity, syncer, inbox_bytes_max)
        self.cluster = cluster = ClusterChanges(
            context, log.admission, recovered.join_record, newest_cluster_version, on_configuration
        )
        self.writes = WritePath(
            context, cluster.version_upgrade, random, group_commit_clients_min, stopwatches.write
        )
        checker = GuardedWorker(checker, context.fail)
        self.search = SearchRunner(context, self.writes.propose, checker, random.getrandbits)
        self.reads = ReadPath(
            context,
            self.writes.clock,
            incremental,
            self.search,
            group_commit_clients_min,
            stopwatches.read,
        )
        schedule = SnapshotSchedule(
            config.limits,
            recovered.snapshots,
            log_bytes=recovered.applied_bytes,
            replay_ms=recovered.replay_ms,
            snapshot_index=recovered.snapshot_index,
            snapshot_revision=recovered.snapshot_revision,
            wall_ms=clock.wall_ms,
        )
        self.snapshots = snapshots = SnapshotLifecycle(
            context,
            files=recovered.snapshots,
            schedule=schedule,
            log=log,
            corruption_check=cluster.corruption_check,
            step_now=self._step_now,
            discard=incremental.retire,
            catch_up=lambda completion: self.reads.take_token(completion, ask=True),
        )
        scrubber = Scrubber(
            context,
            snapshots=recovered.snapshots,
            schedule=schedule,
            disk_id=recovered.identity.wal_disk_id,
            worker=checker,
            device=device,
        )
        report_unfit = partial(cluster.fitness.report, "damage")
        self.files = FileRepair(context, log, snapshots, scrubber, report_unfit)
        self._applier = Applier(
            context,
            in_flight=self.writes.batches.in_flight,
            snapshots=snapshots,
            cluster=cluster,
            admission=log.admission,
            collector=collector,
            stopwatches=stopwatches,
        )
        self._housekeeping = Housekeeping(
            context,
            log=log,
            cluster=cluster,
            snapshots=snapshots,
            files=self.files,
            writes=self.writes,
            incremental=incremental,
            search=self.search,
            floors=DiskFloors(context, log, random, is_on=keeps_floors),
        )
        self.memory = self._housekeeping.memory
        self.peers = PeerInput(context, log, cluster, snapshots, self._housekeeping)

    # -------------------------------------------------------------------- turn

    def awaits_more(self) -> bool:
        """Whether to delay `turn` by one pass of the event loop, to collect more requests.

        The delay is always short, and never applies while input from a member is waiting.
        """
        writes, reads = self.writes.group_commit, self.reads.group_commit
        if self.log.inbox.items or not (writes.return_until_ms or reads.return_until_ms):
            return False
        now_ms = self.context.clock.now_ms()
        return writes.grows(now_ms, len(self.writes.batches.queued)) or reads.grows(
            now_ms, len(self.reads.rounds.new)
        )

    def turn(self) -> None:
        """Run one Raft step and perform its I/O. Must not be called from a completion callback."""
        if self.context.stopped is not None:
            return
        try:
            self._turn()
        except Exception as error:
            # The engine assumes that all effects of a step happen, so an interrupted turn must
            # stop the node, whatever the cause.
            self.context.fail(error)

    def _turn(self) -> None:
        # Most stages are idle in most turns. Each is guarded by the queue or state that holds its
        # work, so there is no flag that a producer of work could forget to set. A turn that only
        # exchanges messages and writes the log has no news for the store or the listener.
        context, core, log = self.context, self._core, self.log
        stalls, tracer, batches = context.stalls, log.tracer, self.writes.batches
        # Proposing may fail these requests.
        has_news = bool(
            batches.chunked or batches.effects or (batches.queued and not core.is_leader)
        )
        ready, now_ms = self._step()
        if ready.records or ready.admission_changed or log.admission.admitted_with is not None:
            log.persist(ready)
        if tracer.followed:
            tracer.stepped(ready)
        if ready.messages:
            log.outbox.post(ready.messages)
        # Flush now, so that the peers work while this node applies and replies.
        context.network.flush()
        if not core.is_leader:
            # A follower syncs first: the leader waits for this sync, and no client here waits for
            # the results.
            log.durability.start_sync()
            if context.stopped is not None:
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
        if self.search.is_active or self.store.indexes:
            has_news |= self.search.turn(now_ms)
            self.writes.headroom.slow_down(
                self.search.engine.lagging_prefixes(), self.store, now_ms
            )
        has_news |= self._housekeeping.turn(ready, now_ms)
        if has_news or self._housekeeping.is_freeing:
            self._housekeeping.tidy_store()
        context.network.flush()
        self._notify_listener(ready, has_news=has_news)
        if stalls.current is not None:
            self._spare_collector()
        # A leader syncs last. Its replies and messages are already sent, so it can afford to block
        # on a fast sync.
        log.durability.start_sync()
        if context.stopped is not None:
            return
        if core.has_backlog() or self._incremental.pending:
            context.wake()
        if ready.is_removed and (retirement := self.cluster.membership.retirement()):
            context.retire(retirement)

    def _step(self) -> tuple[Ready, int]:
        """Pass all pending input to the Raft engine; return its output and the time of the step."""
        context, core, log, reads = self.context, self._core, self.log, self.reads
        stalls, batches, membership = context.stalls, self.writes.batches, self.cluster.membership
        stalled_ms = self._end_stall() if stalls.current is not None or stalls.covered_ms else 0
        now_ms = context.clock.now_ms()
        proposals: Sequence[Proposal] = ()
        if batches.effects is not None or stalls.held_since_ms is not None:
            held_ms = stalls.hold_writes(is_held=self.writes.scripts.is_moving(now_ms))
            if held_ms:
                self._postpone(held_ms, held_ms)
        if core.is_leader or batches.has_new:
            proposals = self.writes.take(now_ms, self.store)
            if stalls.current is not None:
                # A dry run may have lasted for seconds.
                stalled_ms += self._end_stall()
                now_ms = context.clock.now_ms()
            if log.tracer.followed:
                log.tracer.batched(proposals)
        inbox = log.inbox.take()
        if log.inbox.items:
            context.wake()
        if log.space.check(needed_bytes(inbox, proposals)):
            inbox.insert(0, DiskSpace(log.space.full, log.space.has_margin))
        has_reads = reads.starts_round(now_ms, proposals) if reads.rounds.new else False
        ready = core.step(
            now_ms,
            inbox,
            proposals,
            changes=membership.take(now_ms) if membership.new else (),
            reads=has_reads,
            asks=reads.follower.active and reads.follower.has_new,
            wall_ms=context.clock.wall_ms(),
            log_time_ms=context.time_keeper.log_time_ms(now_ms),
            leader_time=self.writes.clock.read(now_ms, self.store) if core.is_leader else None,
            stalled_ms=stalled_ms if stalled_ms > stalls.long_ms else 0,
        )
        if has_reads and ready.read_ticket:
            if log.tracer.followed:
                log.tracer.asked(reads.rounds.new, ready.read_ticket)
            reads.group_commit.begin(now_ms, len(reads.rounds.new))
            reads.rounds.begin(ready.read_ticket, now_ms)
        return ready, now_ms

    def _step_now(self, item: Inbound) -> bool:
        """Call `turn` now with `item` as its first input; return False if the node has stopped."""
        self.log.inbox.add_first(item)
        self.turn()
        return self.context.stopped is None

    def _end_stall(self) -> int:
        """End the period in which a long command blocked this node, and return its length.

        A long stall extends deadlines and leases.
        """
        stalled_ms = self.context.stalls.take_ms()
        election_ms = self.context.config.timing.election_timeout_ms[0]
        if stalled_ms > election_ms:
            self._postpone(stalled_ms, stalled_ms - election_ms)
        return stalled_ms

    def _postpone(self, requests_ms: int, leases_ms: int) -> None:
        self.writes.clock.pause_leases(leases_ms, self.store)
        for waiting in (self.writes.batches, self.reads, self.cluster.membership):
            waiting.postpone(requests_ms)

    def _spare_collector(self) -> None:
        """Prevent a pass over all that a long command allocated: it could not be interrupted."""
        collector, stalls = self._applier.collector, self.context.stalls
        if collector is not None and stalls.length_ms > stalls.long_ms:
            collector.after_bulk()

    def _note_changes(self, ready: Ready) -> bool:
        """Act on the rare results of a step; return whether clients may notice any."""
        if ready.contacts is not None:
            self.cluster.contacts_changed(ready.contacts)
        if ready.violators or ready.regressions:
            self.peers.log_faults(ready)
        if ready.leader_changed:
            self.peers.slow_links.leader_changed()
            self.cluster.leader_changed()
        if ready.install is not None:
            self._install(ready.install)
        return ready.leader_changed or ready.configuration is not None or ready.install is not None

    def _install(self, meta: SnapshotMeta) -> None:
        """Replace the store with the one loaded from this snapshot."""
        store = self.snapshots.take_loaded(meta)
        if store.cluster_version != self.store.cluster_version:
            self.cluster.version_upgrade.raised(store.cluster_version, meta.index)
        self.memory.note_loaded(store)
        self._incremental.retire(self.store)
        self.context.replace_store(store)
        self.store = store
        self.reads.store_replaced()
        self.writes.store_replaced()
        self.writes.batches.in_flight.note_installed(meta.index)
        self.snapshots.note_installed(meta)
        self.cluster.note_committed(self._core.configuration_at(meta.index))
        self.context.observer.event("snapshot_installed", index=meta.index, keys=meta.keys)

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
                self.writes.batches.in_flight.fail(outcome.token, failure, outcome.position)
            elif type(outcome.token) is PendingChange:
                outcome.token.fail(failure, lasting=outcome.lasting)
        has_ended |= self.reads.answer(ready, now_ms)
        batches, reads = self.writes.batches, self.reads.rounds
        if batches.pending or batches.chunked or batches.needs_dry_run:
            has_ended |= batches.expire(now_ms)
        if reads.unconfirmed or reads.confirmed:
            has_ended |= reads.expire(now_ms)
        if self.cluster.membership.pending:
            has_ended = True
            self.cluster.membership.expire(now_ms)
        if batches.needs_dry_run or self.writes.group_commit.active:
            self.writes.end_group_commit(now_ms)
        if self.reads.group_commit.active:
            self.reads.end_group_commit(now_ms)
        return has_ended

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
        batches, reads, snapshots = self.writes.batches, self.reads.rounds, self.snapshots
        others = [
            snapshots.checkpoints.next_ms(),
            snapshots.snapshotter.next_ms(),
            self.log.space.retry_ms,
            self.reads.overdue_deadline_ms(),
        ]
        if batches.pending or batches.chunked:
            others.append(batches.next_deadline_ms())
        if reads.unconfirmed or reads.confirmed:
            others.append(reads.next_deadline_ms())
        if self.reads.follower.active:
            others.append(self.reads.follower.next_deadline_ms())
        if self.cluster.membership.pending:
            others.append(self.cluster.membership.next_deadline_ms())
        if self.writes.group_commit.active:
            others.append(self.writes.group_commit.until_ms)
        if self.reads.group_commit.active:
            others.append(self.reads.group_commit.until_ms)
        if self._core.serves and batches.effects is None:
            others.append(self.writes.clock.next_tick_ms(self.store))
        deadline = self._core.next_deadline_ms()
        for other in others:
            if other is not None and other < deadline:
                deadline = other
        return deadline

    # ---------------------------------------------------------------- shutdown

    def drain(self) -> None:
        """Stop accepting writes. Those already proposed still get their replies."""
        self.context.draining = True
        # Before any transfer, or an unfit successor would hand back.
        self.cluster.fitness.turn()
        self.log.durability.draining = True
        self.writes.headroom.disable()
        self.writes.batches.fail_new(SHUTTING_DOWN)
        self.context.wake()

    def close(self) -> None:
        """Release the files. The replica must be stopped or drained."""
        self._housekeeping.floors.close()
        self.context.close()
        self.snapshots.close()
        self.reads.close()
        self._incremental.close(SHUTTING_DOWN)
        self.cluster.close()
        self.context.wal.close()

    # ------------------------------------------------------------------- views

    @property
    def node_id(self) -> NodeId:
        return self.context.config.node.id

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
    def has_leader(self) -> bool:
        """Whether a leader that serves clients is known."""
        return self._core.serving_leader_id is not None

    @property
    def leader(self) -> Member | None:
        """The last known leader, which may be gone."""
        leader_id = self._core.serving_leader_id or self.cluster.last_leader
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
        return self.log.admission.identity.cluster_id

    @property
    def disk_id(self) -> str:
        """Id of this node's data directory."""
        return self.log.admission.identity.disk_id

    @property
    def is_new(self) -> bool:
        """Whether this node began with an empty directory, and has not caught up yet."""
        return self._core.is_new(self.store.applied_index)

    @property
    def search_budgets(self) -> list[Budget[bytes]]:
        return self.search.budgets

    @property
    def owes_settings(self) -> bool:
        """Whether this node, as the leader, has yet to put a setting of its config into force."""
        return self._housekeeping.owes_settings

    @property
    def accepting(self) -> bool:
        """False while the server should stop reading from clients, because input would pile up."""
        is_full = self.writes.batches.is_full or self.writes.headroom.is_full
        return not is_full and self._core.transfer_target is None

    @property
    def dataset_is_full(self) -> bool:
        """Whether commands that may grow the dataset would be rejected, not wait for eviction."""
        return self.store.dataset_is_full and not self.store.caches.headroom_bytes

    @property
    def busy(self) -> bool:
        """Whether a proposed batch has no outcome yet, or a write is not yet synced."""
        return bool(self.writes.batches.pending) or not self.log.durability.is_idle

    @property
    def busy_ms(self) -> int:
        """Total time that this node or its leader has spent executing long commands."""
        return self.context.stalls.waited_ms

    @property
    def history(self) -> History:
        """Recent changes applied on this node. Installing a snapshot replaces this object."""
        return self.store.history

    def held(self, key: bytes) -> Entry | None:
        """Return a key's entry after the newest change in `history`, even if it has expired."""
        return self.store.held(key)

    def logged_users(self) -> LoggedUsers | None:
        """Return the users at the end of the log; None if no unapplied entry changes them."""
        return logged_users(self._core.log, self.store)

    def follow(self, asker: object, on_stage: Callable[[str, str], None] | None) -> None:
        """Trace a client's requests through `on_stage(stage, detail)`; pass None to stop."""
        self.log.tracer.follow(asker, on_stage)

    def status(self) -> Status:
        """Return an immutable summary of this node's state."""
        return build_status(
            self.context,
            self.cluster,
            self.snapshots,
            self.log.space,
            self.files.stats(),
            self.warnings,
            self._housekeeping.caches,
            self.memory,
            self._housekeeping.slow_disk,
            self.search,
            self._housekeeping.floors,
            self.writes.scripts.warning,
        )
