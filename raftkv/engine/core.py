"""One deterministic step of consensus: takes messages and proposals, and returns a `Ready`.

`RaftCore` is the engine's only interface to the rest of raftkv. It drives an `Engine`, and reports
what each step has changed. The time and the random generator are passed in, so the same input gives
the same output in any process.

A step handles messages, then proposals, then timers. It then advances the commit index, hands out
committed entries and queues messages. It performs no I/O; see `engine.ready`.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from raftkv.engine.configuration import ConfigurationHistory
from raftkv.engine.election import REFUSAL_MS
from raftkv.engine.engine import Engine
from raftkv.engine.library import CANDIDATE, LEADER, STEP_ENV, JitterSource, Raft
from raftkv.engine.local_node import (
    ContradictionError,
    EngineSettings,
    LocalNode,
    SafetyViolationError,
)
from raftkv.engine.log import RaftLog
from raftkv.engine.messages import encode
from raftkv.engine.ready import (
    KIND_CONFIGURATION,
    ChangeRequest,
    Inbound,
    PeerHello,
    Proposal,
    Ready,
    RecoveredLog,
)
from raftkv.types import (
    Configuration,
    HardState,
    Index,
    LeaderTime,
    Member,
    NodeId,
    PeerStatus,
    Role,
    SnapshotMeta,
    Term,
    WriteSequence,
)
from raftkv.types.addresses import NOT_READDRESSED, Readdressing

__all__ = ["ContradictionError", "EngineSettings", "RaftCore", "SafetyViolationError"]


class RaftCore:
    """The Raft state of one node, advanced by `step`.

    Attributes:
        is_leader: Whether this node was the leader at the end of the last step.
        serves: Whether it was the leader and may propose, which a witness may not.
        serving_leader_id: The leader as of the last step, unless it is unknown or a witness.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        disk_id: str,
        configuration: Configuration,
        recovered: RecoveredLog,
        snapshot: SnapshotMeta | None,
        admitted: bool,
        settings: EngineSettings,
        random: JitterSource,
        new_cluster_id: str,
        now_ms: int,
        is_witness: bool = False,
        readdressing: Readdressing = NOT_READDRESSED,
    ) -> None:
        """Start from the state recovered from disk.

        Args:
            node_id: This node's id.
            disk_id: Id of this node's data directory.
            configuration: Members from the config file, used until the log or a snapshot contains a
                configuration.
            recovered: The log. It must be entirely durable, and must start at or before the
                snapshot's index (see `join_log`).
            snapshot: The snapshot that the store was loaded from, or None. The log's evicted
                entries have been applied on top of it.
            admitted: Whether this disk counted towards quorums before the restart.
            settings: Timeouts and size limits.
            random: Source of election timeout jitter.
            new_cluster_id: Id to give the cluster if this node becomes its first leader. Empty
                if the node may only join a cluster.
            now_ms: Monotonic time of the start.
            is_witness: Whether the data directory is a witness's.
            readdressing: Replaces the addresses in older configurations.
        """
        self.is_leader = self.serves = False
        self.is_witness = is_witness
        self.serving_leader_id: NodeId | None = None
        self._random = random
        self._new_cluster_id = new_cluster_id
        log = RaftLog(
            base_index=recovered.base_index,
            base_term=recovered.base_term,
            entries=recovered.entries,
            hard_state=_hard_state(recovered, readdressing.first_term),
            sequence=recovered.sequence,
            evicted=recovered.evicted,
        )
        applied = covered = snapshot.index if snapshot is not None else Index(0)
        if recovered.evicted is not None:
            applied = Index(max(applied, recovered.evicted.last_index))
        # Clamp the hint: a commit index beyond the log would apply the next entries appended at
        # those indexes, committed or not.
        commit = Index(max(applied, min(recovered.commit_hint, log.last_index)))
        history = ConfigurationHistory(configuration, readdressing)
        if snapshot is not None:
            history.reset_to(snapshot)
        # A configuration takes effect once it is in the log; PySyncObj waits until it is applied.
        for command, index, term in (*recovered.configurations, *recovered.entries):
            if command[0] == KIND_CONFIGURATION and index > history.last_index:
                history.append_entry(command, index, term)
        STEP_ENV.now_s, STEP_ENV.source = now_ms / 1000, random
        local = LocalNode(
            node_id=node_id,
            disk_id=disk_id,
            is_witness=is_witness,
            settings=settings,
            log=log,
            now_ms=now_ms,
        )
        raft = Raft(local, commit_index=commit, applied_index=applied)
        self._engine = Engine(local, raft, history, admitted=admitted, snapshot_index=covered)
        self._term_seen = log.hard_state.term
        self._leader_seen: NodeId | None = None
        self._configuration_seen = history.in_force
        self._first_members = configuration.members
        self._contacts_key = self._contacts_source()
        self._members_version = self._engine.members.version
        # A disk is admitted by an entry that is younger than the disk, and that it holds durably.
        # Only founders are admitted sooner, before there is a cluster.
        self._is_new = not (admitted and history.in_force.cluster_id)

    # ------------------------------------------------------------------- views

    @property
    def node_id(self) -> NodeId:
        return self._engine.local.node_id

    @property
    def disk_id(self) -> str:
        return self._engine.local.disk_id

    @property
    def leader_id(self) -> NodeId | None:
        """Leader of the current term, if this node knows it."""
        return self._engine.raft.leader_id

    @property
    def term(self) -> Term:
        return self._engine.raft.term

    @property
    def commit_index(self) -> Index:
        """Highest index known to be committed."""
        return self._engine.raft.commit_index

    @property
    def named_commit_index(self) -> int:
        """Highest commit index that a leader has sent since the start, or 0."""
        return self._engine.follower.named_commit_index

    @property
    def log(self) -> RaftLog:
        """The Raft log. Callers must not modify it."""
        return self._engine.log

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not."""
        return self._engine.members.configurations.in_force

    def configuration_at(self, index: Index) -> Configuration:
        """Return the newest configuration at or below `index`."""
        return self._engine.members.configurations.at(index)

    @property
    def committed_configuration(self) -> Configuration:
        return self._engine.members.configurations.at(self._engine.raft.commit_index)

    @property
    def has_uncommitted_configuration(self) -> bool:
        return self._engine.members.configurations.last_index > self._engine.raft.commit_index

    @property
    def contacts(self) -> tuple[Member, ...]:
        """Every node to keep a link with, including this one, ordered by id.

        These are the members of the current and the committed configuration, and removed members
        that the leader is still notifying, and a removed leader until it has handed over. Until
        this node is admitted they also include the members in its config file, because the early
        log may name other nodes.
        """
        in_force, committed, admitted, removed_members = self._contacts_source()
        members = {} if admitted else {member.id: member for member in self._first_members}
        for group in (removed_members, committed.members, in_force.members):
            members.update((member.id, member) for member in group)
        return tuple(members[node_id] for node_id in sorted(members))

    def _contacts_source(
        self,
    ) -> tuple[Configuration, Configuration, bool, tuple[Member, ...]]:
        engine = self._engine
        members = engine.members
        history = members.configurations
        removed_members = tuple(member for member, _ in members.removed.values())
        leader = engine.raft.leader_id
        if leader and leader != engine.local.node_id and history.in_force.member(leader) is None:
            earlier = [one.member(leader) for one in reversed(history.since(Index(0)))]
            removed_members += tuple(islice(filter(None, earlier), 1))
        return (
            history.in_force,
            history.at(engine.raft.commit_index),
            members.admitted,
            removed_members,
        )

    @property
    def is_removed(self) -> bool:
        """Whether a committed configuration has removed this node."""
        return self._engine.members.is_removed

    @property
    def has_wrong_role(self) -> bool:
        """Whether the cluster and the data directory disagree on whether this node is a witness."""
        return self._engine.members.has_wrong_role

    @property
    def data_quorum_index(self) -> Index:
        """Highest committed index known to be held by a quorum's number of data voters."""
        return self._engine.witnesses.data_quorum_index

    def is_witness_peer(self, node_id: NodeId) -> bool:
        """Whether a peer has said that its data directory is a witness's."""
        state = self._engine.members.peers.get(node_id)
        return state is not None and state.hello is not None and state.hello.witness

    def may_skip_to(self, node_id: NodeId, index: Index) -> bool:
        """Whether a witness may be sent a snapshot at a committed index, in place of entries."""
        return self._engine.witnesses.may_skip_to(node_id, index)

    def may_be_new_member(self, hello: PeerHello) -> bool:
        """Whether an unknown peer may be a member, added by log entries that this node lacks."""
        engine = self._engine
        return hello.admitted and (
            hello.term > engine.raft.term or hello.last_index > engine.log.last_index
        )

    @property
    def admitted(self) -> bool:
        """Whether this node's votes and acknowledgements count towards a quorum."""
        return self._engine.members.admitted

    def is_new(self, applied_index: int) -> bool:
        """Whether this node began empty, and its store has never reached a leader's commit index.

        The store must have an entry of the current term: until a leader has committed one, its own
        commit index may be far behind.
        """
        engine = self._engine
        raft = engine.raft
        if self._is_new and engine.log.term_at(applied_index) == raft.term:
            goal = raft.noop_index if raft.is_leader else engine.follower.named_commit_index
            self._is_new = not 0 < goal <= applied_index
        return self._is_new

    @property
    def waiting_for(self) -> tuple[NodeId, ...]:
        """Initial members that must still connect before the cluster can bootstrap."""
        members = self._engine.members
        return members.waiting_for() if self._new_cluster_id or members.is_just_restored else ()

    @property
    def is_unnamed(self) -> bool:
        """Whether this node is a voter of a cluster that has committed no disk for it."""
        return self._engine.members.is_unnamed

    @property
    def has_own_noop(self) -> bool:
        """Whether this node serves as the leader and has committed an entry of its own term."""
        return self.serves and self._engine.raft.commit_index >= self._engine.raft.noop_index

    @property
    def takes_entries(self) -> bool:
        """Whether this leader and a quorum have disk space for an entry."""
        return self._engine.detector.quorum_takes_entries()

    @property
    def quorum_log_time_ms(self) -> int:
        """The median log time estimate of the voters that elected this leader; 0 if unknown."""
        return self._engine.clocks.quorum_log_time_ms()

    @property
    def voters_wall_ms(self) -> int | None:
        """Median wall clock of the voters; None until a quorum has reported its clocks."""
        return self._engine.clocks.voters_wall_ms()

    def wall_offsets(self, since_ms: int) -> list[tuple[int, int]]:
        """Return the voters' recent wall clocks; see `VoterClocks.wall_offsets`."""
        return self._engine.clocks.wall_offsets(since_ms)

    @property
    def all_wall_clocks_known(self) -> bool:
        """Whether every voter has reported its wall clock."""
        return self._engine.clocks.all_wall_clocks_known()

    @property
    def role(self) -> Role:
        member = self._engine.members.own
        resting = Role.FOLLOWER if member is not None and member.voter else Role.LEARNER
        return {LEADER: Role.LEADER, CANDIDATE: Role.CANDIDATE}.get(self._engine.raft.role, resting)

    @property
    def transfer_target(self) -> NodeId | None:
        """The target of the leadership transfer in progress; no proposals are allowed meanwhile."""
        return self._engine.transfer.target

    def transfer_refusal(self, target: NodeId | None) -> str:
        """Return the reason why leadership cannot be transferred now, or "" if it can."""
        return self._engine.transfer.refusal(target)

    def begin_transfer(self, target: NodeId | None) -> NodeId:
        """Start a leadership transfer, which the following steps perform.

        Args:
            target: A voter, or None for the voter that could serve soonest.

        Returns:
            The chosen target.
        """
        return self._engine.transfer.begin(target)

    def could_take_over(self, node_id: NodeId) -> bool:
        """Whether a peer may be given the lead now, answers, and keeps up."""
        return self._engine.transfer.could_take_over(node_id)

    def successor_rank(self, node_id: NodeId) -> tuple[int, ...]:
        """Return a key that is greatest for the peer that could serve soonest as the leader."""
        return self._engine.transfer.successor_rank(node_id)

    def set_goes_last(self, goes_last: bool) -> None:
        """Give the other voters a head start in elections, or stop doing so."""
        self._engine.local.goes_last = goes_last

    def hello(self) -> PeerHello:
        """Return this node's state for the handshake of a new link."""
        engine = self._engine
        return PeerHello(
            disk_id=engine.local.disk_id,
            term=engine.raft.term,
            last_index=engine.log.last_index,
            founding=engine.members.is_blank,
            # The cluster may know an earlier disk, and must then take this one for a new one.
            admitted=engine.members.admitted and not engine.members.is_unnamed,
            refusal_ms=engine.election.refusal_ms,
            witness=self.is_witness,
        )

    def lease_holds(self, now_ms: int) -> bool:
        """Whether the leader lease guarantees that no other node is elected before `now_ms`.

        If so, this node's store contains every acknowledged write once it has applied up to the
        commit index.

        Args:
            now_ms: Time on the same clock as `step`, read after the request arrived.
        """
        return self.has_own_noop and now_ms < self._engine.reads.lease_end_ms()

    def lease_has_just_ended(self, now_ms: int) -> bool:
        """Whether the lease has run out, but so recently that a round will probably renew it."""
        end_ms = self._engine.reads.lease_end_ms() if self.has_own_noop else 0
        return 0 < end_ms <= now_ms < end_ms + REFUSAL_MS

    @property
    def can_ask(self) -> bool:
        """Whether this node is linked to a leader that supports read index requests."""
        return self._engine.reads.leader_to_ask() is not None

    def staleness_ms(self, now_ms: int, applied_index: Index) -> int | None:
        """Return an upper bound on the staleness of a store at `applied_index`, or None."""
        if applied_index >= self.commit_index and self.lease_holds(now_ms):
            return 0
        return self._engine.staleness.bound_ms(now_ms, applied_index)

    @property
    def leader_silent_ms(self) -> int:
        """Time since the last message from a leader, as of the last Raft step."""
        return self._engine.local.now_ms - self._engine.detector.leader_contact_ms

    def peer_statuses(self) -> tuple[PeerStatus, ...]:
        """Return the connection and replication state of the other members."""
        engine = self._engine
        raft, members = engine.raft, engine.members
        statuses = []
        for member in members.configurations.in_force.members:
            state = members.peers.get(member.id)
            if state is not None:
                match = Index(raft.match_indexes[state.node]) if raft.is_leader else Index(0)
                statuses.append(
                    PeerStatus(
                        id=member.id,
                        connected=state.connected,
                        match_index=match,
                        applied_index=state.applied_index,
                        voter=members.is_named(member.id, state),
                        silent_ms=engine.detector.silent_ms(state) if raft.is_leader else 0,
                    )
                )
        return tuple(statuses)

    def match_index(self, node_id: NodeId) -> Index:
        """Return the highest index that a peer is known to hold durably, or 0."""
        state = self._engine.members.peers.get(node_id)
        return Index(0 if state is None else self._engine.raft.match_indexes[state.node])

    def synced_entries(self, *, syncs: bool) -> dict[str, tuple[int, int]]:
        """Return, by disk id, term and index of the last committed entry that a voter has synced.

        Only a leader knows any. `syncs` says whether this node's durable entries are synced.
        """
        engine = self._engine
        raft, view = engine.raft, engine.members.quorum_view
        entries: dict[str, tuple[int, int]] = {}
        if not raft.is_leader:
            return entries
        held: dict[str, int] = {}
        if view.own and syncs:
            held[engine.local.disk_id] = engine.log.durable_index()
        for state in view.peers:
            hello = state.hello
            if state.syncs and hello is not None:
                held[hello.disk_id] = raft.match_indexes[state.node]
        for disk_id, last in held.items():
            # A later leader may truncate what is not committed.
            index = min(last, raft.commit_index)
            term = engine.log.term_at(index)
            if term:
                entries[disk_id] = (term, index)
        return entries

    def has_lost(self, term: int, index: int) -> bool:
        """Whether this node lacks a committed entry, and has committed nothing that follows it."""
        log, commit = self._engine.log, self._engine.raft.commit_index
        return log.term_at(index) != term and (log.term_at(commit) or 0, commit) < (term, index)

    def may_have_forked(self, term: int, index: int, peer: NodeId) -> bool:
        """Whether a peer's floor for this disk shows that it may have committed on its own.

        A floor comes from a time with several voters. A node that has been the only voter ever
        since has forgotten them. Its terms prove nothing, because it may have used them twice.
        """
        log, members = self._engine.log, self._engine.members
        if members.may_vote and members.configurations.has_only_voter(self.node_id, Index(index)):
            return True
        lacks = index >= log.base_index and log.term_at(index) != term
        return lacks and not self.has_lost(term, index) and not members.is_member(peer)

    def configuration_floor(self) -> tuple[int, int] | None:
        """Return a committed and durable entry from the current configuration on, if any."""
        log = self._engine.log
        index = min(log.durable_index(), self._engine.raft.commit_index)
        term = log.term_at(index)
        is_covered = self._engine.members.configurations.last_index <= index
        return (term, index) if term and is_covered else None

    def replace_disk(self, disk_id: str) -> None:
        """Continue as a new disk. Only before the first step; later, pass `NewDisk` to a step."""
        self._engine.members.replace_disk(disk_id)

    def rounds(self, node_id: NodeId) -> tuple[int, int]:
        """Return this leader's latest round, and the latest that a peer has answered."""
        state = self._engine.members.peers.get(node_id)
        return self._engine.rounds.latest, 0 if state is None else state.confirmed_round

    def index_of(self, token: object) -> Index | None:
        """Return the index of an uncommitted proposal, or None."""
        return self._engine.proposals.index_of(token)

    def lowest_follower_match(self) -> Index | None:
        """Return the lowest match index of the connected followers that replicate from the log."""
        engine = self._engine
        raft = engine.raft
        if not raft.is_leader:
            return None
        matches = [
            raft.match_indexes[state.node]
            for state in engine.members.peers.values()
            if state.connected
            and state.reached
            and raft.next_indexes[state.node] > engine.log.base_index
        ]
        return Index(min(matches)) if matches else None

    def expects_replies(self) -> bool:
        """Whether a reply from a follower would let the leader make progress immediately.

        False if the leader has sent its whole log to every linked peer, all of it is committed, and
        no read, transfer or membership change is waiting, and the last heartbeat has renewed the
        lease.
        """
        engine = self._engine
        last = engine.log.last_index
        if (
            engine.raft.commit_index < last
            or engine.reads.pending
            or engine.rounds.awaits_heartbeat_replies
            or engine.transfer.target is not None
            or not engine.members.quorum_view.settled
        ):
            return True
        for state in engine.members.peers.values():
            if engine.raft.next_indexes[state.node] <= last and state.connected:
                return True
        return False

    def sync_may_commit(self) -> bool:
        """Whether the completion of this node's own sync could commit an entry immediately."""
        engine = self._engine
        raft = engine.raft
        if not raft.is_leader:
            return False
        if engine.members.quorum_view.quorum == 1:
            return True
        return bool(raft.match_indexes) and max(raft.match_indexes.values()) > raft.commit_index

    # -------------------------------------------------------------------- step

    def step(
        self,
        now_ms: int,
        inbox: Sequence[Inbound],
        proposals: Sequence[Proposal],
        *,
        changes: Sequence[ChangeRequest] = (),
        reads: bool = False,
        asks: bool = False,
        wall_ms: int = 0,
        log_time_ms: int = 0,
        leader_time: LeaderTime | None = None,
        stalled_ms: int = 0,
    ) -> Ready:
        """Advance Raft by one step: process the pending input and the timers.

        Args:
            now_ms: Monotonic time; never earlier than in the previous step.
            inbox: Input in order of arrival. A message that violates the protocol is skipped and
                reported in `Ready.violators`.
            proposals: On the leader each becomes one entry, in order.
            changes: Membership changes. Only one may be in progress; others are rejected.
            reads: Whether linearizable reads have arrived since the last step. They share
                `Ready.read_ticket`.
            asks: Whether follower reads need the leader's read index. They share `Ready.asked`.
            wall_ms: This node's wall clock, reported to the leader.
            log_time_ms: This node's estimate of the current log time, or 0 if it has none. Sent to
                candidates with a vote.
            leader_time: The leader's clocks, which it sends to followers with a read index.
            stalled_ms: Time since the last step that this node announced to its peers as busy.

        Returns:
            The effects to perform, in the order of its fields.

        Raises:
            SafetyViolationError: Continuing could violate Raft's safety. The node must stop without
                performing any effect of this step.
        """
        engine = self._engine
        local, raft = engine.local, engine.raft
        STEP_ENV.now_s, STEP_ENV.source = now_ms / 1000, self._random
        local.now_ms = now_ms
        local.wall_ms = wall_ms
        local.log_time_ms = log_time_ms
        local.leader_time = leader_time
        if stalled_ms:
            engine.detector.excuse_stall(stalled_ms)
        led_term = None
        if raft.is_leader:
            led_term = raft.term
            engine.election.step_down_if_stalled()
        for item in inbox:
            engine.take(item)
        for proposal in proposals:
            engine.proposals.propose(proposal)
        for change in changes:
            engine.changes.propose(change)
        ready = local.ready
        if reads or engine.reads.index_requests:
            engine.reads.register(reads=reads)
        if asks and not raft.is_leader:
            ready.asked = engine.reads.ask_read_index()
        engine.advance(self._new_cluster_id)
        self._finish(ready, led_term)
        local.ready = Ready(ready.sequence)
        engine.detector.last_step_ms = now_ms
        self.is_leader = raft.is_leader
        self.serves = self.is_leader and not self.is_witness
        return ready

    def commit_notices(self) -> list[tuple[NodeId, bytes]]:
        """Return messages that carry the commit index to the followers between two steps.

        They depend on no write: the term of a leader that has committed an entry is durable.
        """
        notices = self._engine.replication.commit_notices() if self.has_own_noop else []
        return [(node_id, encode(message)) for node_id, message in notices]

    def allocate_sequence(self) -> WriteSequence:
        """Return a sequence number for a WAL write that contains no records, only a sync mark."""
        return self._engine.log.allocate_sequence()

    def has_backlog(self) -> bool:
        """Whether another call to `step` would have work to do immediately."""
        engine = self._engine
        return engine.proposals.apply_backlog or (
            engine.raft.is_leader and engine.replication.has_backlog()
        )

    def pace_applying(self, *, slowly: bool) -> None:
        """Limit each Raft step to one committed entry while entries are slow to apply."""
        self._engine.proposals.applies_slowly = slowly

    def next_deadline_ms(self) -> int:
        """Return the time at which `step` must next be called, even if no input arrives."""
        engine = self._engine
        if engine.raft.is_leader:
            return engine.replication.heartbeat_due_ms
        if not engine.election.may_campaign:
            return engine.local.now_ms + engine.local.settings.heartbeat_ms
        return engine.election.due_ms()

    # ---------------------------------------------------------------- internal

    def _finish(self, ready: Ready, led_term: Term | None) -> None:
        engine = self._engine
        raft, members = engine.raft, engine.members
        if led_term is not None and not (raft.is_leader and raft.term == led_term):
            engine.proposals.on_leadership_lost()
            engine.reads.on_leadership_lost()
        elif engine.proposals.has_undecided:
            engine.proposals.answer_lost()
        log = engine.log
        if log.records:
            ready.records = log.take_records()
        ready.sequence = log.last_sequence
        ready.commit_hint = raft.commit_index
        if log.memory_bytes > engine.local.settings.log_memory_bytes_max:
            engine.replication.evict()
        if engine.replication.loaded or engine.replication.wanted:
            engine.replication.finish_reading()
        if raft.is_leader:
            for node_id, state in members.peers.items():
                if (
                    state.wants_snapshot
                    and state.connected
                    and engine.witnesses.may_send_snapshot()
                ):
                    ready.snapshot_peers += (node_id,)
        else:
            ready.is_removed = members.is_removed
        if raft.term != self._term_seen or raft.leader_id != self._leader_seen:
            self._term_seen, self._leader_seen = raft.term, raft.leader_id
            ready.leader_changed = True
            self.serving_leader_id = self._unless_witness(raft.leader_id)
        if ready.leader_changed or members.version != self._members_version:
            self._report_members(ready)

    def _report_members(self, ready: Ready) -> None:
        engine = self._engine
        members = engine.members
        self._members_version = members.version
        if members.configurations.in_force is not self._configuration_seen:
            self._configuration_seen = members.configurations.in_force
            ready.configuration = self._configuration_seen
        contacts_key = self._contacts_source()
        if contacts_key != self._contacts_key:
            self._contacts_key = contacts_key
            ready.contacts = self.contacts

    def _unless_witness(self, node_id: NodeId | None) -> NodeId | None:
        if node_id is None or self.is_witness_peer(node_id):
            return None
        return None if node_id == self.node_id and self.is_witness else node_id


def _hard_state(recovered: RecoveredLog, first_term: int) -> HardState:
    """Return the recovered hard state, in at least `first_term` and the log's last term."""
    last_term = recovered.base_term
    if recovered.entries:
        last_term = Term(recovered.entries[-1][2])
    elif recovered.evicted is not None:
        last_term = Term(recovered.evicted.last_term)
    last_term = Term(max(last_term, first_term))
    if recovered.hard_state.term >= last_term:
        return recovered.hard_state
    return HardState(Term(last_term), None)


def join_log(recovered: RecoveredLog, snapshot: SnapshotMeta | None) -> tuple[RecoveredLog, bool]:
    """Decide where the log starts, given a verified snapshot.

    A log that contains the snapshot's last entry keeps its tail, which may hold acknowledged
    writes (PySyncObj clears it). If the snapshot is ahead of the log or conflicts with it, the
    node stopped after making the snapshot durable and before resetting the log, so the log restarts
    after the snapshot.

    Returns:
        The log to start with, and whether the restart must be recorded in the WAL.
    """
    if snapshot is None or snapshot.index <= recovered.base_index:
        return recovered, False
    if recovered.term_at(snapshot.index) == snapshot.term:
        return recovered, False
    restarted = RecoveredLog(
        hard_state=recovered.hard_state,
        base_index=snapshot.index,
        base_term=snapshot.term,
        entries=[],
        commit_hint=snapshot.index,
        sequence=WriteSequence(recovered.sequence),
    )
    return restarted, True
