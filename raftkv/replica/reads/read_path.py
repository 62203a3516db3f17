"""Serves reads at every read level, and the tokens with which a client reads its own writes.

ADR 23 explains what each read level proves. Here the proof is checked first,
against a fresh clock reading, and the read is executed afterwards. However long it takes, its
result is at least as new as the store was at the time of the check. All levels but `stale` also
check for keys that have expired since the last entry; see `replica.reads.expiry`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, Protocol

from raftkv.engine.ready import Proposal, Ready
from raftkv.kv.catalog.opcodes import Command, ErrorReply
from raftkv.kv.store import KvStore, ReadProgress
from raftkv.replica.clock.batch_clock import BatchClock
from raftkv.replica.context import ReplicaContext
from raftkv.replica.group_commit import GroupCommit
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.replica.ports import Stopwatch
from raftkv.replica.reads.expiry import CANNOT_EXPIRE, LISTING_OPCODES, ExpiryCheck
from raftkv.replica.reads.follower_reads import BEHIND, FollowerReads
from raftkv.replica.reads.linearizable import Read, ReadQueue, Round
from raftkv.replica.reads.read_turns import ReadTurns
from raftkv.replica.reads.term_reports import TermReports
from raftkv.seams import NOT_LEADER, SHUTTING_DOWN, Completion, Failure
from raftkv.types import Index, LeaderTime, Term
from raftkv.types.term_report import TermReport

_BEHIND_REPLY: Final = ErrorReply(f"NOTAPPLIED {BEHIND.reason}")
_UNKNOWN_REPLY: Final = ErrorReply("NOTAPPLIED stale unknown")
# A follower that is staler than this leaves linearizable reads to the leader.
_KEEPS_UP_MS: Final = 1000


class IndexReads(Protocol):
    """Serves the reads of search indexes; `replica.search_runner` implements it."""

    def read(
        self,
        command: Command,
        completion: Completion,
        withdraw: Callable[[KvStore], bool],
        execute: Callable[[Command, KvStore], object],
    ) -> None:
        """Execute a read of an index whose read barrier has passed."""

    def postpone(self, stalled_ms: int) -> None:
        """Extend all deadlines by the time that this node was blocked."""

    def close(self, failure: Failure) -> None:
        """Fail the unfinished requests."""


class ReadPath:
    """Takes a read from its arrival to its reply.

    Attributes:
        rounds: The leader's reads that wait for a quorum, or for their index to be applied.
        follower: The requests that wait for the leader's read index, or for a token.
    """

    def __init__(
        self,
        context: ReplicaContext,
        clock: BatchClock,
        incremental: IncrementalWork,
        search: IndexReads,
        group_commit_clients_min: int,
        stopwatch: Stopwatch | None,
    ) -> None:
        timeout_ms = context.config.timing.request_timeout_ms
        self._context = context
        self._core = context.core
        self._clock = clock
        self._timeout_ms = timeout_ms
        self.rounds = ReadQueue(timeout_ms, stopwatch)
        self.group_commit = GroupCommit(group_commit_clients_min)
        self.follower = FollowerReads(timeout_ms)
        self._search = search
        self._reports = TermReports(context)
        self._turns = ReadTurns(incremental, search.read, context.wake)
        self._awaited: Collection[bytes] = ()

    def read(self, commands: Sequence[Command], completion: Completion) -> None:
        """Evaluate reads linearizably on the leader. The caller must not modify `commands`."""
        self._add_read(Read(commands, completion, sliced=False))

    def read_sliced(self, command: Command, completion: Completion, *, linearizable: bool) -> None:
        """Read the whole store incrementally; `completion` receives the single result."""
        read = Read([command], completion, sliced=True)
        if linearizable:
            self._add_read(read)
        else:
            self._turns.serve(self._context.store, read, None)

    def _add_read(self, read: Read) -> None:
        if not self._core.is_leader:
            read.completion.fail(NOT_LEADER)
        elif self._context.stopped is not None:
            read.completion.fail(SHUTTING_DOWN)
        else:
            self.rounds.add(read)
            if not self.group_commit.active:
                self._context.wake()

    def read_leased(self, commands: Sequence[Command], completion: Completion) -> None:
        """Serve linearizable reads at once while the leader lease is valid; else use `read`."""
        context, core = self._context, self._core
        # Another node may already have served entries that are committed but not applied here.
        is_current = context.stopped is None and context.store.applied_index >= core.commit_index
        now_ms = context.clock.now_ms()
        if is_current and core.lease_holds(now_ms):
            self._serve_as_leader(Read(commands, completion, sliced=False), now_ms)
        else:
            self.read(commands, completion)

    def read_covered(
        self, commands: Sequence[Command], completion: Completion, *, sliced: bool = False
    ) -> None:
        """Serve reads at once: a round since their arrival, or a gateway, confirms them."""
        if self._core.is_leader:
            self._serve_as_leader(Read(commands, completion, sliced), self._context.clock.now_ms())
        else:
            completion.fail(NOT_LEADER)

    def term_report(self) -> TermReport:
        return self._reports.current()

    def unconfirmed_report(self) -> TermReport | None:
        return self._reports.for_unconfirmed_reads()

    def _serve_as_leader(self, read: Read, now_ms: int) -> None:
        store = self._context.store
        check = ExpiryCheck(self._clock.read(now_ms, store), now_ms + self._timeout_ms)
        self._turns.serve(store, read, check)

    @property
    def can_read_by_index(self) -> bool:
        """Whether the leader can be asked for a read index, and this node is not lagging."""
        staleness_ms = self.staleness_ms()
        return staleness_ms is not None and staleness_ms <= _KEEPS_UP_MS and self._core.can_ask

    def read_by_index(self, commands: Sequence[Command], completion: Completion) -> None:
        """Evaluate reads linearizably on this node's store, using the leader's read index.

        Fails with `NOT_LEADER` if there is no leader to ask, or the leader changes before it
        replies.
        """
        if self._context.stopped is not None:
            completion.fail(SHUTTING_DOWN)
            return
        self.follower.add(Read(list(commands), completion, sliced=False))
        self._context.wake()

    def read_stale(self, command: Command) -> object:
        """Evaluate one read on this node's store immediately."""
        return self._context.store.execute(command)

    def read_in_turn(
        self, command: Command, completion: Completion, bound_ms: int | None, *, sliced: bool
    ) -> None:
        """Like `read_local` after `local_refusal`, but after the clients that already wait."""
        check = None if bound_ms is None else self._bounded_check(bound_ms)
        self._turns.serve(self._context.store, Read([command], completion, sliced), check)

    def read_local(self, command: Command, bound_ms: int | None, floor_index: Index) -> object:
        """Evaluate one read on this node's store immediately, if the store is fresh enough.

        Args:
            command: A read command.
            bound_ms: Maximum staleness: the store must contain every write acknowledged at least
                this long ago, and a key that expired before then is not returned. None for no
                bound.
            floor_index: Index that must be applied.

        Returns:
            The result, or an `ErrorReply` that begins with NOTAPPLIED.
        """
        refusal = self.local_refusal(bound_ms, floor_index)
        if refusal is not None:
            return refusal
        if bound_ms is None or command[0] in LISTING_OPCODES:
            return self._context.store.execute(command)
        check = self._bounded_check(bound_ms)
        results = self._context.store.execute_all((command,), ReadProgress([], check.time))
        return results[0] if results else check.refusal

    def _bounded_check(self, bound_ms: int) -> ExpiryCheck:
        """Return a check for what expired longer ago than the bound, by this node's estimate."""
        store = self._context.store
        age_ms = self._context.time_keeper.present_ms() - store.log_time_ms
        excess_ms = age_ms - bound_ms
        time = LeaderTime(store.log_time_ms + excess_ms, store.lease_time_ms + excess_ms)
        return ExpiryCheck(time, 0, ErrorReply(f"NOTAPPLIED stale {age_ms}"))

    def local_refusal(self, bound_ms: int | None, floor_index: Index) -> ErrorReply | None:
        """Return an error if this node's store is too stale for a read; see `read_local`."""
        if self._context.store.applied_index < floor_index:
            return _BEHIND_REPLY
        if bound_ms is None:
            return None
        staleness_ms = self.staleness_ms()
        if staleness_ms is None:
            return _UNKNOWN_REPLY
        if staleness_ms <= bound_ms:
            return None
        return ErrorReply(f"NOTAPPLIED stale {staleness_ms}")

    def needs_round(self, bound_ms: int, floor_index: Index) -> bool:
        """Whether this leader's lease has just ended, and only that would refuse a bounded read."""
        context = self._context
        return (
            self._core.lease_has_just_ended(context.clock.now_ms())
            and context.store.applied_index >= floor_index
            and self.local_refusal(bound_ms, floor_index) is not None
        )

    def staleness_ms(self) -> int | None:
        """Return an upper bound on the staleness of this node's store, or None if unknown."""
        return self._core.staleness_ms(
            self._context.clock.now_ms(), Index(self._context.store.applied_index)
        )

    # ------------------------------------------------------------------- tokens

    def take_token(self, completion: Completion, *, ask: bool) -> None:
        """Produce a consistency token: a log position that covers every reply sent so far.

        Args:
            completion: Receives one result, `term/index` as bytes.
            ask: Another node may have sent replies, so cover what it had applied too.
        """
        if not ask:
            completion.resolve([self.token()])
        elif self._core.serves:
            # A new leader may not yet have applied everything that its predecessor acknowledged.
            self.read([], _TokenCompletion(self, completion))
        else:
            self.read_by_index([], _TokenCompletion(self, completion))

    def token(self) -> bytes:
        """Return the log position that this node has applied, as a consistency token."""
        index = Index(self._context.store.applied_index)
        return b"%d/%d" % (self._core.log.term_at(index) or 0, index)

    def await_token(self, term: Term, index: Index, completion: Completion) -> None:
        """Wait until this node has applied a token's log position; fail definitely on timeout."""
        held = self._core.log.term_at(index)
        if (
            held is not None
            and term
            and index <= self._context.store.applied_index
            and held != term
        ):
            completion.resolve(
                [ErrorReply(f"ERR token {term}/{index} is not in this cluster's log")]
            )
        elif self._context.stopped is not None:
            completion.fail(SHUTTING_DOWN)
        else:
            self.follower.await_applied(index, self._context.clock.now_ms(), completion)
            self._context.wake()

    # ---------------------------------------------------------- blocked clients

    def await_keys(self, keys: Collection[bytes]) -> None:
        """Watch `keys` for blocked clients, recording when a collection is created or removed."""
        self._awaited = keys
        self._context.store.await_keys(keys)

    def take_ready(self) -> Iterable[bytes]:
        """Return the watched keys whose collection was created or removed since the last call."""
        return self._context.store.take_ready()

    def store_replaced(self) -> None:
        """Watch the same keys in the new store."""
        self._context.store.await_keys(self._awaited)

    # --------------------------------------------------------------------- turn

    def starts_round(self, now_ms: int, proposals: Sequence[Proposal]) -> bool:
        """Whether to start confirming the newly arrived reads in this Raft step.

        This is always worthwhile if there are proposals, because the reads then share their
        messages.
        """
        in_flight = bool(self.rounds.unconfirmed)
        waits = self.group_commit.keeps_waiting(now_ms, in_flight=in_flight)
        return bool(proposals) or not waits

    def answer(self, ready: Ready, now_ms: int) -> bool:
        """Serve or fail the reads that a step has decided; return whether any may have ended."""
        rounds, store = self.rounds, self._context.store
        had_waiting = bool(self._turns.waiting)
        has_ended = had_waiting or ready.reads_failed
        if self._turns.overdue and (ready.reads_failed or ready.leader_changed):
            has_ended = True
            self._turns.fail_overdue(NOT_LEADER)
        if ready.reads_failed:
            rounds.fail_all()
        if ready.reads is not None:
            rounds.confirm(ready.reads)
        if rounds.confirmed:
            has_ended = True
            rounds.serve(Index(store.applied_index), self._execute)
        if self.follower.active:
            has_ended = True
            self.follower.turn(ready, Index(store.applied_index), now_ms, self._execute)
        if self._turns.overdue:
            self._review_overdue()
            has_ended, had_waiting = True, bool(self._turns.waiting)
        if had_waiting:
            self._turns.take_turn(store)
        return has_ended

    def _execute(self, round_: Round) -> None:
        """Evaluate reads that a quorum has confirmed."""
        store, reads = self._context.store, round_.reads
        time = round_.time or self._clock.read(self._context.clock.now_ms(), store)
        check = ExpiryCheck(time, round_.deadline_ms, CANNOT_EXPIRE if round_.disk_full else None)
        if len(reads) == 1:
            self._turns.serve(store, reads[0], check)
        else:
            self._turns.serve_all(store, reads, check)

    def _review_overdue(self) -> None:
        """Request the entry that reads wait for, and resume those that can wait no longer."""
        store, now_ms = self._context.store, self._context.clock.now_ms()
        if self._core.is_leader:
            now, is_full = self._clock.read(now_ms, store), not self._core.takes_entries
            for check in self._turns.overdue_checks():
                # Lease time is set back after a long command.
                check.time = time = LeaderTime(
                    min(check.time.log_time_ms, now.log_time_ms),
                    min(check.time.lease_time_ms, now.lease_time_ms),
                )
                if is_full:
                    check.refusal = CANNOT_EXPIRE
                elif store.may_have_overdue(time) and self._clock.request_tick(time):
                    self._context.wake()
        self._turns.resume_overdue(store, now_ms)

    def overdue_deadline_ms(self) -> int | None:
        """Return the next time at which a read stops waiting for an entry."""
        return self._turns.next_deadline_ms() if self._turns.overdue else None

    def end_group_commit(self, now_ms: int) -> None:
        """Wake the replica for reads that group commit delayed, once their wait has ended."""
        rounds = self.rounds
        if self.group_commit.ends(now_ms, in_flight=bool(rounds.unconfirmed)) and rounds.new:
            self._context.wake()

    def postpone(self, stalled_ms: int) -> None:
        """Extend all deadlines by the time that this node was blocked."""
        self.rounds.postpone(stalled_ms)
        self.follower.postpone(stalled_ms)
        self._turns.postpone(stalled_ms)
        self._search.postpone(stalled_ms)

    def close(self) -> None:
        """Fail the waiting requests, because the node is stopping."""
        self._turns.close(SHUTTING_DOWN)
        self._search.close(SHUTTING_DOWN)
        self.follower.close(SHUTTING_DOWN)


class _TokenCompletion:
    """A callback that replies with the applied log position once reads are linearizable."""

    def __init__(self, reads: ReadPath, completion: Completion) -> None:
        self._reads = reads
        self._completion = completion

    def resolve(self, _results: Sequence[object]) -> None:
        self._completion.resolve([self._reads.token()])

    def fail(self, failure: Failure) -> None:
        self._completion.fail(failure)
