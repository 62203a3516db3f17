"""Bounds how stale this node's store is, without comparing two clocks.

A round confirmed by a quorum proves that every write acknowledged before it began is within the
commit index of that moment. A follower does not know that moment on its own clock. It does know
when it received an earlier round, whose reply the leader had before this one began.

See docs/adr/0023-read-levels.md.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership
from raftkv.engine.messages import Freshness
from raftkv.engine.rounds import Rounds
from raftkv.types import NodeId, Term

# Limit: rounds whose arrival time a follower remembers, and the minimum time between them.
_HEARD_KEPT: Final = 256
_HEARD_EVERY_MS: Final = 8
# Limit: freshness proofs waiting for the store to catch up; the oldest is dropped first.
_PROOFS_KEPT: Final = 16


class _ReceivedRound(NamedTuple):
    """The time at which a follower received a broadcast round newer than all it had seen."""

    round: int
    at_ms: int


class _Proof(NamedTuple):
    """Evidence that all writes acknowledged before `since_ms` are at or below log `index`."""

    since_ms: int
    index: int  # type: ignore[assignment]  # hides tuple.index


class _ProofBegun(NamedTuple):
    """A pending broadcast that lets each follower bound its staleness once a quorum confirms it.

    Attributes:
        answered: For each peer, the latest round that it had replied to when this one began.
    """

    term: Term
    round: int
    proof: _Proof
    answered: dict[NodeId, int]


class Staleness:
    """Sends proofs of freshness as the leader, and keeps those of this node."""

    def __init__(self, local: LocalNode, raft: Raft, members: Membership, rounds: Rounds) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._rounds = rounds
        self._settings = local.settings
        # Rounds of the current term only; those of other terms prove nothing.
        self._heard: deque[_ReceivedRound] = deque(maxlen=_HEARD_KEPT)
        self._heard_term = Term(0)
        self._heard_highest = 0
        self._proofs: deque[_Proof] = deque(maxlen=_PROOFS_KEPT)
        self._proof_begun: _ProofBegun | None = None
        # Separate from the heartbeat timer, which the followers' reads postpone.
        self.proof_due_ms = 0

    def note_round_received(self, round_: int) -> None:
        """Record when a broadcast round first arrived, at most once every few milliseconds."""
        heard = self._heard
        if self._raft.term != self._heard_term:
            self._heard_term = self._raft.term
            heard.clear()
        elif round_ <= self._heard_highest:
            # Delayed or duplicated: this node has already replied to later rounds.
            return
        self._heard_highest = round_
        if not heard or self._local.now_ms - heard[-1].at_ms >= _HEARD_EVERY_MS:
            heard.append(_ReceivedRound(round_, self._local.now_ms))

    def prove_freshness(self) -> None:
        """Send followers a staleness bound once a quorum confirms it, and prepare the next one."""
        self.proof_due_ms = self._local.now_ms + self._settings.heartbeat_ms
        begun = self._proof_begun
        if begun is not None and begun.term == self._raft.term:
            if self._rounds.confirmed() < begun.round:
                return
            self._add_proof(begun.proof)
            for node_id, round_ in begun.answered.items():
                state = self._members.peers.get(node_id)
                if round_ and state is not None and state.connected:
                    message = Freshness(term=self._raft.term, round=round_, index=begun.proof.index)
                    self._local.send(node_id, message)
        index = max(self._raft.commit_index, self._raft.noop_index)
        answered = {
            node_id: state.confirmed_round
            for node_id, state in self._members.peers.items()
            if state.reached
        }
        self._proof_begun = _ProofBegun(
            self._raft.term, self._rounds.latest, _Proof(self._local.now_ms, index), answered
        )

    def on_freshness(self, node_id: NodeId, message: Freshness) -> None:
        """Convert the leader's staleness bound to a time on this node's own clock."""
        if message.term != self._raft.term or self._raft.leader_id != node_id:
            return
        for heard in reversed(self._heard):
            # This node replied to `message.round` no earlier than `heard.at_ms`.
            if self._heard_term == message.term and heard.round <= message.round:
                self._add_proof(_Proof(heard.at_ms, message.index))
                return

    def _add_proof(self, proof: _Proof) -> None:
        proofs = self._proofs
        if not proofs or proofs[-1].since_ms < proof.since_ms:
            proofs.append(proof)

    def bound_ms(self, now_ms: int, applied_index: int) -> int | None:
        """Return an upper bound on the store's staleness, or None without a proof.

        The store contains every write that was acknowledged at least that long ago.
        """
        proofs = self._proofs
        while len(proofs) > 1 and proofs[1].index <= applied_index:
            proofs.popleft()
        if not proofs or proofs[0].index > applied_index:
            return None
        return max(0, now_ms - proofs[0].since_ms)
