"""Lease reads, follower reads and bounded-staleness reads, and the tokens that order them.

`engine.syncobj_reads` explains what each read level proves. Here the proof is checked first,
against a fresh clock reading, and the read is executed afterwards. However long it takes, its
result is at least as new as the store was at the time of the check.
"""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.replica.reads.follower_reads import BEHIND, FollowerReads
from raftkv.replica.reads.linearizable import Read
from raftkv.replica.requests import Command, ReplicaRequests
from raftkv.seams import SHUTTING_DOWN, Clock, Completion, Failure
from raftkv.types import Index, Term

_BEHIND_REPLY = ErrorReply(f"NOTAPPLIED {BEHIND.reason}")
_UNKNOWN_REPLY = ErrorReply("NOTAPPLIED stale unknown")
# A follower that is staler than this leaves linearizable reads to the leader.
_KEEPS_UP_MS = 1000


class ReadLevels(ReplicaRequests):
    """Base class of `Replica` for lease reads, follower reads and bounded-staleness reads."""

    _clock: Clock
    _follower_reads: FollowerReads

    def read_leased(self, commands: Sequence[Command], completion: Completion) -> None:
        """Serve linearizable reads at once while the leader lease is valid; else use `read`."""
        core = self._core
        # Another node may already have served entries that are committed but not applied here.
        is_current = self.stopped is None and self.store.applied_index >= core.commit_index
        if is_current and core.lease_holds(self._clock.now_ms()):
            self._read_turns.serve(self.store, Read(commands, completion, sliced=False))
        else:
            self.read(commands, completion)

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
        if self.stopped is not None:
            completion.fail(SHUTTING_DOWN)
            return
        self._follower_reads.add(Read(list(commands), completion, sliced=False))
        self._wake()

    def read_local(self, command: Command, bound_ms: int | None, floor_index: Index) -> object:
        """Evaluate one read on this node's store immediately, if the store is fresh enough.

        Args:
            command: A read command.
            bound_ms: Maximum staleness: the store must contain every write acknowledged at least
                this long ago. None for no bound.
            floor_index: Index that must be applied.

        Returns:
            The result, or an `ErrorReply` that begins with NOTAPPLIED.
        """
        refusal = self.local_refusal(bound_ms, floor_index)
        return self.store.execute(command) if refusal is None else refusal

    def local_refusal(self, bound_ms: int | None, floor_index: Index) -> ErrorReply | None:
        """Return an error if this node's store is too stale for a read; see `read_local`."""
        if self.store.applied_index < floor_index:
            return _BEHIND_REPLY
        if bound_ms is None:
            return None
        staleness_ms = self.staleness_ms()
        if staleness_ms is None:
            return _UNKNOWN_REPLY
        if staleness_ms <= bound_ms:
            return None
        return ErrorReply(f"NOTAPPLIED stale {staleness_ms}")

    def staleness_ms(self) -> int | None:
        """Return an upper bound on the staleness of this node's store, or None if unknown."""
        return self._core.staleness_ms(self._clock.now_ms(), Index(self.store.applied_index))

    # ------------------------------------------------------------------- tokens

    def take_token(self, completion: Completion, *, ask: bool) -> None:
        """Produce a consistency token: a log position that covers every reply sent so far.

        Args:
            completion: Receives one result, `term/index` as bytes.
            ask: Another node may have sent replies, so cover what it had applied too.
        """
        if not ask:
            completion.resolve([self.token()])
        elif self.is_leader:
            # A new leader may not yet have applied everything that its predecessor acknowledged.
            self.read([], _TokenCompletion(self, completion))
        else:
            self.read_by_index([], _TokenCompletion(self, completion))

    def token(self) -> bytes:
        """Return the log position that this node has applied, as a consistency token."""
        index = Index(self.store.applied_index)
        return b"%d/%d" % (self._core.log.term_at(index) or 0, index)

    def await_token(self, term: Term, index: Index, completion: Completion) -> None:
        """Wait until this node has applied a token's log position; fail definitely on timeout."""
        held = self._core.log.term_at(index)
        if held is not None and term and index <= self.store.applied_index and held != term:
            completion.resolve(
                [ErrorReply(f"ERR token {term}/{index} is not in this cluster's log")]
            )
        elif self.stopped is not None:
            completion.fail(SHUTTING_DOWN)
        else:
            self._follower_reads.await_applied(index, self._clock.now_ms(), completion)
            self._wake()


class _TokenCompletion:
    """A callback that replies with the applied log position once reads are linearizable."""

    def __init__(self, replica: ReadLevels, completion: Completion) -> None:
        self._replica = replica
        self._completion = completion

    def resolve(self, _results: Sequence[object]) -> None:
        self._completion.resolve([self._replica.token()])

    def fail(self, failure: Failure) -> None:
        self._completion.fail(failure)
