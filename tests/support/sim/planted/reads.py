"""Planted bugs in the read levels; see `consensus`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.engine.core import RaftCore
from raftkv.engine.messages import Freshness
from raftkv.engine.syncobj_snapshot import SnapshotOverrides
from raftkv.engine.syncobj_state import PeerState
from raftkv.replica.read_path import ReadPath, _TokenCompletion
from raftkv.types import Index, NodeId

Engine = type[SnapshotOverrides]


class _LeaseOutlivesTransfer(SnapshotOverrides):
    def lease_end_ms(self) -> int:
        if not self.is_leader:
            return 0
        ends = [self._refuses_until_ms(state) for state in self.counted_peers()]
        return self.quorum_value(ends, 1 << 62)


class _VotesAfterStart(SnapshotOverrides):
    @property
    def start_refusal_ms(self) -> int:
        return 0


class _LeaseFromArrival(SnapshotOverrides):
    """The lease counts from the arrival of a reply, not from the start of its round."""

    def _note_round(self, state: PeerState, round_: int) -> None:
        SnapshotOverrides._note_round(self, state, round_)
        self.round_begun_ms[round_ % len(self.round_begun_ms)] = self.now_ms


class _LeaseWithoutVotes(SnapshotOverrides):
    """A leader trusts its lease as long as it leads."""

    def lease_end_ms(self) -> int:
        return 1 << 62 if self.is_leader else 0


class _LeaseBeforeNoop(RaftCore):
    @property
    def has_own_noop(self) -> bool:
        return self.is_leader


class _IndexWithoutRound(SnapshotOverrides):
    """A leader returns a read index without confirming its leadership."""

    def begin_index_round(self, round_: int, index: Index) -> None:
        SnapshotOverrides.begin_index_round(self, round_, index)
        self.answer_index_requests(round_)


class _FreshSinceHeard(SnapshotOverrides):
    """Staleness counts from the arrival of the freshness proof."""

    def on_freshness(self, node_id: NodeId, message: Freshness) -> None:
        self._heard.append(self._heard[-1]._replace(round=0, at_ms=self.now_ms))
        SnapshotOverrides.on_freshness(self, node_id, message)


class _FreshUnconfirmed(SnapshotOverrides):
    """A leader sends freshness proofs without a confirming round."""

    def prove_freshness(self) -> None:
        kept = self.confirmed_round
        self.confirmed_round = lambda: self.round  # type: ignore[method-assign]
        SnapshotOverrides.prove_freshness(self)
        self.confirmed_round = kept  # type: ignore[method-assign]


def _read_unguarded(levels: Any, command: Any, _bound_ms: Any, _floor_index: Any) -> object:
    return levels._context.store.execute(command)


def _resolve_at_once(_levels: Any, _term: Any, _index: Any, slot: Any) -> None:
    slot.resolve(["OK"])


def _take_own_token(levels: Any, slot: Any, *, ask: bool) -> None:
    if ask and not levels._core.serves:
        levels.read_by_index([], _TokenCompletion(levels, slot))
    else:
        slot.resolve([levels.token()])


def plant_all(
    engine: Callable[[str, str], Callable[[Engine], Engine]],
    core: Callable[[str, str], Callable[[type[RaftCore]], type[RaftCore]]],
    mutant: Callable[[str, str], Callable[[Any], Any]],
    patched: Callable[..., Any],
) -> None:
    """Register this module's bugs, using the helpers of `consensus`."""
    engine("lease transfer", "a read lease ends before a leadership transfer")(
        _LeaseOutlivesTransfer
    )
    engine("lease restart", "a restarted node grants no vote for a while")(_VotesAfterStart)
    engine("lease arrival", "a read lease counts from the start of its round")(_LeaseFromArrival)
    engine("lease unproven", "a read lease ends when a quorum may vote again")(_LeaseWithoutVotes)
    core("lease without no-op", "a read lease requires a committed entry of the current term")(
        _LeaseBeforeNoop
    )
    engine("index without round", "a follower's read index needs a round on the leader")(
        _IndexWithoutRound
    )
    engine("fresh on arrival", "freshness counts from a round received before the proof began")(
        _FreshSinceHeard
    )
    engine("fresh unproven", "freshness is based only on rounds that a quorum confirmed")(
        _FreshUnconfirmed
    )
    mutant("any staleness", "a bounded read is rejected if the store is too stale")(
        lambda: patched(ReadPath, read_local=_read_unguarded)
    )
    mutant("token unawaited", "a read with a token waits until the token is applied")(
        lambda: patched(ReadPath, await_token=_resolve_at_once)
    )
    mutant("token of a new leader", "a leader confirms its state before issuing a token")(
        lambda: patched(ReadPath, take_token=_take_own_token)
    )
