"""Planted bugs in the engine and the replica.

They restore the behaviour of PySyncObj 0.3.17 where that applies. The letters refer to
docs/internals/engine.md.
"""

from __future__ import annotations

import contextlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Any

from raftkv.engine import core as core_module
from raftkv.engine.core import RaftCore, join_log
from raftkv.engine.election import Election
from raftkv.engine.engine import Engine
from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.follower import Follower
from raftkv.engine.library import CANDIDATE, Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.log import RaftLog
from raftkv.engine.membership import Membership, PeerState
from raftkv.engine.membership_changes import MembershipChanges
from raftkv.engine.messages import Append, AppendReply, Heartbeat, VoteReply, WireEntry
from raftkv.engine.proposals import Proposals
from raftkv.engine.read_index import ReadIndex
from raftkv.engine.ready import OutgoingMessage, ProposalOutcome, ReadsReady, Ready, RecoveredLog
from raftkv.engine.replication import Replication
from raftkv.engine.rounds import Rounds
from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.store import KvStore
from raftkv.replica import recovery as recovery_module
from raftkv.replica.applier import Applier
from raftkv.replica.clock.batch_clock import BatchClock, LogTime
from raftkv.replica.log import durable_log
from raftkv.replica.log.outbox import Outbox
from raftkv.replica.writes.in_flight import Batch, InFlight
from raftkv.types import (
    ChangeKind,
    Configuration,
    Index,
    MembershipChange,
    NodeId,
    SnapshotMeta,
    WriteSequence,
)
from raftkv.types.peer_frames import PEER_RAFT
from tests.support.engine.parts import core_with
from tests.support.sim.planted.registry import core_bug, engine_bug, mutant, patch_bug, patched

# ----------------------------------------------------------------- replication


@engine_bug("A", "replies from another term are ignored")
class _RepliesWithoutTerm(Replication):
    def on_append_reply(self, node_id: NodeId, message: AppendReply) -> None:
        index = min(message.index, self._log.last_index) if message.success else message.index
        round_ = min(message.round, self._rounds.latest)
        reply = AppendReply(self._raft.term, round_, message.success, index, message.full)
        super().on_append_reply(node_id, reply)


@engine_bug("B", "a follower truncates only from the first real conflict")
class _TruncatesAlways(Follower):
    """Truncates everything after the previous index and lowers the commit index, like PySyncObj."""

    def _skip_held(self, entries: list[WireEntry], previous: int) -> tuple[list[WireEntry], int]:
        if not entries and previous < self._log.last_index:
            self._raft._SyncObj__deleteEntriesFrom(previous + 1)
            self._members.on_truncated(previous + 1)
        return entries, previous

    def _check_uncommitted(self, node_id: NodeId, conflict: int) -> None:
        pass


# N1's heartbeats carry the commit index in the bits above the round number.
_COMMIT_SHIFT = 40


class _TrustsHeartbeats(Follower):
    def on_heartbeat(self, node_id: NodeId, message: Heartbeat) -> None:
        commit, round_ = divmod(message.round, 1 << _COMMIT_SHIFT)
        super().on_heartbeat(node_id, Heartbeat(message.term, round_))
        commit = min(commit, self._log.last_index)
        if message.term == self._raft.term and commit > self._raft.commit_index:
            self._members.commit(Index(commit))


@engine_bug("N1", "a message that did not verify the log commits nothing", _TrustsHeartbeats)
class _CommitsUnverified(LocalNode):
    """Heartbeats carry the commit index, which followers trust even while a snapshot streams in."""

    def send(self, node_id: NodeId, message: Any, depends: WriteSequence | None = None) -> None:
        if type(message) is Heartbeat and self.engine.raft.is_leader:
            message = Heartbeat(
                message.term, message.round | self.engine.raft.commit_index << _COMMIT_SHIFT
            )
        super().send(node_id, message, depends)


# Maximum number of messages per burst.
_BURST = 50


class _SendsBursts(Replication):
    def on_append_reply(self, node_id: NodeId, message: AppendReply) -> None:
        if self._raft.is_leader and message.term == self._raft.term and not message.success:
            self._members.peers[node_id].rewind_round = -1
        super().on_append_reply(node_id, message)

    def broadcast(self) -> None:
        if self._local.now_ms < self.heartbeat_due_ms and not self._rounds.requested:
            return
        super().broadcast()
        for node_id, state in self._members.peers.items():
            for _ in range(_BURST):
                if state.connected and state.reached and not state.wants_snapshot:
                    self._send_to(node_id, state, due=False)

    def has_backlog(self) -> bool:
        return False


@engine_bug("N4", "a burst of rejections rewinds the next index only once", _SendsBursts)
class _RewindsAgain(Follower):
    """Restores PySyncObj's rejections, its handling of them, and its uninterrupted bursts."""

    def _next_hint(self, previous: int, held_term: int | None) -> int:
        return self._log.last_index + 1 if held_term is None else previous


@engine_bug("old terms", "entries of earlier terms are not committed by counting copies")
class _OldTermCommits(Replication):
    def advance_commit(self) -> None:
        matches = [
            self._raft.match_indexes[state.node] for state in self._members.quorum_view.peers
        ]
        candidate = self._members.quorum_value(matches, self._log.durable_index())
        if candidate > self._raft.commit_index:
            self._members.commit(Index(candidate))
            self._raft.leader_commit_index = candidate


@engine_bug("early discard", "a write fails definitely only if no later leader can commit it")
class _DiscardsEarly(Proposals):
    def answer_lost(self) -> None:
        known = len(self._local.ready.outcomes)
        super().answer_lost()
        self._local.ready.outcomes[known:] = [
            ProposalOutcome(one.token, True, "entry discarded")
            for one in self._local.ready.outcomes[known:]
        ]


# ------------------------------------------------------------------ durability


class _EagerOutbox(Outbox):
    def post(self, messages: list[OutgoingMessage]) -> None:
        for message in messages:
            self._network.send(message.node, PEER_RAFT, message.body)


patch_bug("sent early", "a message is sent only after the state it depends on is synced",
          durable_log, Outbox=_EagerOutbox)  # fmt: skip


@engine_bug("sync in flight", "an entry resent while its sync is in flight is not acknowledged")
class _AcknowledgesWhatIsInFlight(Follower):
    """An acknowledgement waits only for the writes of the current step."""

    def _acknowledge(self, node_id: NodeId, message: Append, index: Index) -> None:
        depends = self._log.hard_state_sequence
        if self._log.records:
            depends = self._log.acknowledgement_depends(index)
        self._reply(node_id, message.round, success=True, index=index, depends=depends)


class _LogByIndex(RaftLog):
    """An index counts as durable once any write that reached it is synced."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._reached: list[int] = [self.last_index]
        self._reached_by: list[int] = [arguments["sequence"]]

    def add(self, command: bytes, idx: int, term: int) -> None:
        super().add(command, idx, term)
        if idx > self._reached[-1]:
            self._reached.append(idx)
            self._reached_by.append(self.last_sequence + 1)

    def durable_index(self) -> Index:
        position = bisect_right(self._reached_by, self.synced) - 1
        return Index(min(self._reached[position], self.last_index))

    def acknowledgement_depends(self, index: int) -> WriteSequence:
        position = bisect_left(self._reached, index)
        sequence = self._reached_by[min(position, len(self._reached_by) - 1)]
        return WriteSequence(max(sequence, self.hard_state_sequence))


patch_bug("durable by index", "durability is tracked by write sequence, never by index",
          core_module, RaftLog=_LogByIndex)  # fmt: skip


@engine_bug("own copy", "a leader counts itself only up to its durable index")
class _CountsUnsynced(Replication):
    def advance_commit(self) -> None:
        self._log.durable_index = lambda: self._log.last_index  # type: ignore[method-assign]
        super().advance_commit()


# Commit indexes stored outside the logs, by disk id.
HINTS: dict[str, int] = {}


class _BelievesTheHint(Proposals):
    """Treats any entry at or below the hint as committed, like PySyncObj's apply loop."""

    hint = 0

    def apply_committed(self) -> None:
        index = min(self.hint, self._log.last_index)
        if index > self._raft.commit_index:
            self.engine.members.commit(Index(index))
        HINTS[self._local.disk_id] = max(self._raft.commit_index, HINTS.get(self._local.disk_id, 0))
        super().apply_committed()


@core_bug("hint", "the commit hint is stored in the log's frames and clamped to its end")
class _HintBesideLogCore(core_with(_BelievesTheHint)):
    """Stores the hint outside the log, like PySyncObj's `.meta` file, and trusts it."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._engine.proposals.hint = HINTS.get(arguments["disk_id"], 0)


# ----------------------------------------------------------- restart, snapshots


def _clears_the_log(
    recovered: RecoveredLog, snapshot: SnapshotMeta | None
) -> tuple[RecoveredLog, bool]:
    if snapshot is None or snapshot.index == recovered.base_index:
        return join_log(recovered, snapshot)
    bare = RecoveredLog(
        hard_state=recovered.hard_state,
        base_index=Index(0),
        base_term=recovered.base_term,
        entries=[],
        commit_hint=Index(0),
        sequence=recovered.sequence,
    )
    return join_log(bare, snapshot)


patch_bug("N2", "a log that covers the snapshot keeps its tail at restart",
          recovery_module, join_log=_clears_the_log)  # fmt: skip


@engine_bug("SN back", "a snapshot older than the current state is never installed")
class _InstallsBackwards(Engine):
    def on_snapshot_received(self, node_id: NodeId, meta: SnapshotMeta) -> None:
        if meta.index < self.raft.commit_index:
            self.raft.commit_index = Index(0)
            self.log.restart(meta.index, meta.term)
        super().on_snapshot_received(node_id, meta)


class _ClampsAcknowledgements(Replication):
    def on_append_reply(self, node_id: NodeId, message: AppendReply) -> None:
        if message.success and message.index > self._log.last_index:
            message = AppendReply(
                message.term, message.round, True, self._log.last_index, message.full
            )
        super().on_append_reply(node_id, message)


@engine_bug(
    "SN tail",
    "a snapshot is acknowledged with its own index, whatever tail is kept",
    _ClampsAcknowledgements,
)
class _AcknowledgesTheTail(Engine):
    def on_snapshot_received(self, node_id: NodeId, meta: SnapshotMeta) -> None:
        super().on_snapshot_received(node_id, meta)
        if node_id in self.members.peers:
            self.local.ready.messages.pop()
            reply = AppendReply(self.raft.term, 0, True, self.log.last_index, self.local.disk_full)
            self.local.send(node_id, reply, self.log.acknowledgement_depends(self.log.last_index))


# ------------------------------------------------------------------- membership


@engine_bug("N3", "one membership change at a time")
class _ManyChanges(MembershipChanges):
    def temporary_refusal(self, change: MembershipChange) -> str:
        refusal = super().temporary_refusal(change)
        if refusal != "another membership change is not committed yet":
            return refusal
        if change.kind is ChangeKind.PROMOTE:
            refusal = self._promotion_refusal(change.node)
            if refusal:
                return refusal
        return self._quorum_refusal(change)

    def propose_configuration(self, configuration: Configuration) -> bool:
        if not self._raft.is_leader or self._raft.commit_index < self._raft.noop_index:
            return False
        self._append_configuration(configuration)
        return True


class _ConfigurationsOnceApplied(Proposals):
    unapplied: tuple[tuple[Index, Configuration], ...] = ()

    def apply_committed(self) -> None:
        super().apply_committed()
        while self.unapplied and self.unapplied[0][0] <= self._raft.applied_index:
            index, configuration = self.unapplied[0]
            self.unapplied = self.unapplied[1:]
            if index > self.engine.members.configurations.last_index:
                self.engine.members.configurations.append(index, configuration)
                self.engine.members.refresh()


class _TruncatesUnapplied(Raft):
    def _SyncObj__deleteEntriesFrom(self, fromIDx: int) -> None:
        super()._SyncObj__deleteEntriesFrom(fromIDx)
        part = self.engine.proposals
        part.unapplied = tuple(one for one in part.unapplied if one[0] < fromIDx)


@core_bug("K", "after a restart the configuration is the last one in the log")
class _ConfigurationOnceAppliedCore(core_with(_ConfigurationsOnceApplied, _TruncatesUnapplied)):
    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        engine: Any = self._engine
        history = engine.members.configurations
        known = [one for one in history._stack if one[0] <= engine.raft.applied_index]
        engine.proposals.unapplied = tuple(history._stack[len(known) :])
        history._stack = known or history._stack[:1]
        history.last_index, history.in_force = history._stack[-1]
        engine.members.refresh()


@engine_bug("no rollback", "a truncation rolls back the active configuration")
class _KeepsTruncatedConfigurations(Membership):
    def on_truncated(self, first: int) -> None:
        pass


@engine_bug("wiped votes", "a node whose disk was wiped neither votes nor counts toward a quorum")
class _AnyDisk(Membership):
    @property
    def may_vote(self) -> bool:
        return self.own is not None and self.own.voter

    def is_named(self, node_id: NodeId, state: PeerState) -> bool:
        member = self.configurations.in_force.member(node_id)
        return member is not None and member.voter

    def is_other_disk(self, node_id: NodeId, state: PeerState) -> bool:
        return False

    def counts(self, node_id: NodeId, state: PeerState) -> bool:
        return self.is_named(node_id, state)


# -------------------------------------------------------------------- elections


class _CountsEveryReply(Election):
    def _may_answer(self, message: Any) -> bool:
        return True

    def on_vote_reply(self, node_id: NodeId, message: VoteReply) -> None:
        self.votes_received.discard(node_id)
        super().on_vote_reply(node_id, message)


@engine_bug("V", "each voting member is counted once, and no other node", _CountsEveryReply)
class _CountsVotes(Membership):
    """Asks every node for a vote and counts every reply, like PySyncObj."""

    def is_named(self, node_id: NodeId, state: PeerState) -> bool:
        if self._raft.role == CANDIDATE or self.engine.election.prevotes is not None:
            return True
        return super().is_named(node_id, state)


@engine_bug("any log", "a vote is granted only to a candidate whose log is up to date")
class _AnyLogWins(Election):
    def on_vote_request(self, node_id: NodeId, message: Any) -> None:
        longest = type(message)(
            term=message.term,
            last_index=1 << 60,
            last_term=1 << 60,
            pre=message.pre,
            transfer=message.transfer,
        )
        super().on_vote_request(node_id, longest)


class _NoPreVote(Election):
    def _ask_for_prevotes(self) -> None:
        self.campaign()


class _NoStickiness(Election):
    def is_sticky(self) -> bool:
        return False


class _NoCheckQuorum(FailureDetector):
    def hears_quorum(self) -> bool:
        return True


class _LibraryElections(_NoPreVote, _NoStickiness):
    pass


engine_bug("E", "pre-vote, stickiness and check-quorum together", _NoCheckQuorum)(_LibraryElections)
engine_bug("E pre-vote", "a node that cannot win does not raise the term")(_NoPreVote)
engine_bug("E stickiness", "a node with a live leader grants no vote")(_NoStickiness)
engine_bug("E check-quorum", "a leader steps down without replies from a quorum")(_NoCheckQuorum)


# ------------------------------------------------------------------------ reads


@engine_bug("read without no-op", "a read waits until the leader's own no-op is committed")
class _ReadsBeforeNoop(ReadIndex):
    def register(self, *, reads: bool) -> None:
        super().register(reads=reads)
        if reads and self.pending:
            self.pending[-1] = ReadsReady(self.pending[-1].ticket, self._raft.commit_index)


@engine_bug("read rounds", "a read needs replies to a round begun after it arrived")
class _AnyRoundConfirms(Rounds):
    """Any reply that arrives after a read confirms it, even one from an earlier round."""

    def note_reply(self, state: PeerState, round_: int) -> None:
        super().note_reply(state, self.latest)


@engine_bug("read without round", "a leader confirms its leadership with a quorum before a read")
class _ReadsWithoutRound(Rounds):
    def confirmed(self) -> int:
        return self.latest


# ------------------------------------------------------------------------ apply


def _apply_again(applier: Any, store: Any) -> None:
    """Mark the entry that was being applied as not applied."""
    applier._core._engine.raft.applied_index = Index(store.applied_index)


def _resolve_uncontained(batches: InFlight, batch: Batch, results: Any) -> None:
    position = 0
    batches._end(batch)
    if batches._close(batch):
        for completion, count in batch.runs:
            completion.resolve(results[position : position + count])
            position += count


_APPLY = Applier._apply


def _apply_and_answer_at_once(applier: Any, ready: Ready, store: Any, listener: Any) -> None:
    try:
        _APPLY(applier, ready, store, listener)
    except ConnectionResetError:
        store.applied_index -= 1
        _apply_again(applier, store)


@mutant("AP answers", "an entry is applied once, even if replying raises")
@contextlib.contextmanager
def _answers_uncontained() -> Iterator[type[RaftCore]]:
    with patched(InFlight, resolve=_resolve_uncontained):
        with patched(Applier, _apply=_apply_and_answer_at_once) as core_class:
            yield core_class


def _run_uncontained(store: Any, _index: int, commands: Any) -> list[object]:
    results: list[object] = []
    for command in commands:
        try:
            results.append(store._handlers[command[0]](store._keyspace, command))
        except CommandError as error:
            results.append(ErrorReply(error.message))
    return results


def _apply_or_try_again(applier: Any, ready: Ready, store: Any, listener: Any) -> None:
    try:
        _APPLY(applier, ready, store, listener)
    except TypeError:
        store._failed = False
        _apply_again(applier, store)


@mutant("AP commands", "a command that raises is undone and skipped")
@contextlib.contextmanager
def _commands_uncontained() -> Iterator[type[RaftCore]]:
    with patched(KvStore, _run=_run_uncontained):
        with patched(Applier, _apply=_apply_or_try_again) as core_class:
            yield core_class


# ------------------------------------------------------------------------- time


def _stamp_without_going_back(clock: Any, store: KvStore) -> tuple[int, int]:
    time = clock._advance(store)
    return max(time.log_time_ms, store.log_time_ms), max(time.lease_time_ms, store.lease_time_ms)


@mutant("time", "log time continues from the latest entry, applied or not")
@contextlib.contextmanager
def _never_catches_up() -> Iterator[type[RaftCore]]:
    with patched(LogTime, catch_up=lambda *_: None):
        with patched(BatchClock, stamp=_stamp_without_going_back) as core_class:
            yield core_class
