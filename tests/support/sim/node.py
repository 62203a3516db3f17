"""One simulated node: the production replica on simulated seams, and its process.

The process can crash between any two effects (`SimNode.effect`), also during recovery: before each
write, sync, directory change, sent frame and reply, and after each applied entry. It can also be
frozen. The disk outlives it.
"""

from __future__ import annotations

import contextlib
import random as random_module
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from raftkv.config.join_record import VoterRecord
from raftkv.config.schema import Config
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import Ready, WalRecord
from raftkv.errors import ConfigError, DamagedDataError, DiskFailedError, DiskFullError
from raftkv.kv.catalog import cluster_version
from raftkv.kv.store import KvStore
from raftkv.replica import recovery
from raftkv.replica.group_commit import GROUP_COMMIT_CLIENTS_MIN
from raftkv.replica.log.inbox import INBOX_BYTES_MAX
from raftkv.replica.ports import Stopped
from raftkv.replica.recovery import recover
from raftkv.replica.replica import Replica
from raftkv.seams import Failure
from raftkv.transport.handshake import RefusalReason
from raftkv.types import Configuration, Index, NodeId, WriteSequence
from raftkv.types.peer_frames import PEER_FORWARD
from tests.support.builds import replace_method
from tests.support.sim.checks.invariants import Violation
from tests.support.sim.disk import SimDisk
from tests.support.sim.faults.encryption_keys import KeyKeeper
from tests.support.sim.faults.guard import watch_reads
from tests.support.sim.faults.timeouts import mix_promises, with_other_timeouts
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.sim.network import NodeNetwork
from tests.support.sim.workers import Crash, SimChecker, SimSyncer, SimWorker
from tests.support.sim.world import SimClock

if TYPE_CHECKING:
    from tests.support.sim.cluster import SimCluster

# Kinds of effect, at each of which a process may crash.
EFFECTS = ("persist", "sync", "send", "apply", "reply")
# Delay before retrying a failed start.
RETRY_MS = 500


class SimObserver:
    def __init__(self, node: SimNode) -> None:
        self._node = node

    def event(self, name: str, /, **fields: object) -> None:
        counts = self._node.cluster.events
        counts[name] = counts.get(name, 0) + 1
        if self._node.cluster.verbose:
            print(f"{self._node.world.now_ms:10.2f} {self._node.name} {name} {fields}")


class SimCompletion:
    """Completion for one run of commands; checks that it completes only once.

    With `node`, the reply is an effect, so that node may crash before sending it. The `asked` node
    must reply unless its process ends.
    """

    def __init__(
        self,
        answered: Callable[[list[Any] | None, Failure | None], None],
        node: SimNode | None = None,
        *,
        asked: SimNode | None = None,
    ) -> None:
        self._answered = answered
        self._node = node
        self._replier = node or asked
        self._debts = asked.debts if asked is not None else None
        self._done = False
        if self._debts is not None:
            self._debts.add(self)

    def _once(self) -> None:
        if self._done:
            raise Violation("a request was answered twice", invariant="answered_at_most_once")
        if self._node is not None:
            self._node.effect("reply")
            self._node.cluster.invariants.answered(self._node)
        self._done = True
        if self._replier is not None:
            self._replier.has_unflushed_reply = True
        if self._debts is not None:
            self._debts.discard(self)

    def resolve(self, results: Any) -> None:
        self._once()
        self._answered(list(results), None)

    def fail(self, failure: Failure) -> None:
        self._once()
        self._answered(None, failure)


class SimJoinRecord:
    """A node's join record, which outlives its disk.

    Attributes:
        obstacle: Why it cannot be written, or empty.
    """

    def __init__(self) -> None:
        self.cluster_id = self.obstacle = ""
        self._voters: VoterRecord | None = None

    def exists(self) -> bool:
        return bool(self.cluster_id)

    def why_wait(self) -> str:
        return f"waiting to join cluster {self.cluster_id}"

    def keep(self, cluster_id: str) -> str:
        if not self.obstacle:
            self.cluster_id = cluster_id
        return self.obstacle

    def voters(self) -> VoterRecord | None:
        return self._voters

    def keep_voters(self, record: VoterRecord) -> None:
        if not self.obstacle:
            self._voters = record


class _WatchedNetwork(NodeNetwork):
    """Reports every outgoing frame to the invariants."""

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        self._node.cluster.invariants.sent(self._node, node, kind, body)
        super().send(node, kind, body)

    def announce(self, kind: int, body: bytes) -> None:
        self._node.cluster.invariants.nothing_leaves_a_stopped_node(self._node)
        super().announce(kind, body)


@contextlib.contextmanager
def _watched_recovery(cluster: SimCluster) -> Iterator[None]:
    """Report the entries that recovery applies, since no node may have applied them yet."""
    # Not `KvStore.apply`, because the compiled build would not call its replacement.
    replay_entry = recovery.replay_entry

    def watched(store: KvStore, *arguments: Any) -> None:
        replay_entry(store, *arguments)
        cluster.invariants.seen_applied(store)

    recovery.replay_entry = watched
    try:
        yield
    finally:
        recovery.replay_entry = replay_entry


class SimNode:
    """One node, whose disk outlives its process.

    Attributes:
        debts: Completions that this process still owes a reply. Never iterated, because set order
            is not deterministic.
        sync_delay_ms: Added to the time of each job on its disk.
        slow_until_ms: End time of the last job on its slow disk.
        is_witness: The operator set it up as a witness.
        is_destroyed: Its machine is gone, and it never starts again.
        keeps_config: The operator does not update its list of members for an empty disk.
        keeper: Provides its encryption keys; None without encryption.
        stalled_ms: Upper bound on its total time in long commands
            (`tests.support.sim.faults.stalls`).
        busy_lost_share: Fraction of its busy frames that are currently lost.
        has_unflushed_reply: It has completed a request in this turn, and not told its listener.
    """

    core_class: type[RaftCore] = RaftCore

    def __init__(self, cluster: SimCluster, config: Config) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.config = config
        self.name = config.node.id
        self.disk = SimDisk(self.world, self.name)
        self.disk.happened = cluster.noted
        self.clock = SimClock(self.world)
        self.alive = False
        self.life = 0
        self.slow_disk = 1.0
        self.sync_delay_ms = 0.0
        self.slow_until_ms = 0.0
        self.crash_probability = 0.0
        self.power_cut_on_crash = False
        self.paused_until_ms = self.turn_due_ms = 0.0
        self.stalled_ms = 0.0
        self.busy_lost_share = 0.0
        self.has_unflushed_reply = False
        self.retired = False
        self.is_witness = False
        self.is_destroyed = False
        self.keeps_config = False
        self.join_record = SimJoinRecord()
        self.debts: set[SimCompletion] = set()
        self.outside_since_ms = float("inf")
        self.keeper: KeyKeeper | None = None
        self.replica: Replica
        self.syncer: SimWorker
        self._store_seen: KvStore | None = None
        self._turn_scheduled = False
        self._timer_at = 0.0

    # ------------------------------------------------------------------ process

    def start(self) -> None:
        """Recover from the disk and start; retry later if the disk is full or fails.

        The node must reject a corrupted disk. The operator then deletes the directory, as the error
        advises, and restarts the node.
        """
        if self.is_destroyed:
            return
        rotten = self.disk.rotten and not self.disk.is_blank
        try:
            self._start()
        except DiskFullError, DiskFailedError:
            self._end_of_start()
        except ConfigError:
            if self.keeper is None or not self.keeper.is_mixed_up:
                raise
            self._end_of_start()
            self.keeper.refused()
            self.cluster.note("key_missed")
        except DamagedDataError:
            if not rotten:
                raise
            self._end_of_start()
            self.cluster.note("rot_noticed")
            self.wipe()
        except Crash:
            if self.power_cut_on_crash:
                self.disk.cut_power()
            self._end_of_start()
        else:
            if self.keeper is not None:
                self.keeper.started()
            if rotten and not self.disk.is_ill:
                raise Violation(
                    f"{self.name} runs on a disk that has rotted", invariant="rot_is_noticed"
                )

    def _end_of_start(self) -> None:
        self.alive = False
        self.disk.crash_process()
        self.cluster.network.node_gone(self.name)
        self.world.after(RETRY_MS, lambda: None if self.alive else self.start())

    def _start(self) -> None:
        self.life += 1
        self.cluster.versions.starting(self.name)
        # A new set, because old completions refer to the previous process's set.
        self.debts = set()
        self._turn_scheduled = False
        self._timer_at = 0.0
        self.retired = False
        if self.disk.is_blank:
            if self.disk.is_ill:
                self.wipe()
            # The operator configures a fresh node with the current members.
            if not self.keeps_config:
                self.config = replace(self.config, members=self.cluster.members_with(self.name))
        self.config = with_other_timeouts(self.config, self.world.seed, self.life)
        self.disk.effect = self.effect
        background = SimWorker(self, (0.2, 8.0))
        self.syncer = SimSyncer(self, (0.2, 4.0), others_busy=lambda: background.busy)
        if self.keeper is not None:
            self.keeper.hand_out(self.disk)
        observer = SimObserver(self)
        source = random_module.Random(self.world.random.getrandbits(64))
        with contextlib.nullcontext() if self.is_witness else _watched_recovery(self.cluster):
            recovered = recover(
                self.config,
                self.disk,
                clock=self.clock,
                observer=observer,
                random=source,
                join_record=self.join_record,
                core_class=self.core_class,
            )
        level = self.cluster.versions.level_of(self.name)
        self.replica = Replica(
            config=self.config,
            recovered=recovered,
            clock=self.clock,
            network=_WatchedNetwork(self.cluster.network, self),
            syncer=self.syncer,
            background=background,
            checker=SimChecker(self),
            observer=observer,
            random=source,
            wake=self.wake,
            on_stop=self._stopped,
            on_configuration=lambda _: self.world.after(0.1, self._drop_strangers),
            # There are few clients here, so only a threshold of 1 makes group commit wait often.
            group_commit_clients_min=1 if self.world.seed % 2 else GROUP_COMMIT_CLIENTS_MIN,
            # Messages are small here, so only a limit of one per turn makes some of them wait.
            inbox_bytes_max=INBOX_BYTES_MAX if self.world.seed % 3 else 0,
            newest_cluster_version=level,
            # Their frames and writes would change the recorded runs of lower seeds.
            keeps_floors=self.world.seed >= FIRST_MISHAP_SEED and level == cluster_version.NEWEST,
        )
        self.cluster.versions.seen(self, self.replica.store)
        election = self.replica._core._engine.election
        self.has_old_promise = mix_promises(election, self.world.seed, self.life)
        if self.has_old_promise:
            self.cluster.note("old_promise")
        self._watch()
        self.alive = True
        for other in sorted(self.cluster.network.nodes):
            if other != self.name:
                self.cluster.network.connect_soon(self.name, other)
        self.wake()

    def _watch(self) -> None:
        """Hook the invariant checks into this replica."""
        invariants, replica = self.cluster.invariants, self.replica
        changes, batch_clock = replica.cluster, replica.writes.clock
        told_index = replica.store.applied_index

        def watched_turn() -> None:
            # A turn skips its listener unless it has news. A server would then hold replies back.
            invariant = "the_listener_hears_of_every_result"
            self.has_unflushed_reply = False
            turn()
            invariants.checks[invariant] += 1
            if replica.context.stopped is None and (
                self.has_unflushed_reply or replica.store.applied_index != told_index
            ):
                raise Violation(f"{self.name} ends a turn silently", invariant=invariant)

        def watched_notify(ready: Ready, *, has_news: bool) -> None:
            nonlocal told_index
            notify(ready, has_news=has_news)
            if has_news:
                self.has_unflushed_reply, told_index = False, replica.store.applied_index

        def watched_step(*arguments: Any, **named: Any) -> Ready:
            ready = step(*arguments, **named)
            invariants.stepped(self, ready)
            if replica.is_leader and not replica._core.takes_entries:
                self.cluster.full_ms = self.world.now_ms
            return ready

        def watched_append(
            sequence: WriteSequence,
            records: Sequence[WalRecord],
            commit_hint: Index,
            *,
            reserve: bool = False,
        ) -> None:
            append(sequence, records, commit_hint, reserve=reserve)
            invariants.wrote(self, sequence)

        def watched_stamp(store: KvStore) -> tuple[int, int]:
            times = stamp(store)
            term = batch_clock.term
            assert term is not None
            now_ms, stalled_ms = self.world.now_ms, self.stalled_ms
            self.cluster.log_time.stamped((self.name, self.life, term), now_ms, times, stalled_ms)
            self.cluster.lease_time.stamped(now_ms, term, *times, stalled_ms)
            return times

        def watched_switch(store: KvStore, configuration: Configuration, now_ms: int) -> Any:
            command = switch(store, configuration, now_ms)
            if command is not None and command[1] > cluster_version.OLDEST_SERVED:
                self.cluster.versions.switching(configuration)
            return command

        def watched_handover(*arguments: Any) -> None:
            # A node also starts a transfer by itself when its address changes.
            self.cluster.foresight.handed_over_ms = self.world.now_ms
            hand_over(*arguments)

        def watched_note_applied(index: int, state_hash: bytes) -> None:
            invariants.applied(self, index, state_hash)
            self.cluster.versions.seen(self, replica.store)
            note_applied(index, state_hash)
            self.effect("apply")

        turn = replace_method(replica, "_turn", watched_turn)
        notify = replace_method(replica, "_notify_listener", watched_notify)
        hand_over = replace_method(changes.leader_transfer, "begin", watched_handover)
        switch = replace_method(changes.version_upgrade, "take", watched_switch)
        step = replace_method(replica._core, "step", watched_step)
        append = replace_method(replica.context.wal, "append", watched_append)
        stamp = replace_method(batch_clock, "stamp", watched_stamp)
        note_applied = replace_method(
            changes.corruption_check, "note_applied", watched_note_applied
        )
        watch_reads(replica.reads._turns)
        invariants.restarted(self)

    def has_other_store(self) -> bool:
        """Return whether a snapshot has replaced the store since the last call."""
        before, self._store_seen = self._store_seen, self.replica.store
        return before is not self.replica.store

    def crash(self, *, power_cut: bool) -> None:
        """End the process at once."""
        if not self.alive:
            return
        self.alive = False
        self.cluster.crashes += 1
        self.cluster.invariants.crashed(self)
        if power_cut:
            self.disk.cut_power()
            self.clock.reboot()
        else:
            self.disk.crash_process()
        self.cluster.network.node_gone(self.name)
        self.cluster.note_crash(self)

    def wipe(self) -> None:
        """Erase the node's disk."""
        self.cluster.invariants.disk_lost(self)
        self.disk.wipe()

    def _stopped(self, stopped: Stopped) -> None:
        self.retired = stopped.orderly or "was removed" in stopped.reason
        self.cluster.note_stop(self, stopped)

    def effect(self, kind: str = "send") -> None:
        """Called before every effect; may crash the process."""
        if not self.crash_probability:
            return
        # Replies are rare among the effects, so they get a higher crash rate.
        share = 4.0 if kind == "reply" else 1.0
        if self.world.chance(share * self.crash_probability):
            self.cluster.note(f"crash_before_{kind}")
            raise Crash

    def guarded(self, action: Callable[[], None]) -> None:
        """Run `action` in this process, and handle a crash or stop during it."""
        try:
            action()
        except Crash:
            self.crash(power_cut=self.power_cut_on_crash)
            return
        if self.alive and (self.replica.context.stopped is not None or self.retired):
            self.crash(power_cut=False)
            if self.retired:
                self.cluster.retire(self)

    @property
    def is_frozen(self) -> bool:
        """Whether the process is paused."""
        return self.world.now_ms < self.paused_until_ms

    @property
    def frozen_for_ms(self) -> float:
        """Remaining duration of the pause."""
        return max(0.0, self.paused_until_ms - self.world.now_ms)

    # ------------------------------------------------------------------- members

    def accepts(self, other: SimNode) -> bool:
        """Return whether this node is responsive and the cluster ids are compatible."""
        mine, its = self.replica.cluster_id, other.replica.cluster_id
        return not self.is_frozen and (not mine or not its or mine == its)

    def knows(self, other: SimNode) -> bool:
        """Return whether this node wants a link with `other`."""
        return any(member.id == other.name for member in self.replica.contacts) or (
            self.replica.peers.may_be_new_member(other.replica.cluster.hello())
        )

    def refused(self, by: SimNode) -> None:
        """Report that an authenticated peer rejected this node as a non-member."""
        self.guarded(
            lambda: self.replica.peers.peer_refused(NodeId(by.name), RefusalReason.UNKNOWN_NODE)
        )

    def _drop_strangers(self) -> None:
        if self.alive:
            for other in self.cluster.network.linked(self.name):
                if self.alive and not self.knows(self.cluster.network.nodes[other]):
                    self.cluster.network.disconnect(self.name, other)

    # -------------------------------------------------------------------- turns

    def wake(self) -> None:
        if self._turn_scheduled:
            return
        self._turn_scheduled = True
        life = self.life
        delay = self.world.random.uniform(0.01, 1.2) + self.frozen_for_ms
        self.turn_due_ms = self.world.now_ms + delay
        self.world.after(delay, lambda: self._turn(life))

    def receive(self, source: NodeId, kind: int, body: bytes) -> None:
        # Simulated nodes have no server, so a forward only takes up its link.
        if kind != PEER_FORWARD:
            self.guarded(lambda: self.replica.peers.receive(source, kind, body))

    def _turn(self, life: int) -> None:
        if life != self.life or not self.alive:
            return
        self._turn_scheduled = False
        if self.is_frozen or self.replica.awaits_more():
            self.wake()
            return
        self.guarded(self.replica.turn)
        self.cluster.after_turn(self)
        if self.alive and not self._turn_scheduled:
            self._arm()

    def _arm(self) -> None:
        delay = self.clock.delay_until(self.replica.next_deadline_ms())
        at = self.world.now_ms + delay
        if self.world.now_ms < self._timer_at <= at:
            return
        self._timer_at = at
        life = self.life

        def expired() -> None:
            if life == self.life and self.alive and self._timer_at <= self.world.now_ms + 0.001:
                self._timer_at = 0.0
                self.wake()

        self.world.after(delay, expired)
