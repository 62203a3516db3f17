"""Planted bugs in the read levels."""

from __future__ import annotations

from typing import Any

from raftkv.engine.core import RaftCore
from raftkv.engine.election import Election
from raftkv.engine.membership import PeerState
from raftkv.engine.messages import Freshness
from raftkv.engine.read_index import ReadIndex
from raftkv.engine.rounds import Rounds
from raftkv.engine.staleness import Staleness
from raftkv.kv.apply.transactions import is_one_read
from raftkv.kv.store import KvStore
from raftkv.replica.reads.read_path import ReadPath, _TokenCompletion
from raftkv.types import Index, NodeId
from tests.support.sim.planted.registry import core_bug, engine_bug, patch_bug


@engine_bug("lease transfer", "a read lease ends before a leadership transfer")
class _LeaseOutlivesTransfer(ReadIndex):
    def lease_end_ms(self) -> int:
        if not self._raft.is_leader:
            return 0
        ends = [self._refuses_until_ms(state) for state in self._members.quorum_view.peers]
        return self._members.quorum_value(ends, 1 << 62)


@engine_bug("lease restart", "a restarted node grants no vote for a while")
class _VotesAfterStart(Election):
    @property
    def start_refusal_ms(self) -> int:
        return 0


@engine_bug("lease refused", "a node votes for nobody until its promise has ended")
class _VotesBeforePromiseEnds(Election):
    """A refused connection is taken as proof that the leader is dead."""

    def _free_ms(self) -> int:
        if self._succession.is_leader_gone:
            return self._local.started_ms + self.start_refusal_ms
        return super()._free_ms()


@engine_bug("lease arrival", "a read lease counts from the start of its round")
class _LeaseFromArrival(Rounds):
    """The lease counts from the arrival of a reply, not from the start of its round."""

    def note_reply(self, state: PeerState, round_: int) -> None:
        super().note_reply(state, round_)
        self.begun_ms[round_ % len(self.begun_ms)] = self._local.now_ms


@engine_bug("lease unproven", "a read lease ends when a quorum may vote again")
class _LeaseWithoutVotes(ReadIndex):
    """A leader trusts its lease as long as it leads."""

    def lease_end_ms(self) -> int:
        return 1 << 62 if self._raft.is_leader else 0


@core_bug("lease without no-op", "a read lease requires a committed entry of the current term")
class _LeaseBeforeNoop(RaftCore):
    @property
    def has_own_noop(self) -> bool:
        return self.is_leader


@engine_bug("index without round", "a follower's read index needs a round on the leader")
class _IndexWithoutRound(ReadIndex):
    """A leader returns a read index without confirming its leadership."""

    def _begin_index_round(self, round_: int, index: Index) -> None:
        super()._begin_index_round(round_, index)
        self._answer_index_requests(round_)


@engine_bug("fresh on arrival", "freshness counts from a round received before the proof began")
class _FreshSinceHeard(Staleness):
    """Staleness counts from the arrival of the freshness proof."""

    def on_freshness(self, node_id: NodeId, message: Freshness) -> None:
        self._heard.append(self._heard[-1]._replace(round=0, at_ms=self._local.now_ms))
        super().on_freshness(node_id, message)


@engine_bug("fresh unproven", "freshness is based only on rounds that a quorum confirmed")
class _FreshUnconfirmed(Staleness):
    """A leader sends freshness proofs without a confirming round."""

    def prove_freshness(self) -> None:
        kept = self._rounds.confirmed
        self._rounds.confirmed = lambda: self._rounds.latest  # type: ignore[method-assign]
        super().prove_freshness()
        self._rounds.confirmed = kept  # type: ignore[method-assign]


def _read_unguarded(levels: Any, command: Any, _bound_ms: Any, _floor_index: Any) -> object:
    return levels._context.store.execute(command)


def _resolve_at_once(_levels: Any, _term: Any, _index: Any, completion: Any) -> None:
    completion.resolve(["OK"])


def _take_own_token(levels: Any, completion: Any, *, ask: bool) -> None:
    if ask and not levels._core.serves:
        levels.read_by_index([], _TokenCompletion(levels, completion))
    else:
        completion.resolve([levels.token()])


def _stale_for_transactions(read: Any) -> Any:
    def read_or_answer(levels: Any, commands: Any, completion: Any) -> None:
        if commands and all(map(is_one_read, commands)):
            completion.resolve([*map(levels.read_stale, commands)])
        else:
            read(levels, commands, completion)

    return read_or_answer


def _read_by_the_log(store: KvStore, commands: Any, progress: Any = None) -> list[object]:
    return store._read(commands, progress)


def _read_by_the_clock(store: KvStore, commands: Any, progress: Any = None) -> list[object]:
    keyspace = store._keyspace
    times = keyspace.log_time_ms, keyspace.lease_time_ms
    if progress is not None and progress.time is not None:
        keyspace.log_time_ms = max(times[0], progress.time.log_time_ms)
        keyspace.lease_time_ms = max(times[1], progress.time.lease_time_ms)
    counted, keyspace.leases.counted = keyspace.leases.counted, None
    try:
        return store._read(commands, progress)
    finally:
        keyspace.log_time_ms, keyspace.lease_time_ms = times
        keyspace.leases.counted = counted


@engine_bug("index without time", "a follower's reads expire keys by the leader's clock")
class _IndexWithoutTime(ReadIndex):
    def _answer_index_requests(self, confirmed_round: int) -> None:
        self._local.leader_time = None
        super()._answer_index_requests(confirmed_round)


patch_bug("any staleness", "a bounded read is rejected if the store is too stale",
          ReadPath, read_local=_read_unguarded)  # fmt: skip
patch_bug("token unawaited", "a read with a token waits until the token is applied",
          ReadPath, await_token=_resolve_at_once)  # fmt: skip
patch_bug("token of a new leader", "a leader confirms its state before issuing a token",
          ReadPath, take_token=_take_own_token)  # fmt: skip
patch_bug("stale transaction", "a transaction that only reads is linearizable",
          ReadPath, read=_stale_for_transactions(ReadPath.read),
          read_by_index=_stale_for_transactions(ReadPath.read_by_index))  # fmt: skip
patch_bug("expiry by the log", "a read waits for the entry that expires its key",
          KvStore, execute_all=_read_by_the_log)  # fmt: skip
patch_bug("expiry by the clock", "a read hides a key only after an entry has expired it",
          KvStore, execute_all=_read_by_the_clock)  # fmt: skip
