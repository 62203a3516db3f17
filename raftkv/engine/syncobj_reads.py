"""Leader leases, follower reads and staleness bounds, all derived from heartbeat rounds.

A round is one broadcast by the leader. The replies prove who was leader when the round began, and
which leader each node followed when the round arrived. This supports three kinds of read that need
no round of their own:

* *Lease*: a node that replied to a round refuses to vote for another node for a while, counted from
  the start of the round. The lease ends when the first node of a quorum may vote again.
* *Follower read index*: the leader confirms a round that began after the follower's request, and
  replies with its commit index at the time of the request.
* *Freshness*: a round confirmed by a quorum proves that every write acknowledged before it began is
  within the commit index of that moment. A follower does not know that moment on its own clock. It
  does know when it received an earlier round, whose reply the leader had before this one began, so
  no two clocks are compared.

See the Raft thesis, sections 6.4 and 6.4.1, and docs/adr/0023-read-levels.md.
"""

from __future__ import annotations

from array import array
from collections import deque
from typing import Any, NamedTuple

from raftkv.engine.messages import Freshness, ReadIndexReply, ReadIndexRequest
from raftkv.engine.ready import ReadsReady
from raftkv.engine.syncobj_membership import MembershipOverrides
from raftkv.engine.syncobj_state import PeerState
from raftkv.types import Index, NodeId, Term

# Both the minimum time that a node refuses votes after it starts, and the maximum that it promises
# to a leader. A node that restarts with shorter timeouts has forgotten its earlier promise, so a
# leader must not rely on more than every restart guarantees.
REFUSAL_MS = 300
# The clock rates of two nodes may differ by up to 10 %.
_LEASE_TENTHS = 9
_FOREVER_MS = 1 << 62
# Tickets start at the node's start time shifted by this many bits, which leaves more tickets per
# millisecond than can be used.
_TICKET_BITS = 16
# Limit: rounds whose start time the leader remembers; a power of two.
ROUNDS_KEPT = 1024
# Limit: rounds whose arrival time a follower remembers, and the minimum time between them.
_HEARD_KEPT = 256
_HEARD_EVERY_MS = 8
# Limit: freshness proofs waiting for the store to catch up; the oldest is dropped first.
_PROOFS_KEPT = 16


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


class ReadOverrides(MembershipOverrides):
    """Implements the leader lease, staleness bounds, and read index requests from followers."""

    transfer_target: NodeId | None = None
    # Last term in which a TimeoutNow was sent; its receiver may still act on it.
    timeout_now_term = 0

    def __init__(self, **arguments: Any) -> None:
        # Set before the library's __init__: see `EngineState`.
        # Not a list, whose integers would each keep an arena of the allocator after a flush.
        self.round_begun_ms = array("q", [0] * ROUNDS_KEPT)
        # Rounds of the current term only; those of other terms prove nothing.
        self._heard: deque[_ReceivedRound] = deque(maxlen=_HEARD_KEPT)
        self._heard_term = Term(0)
        self._heard_highest = 0
        self._proofs: deque[_Proof] = deque(maxlen=_PROOFS_KEPT)
        self._proof_begun: _ProofBegun | None = None
        # Separate from the heartbeat timer, which read rounds postpone.
        self.proof_due_ms = 0
        # Start above the tickets of earlier processes, whose replies may still arrive.
        self._first_ticket: int = arguments["now_ms"] << _TICKET_BITS
        self._asked: int = self._first_ticket
        # Read index requests from peers: new ones, and those whose round is in progress.
        self.index_requests: list[tuple[NodeId, int]] = []
        self._index_rounds: deque[tuple[int, Index, list[tuple[NodeId, int]]]] = deque()
        super().__init__(**arguments)

    # -------------------------------------------------------------------- lease

    @property
    def refusal_ms(self) -> int:
        """How long this node promises its leader not to vote for another, even if restarted."""
        return min(REFUSAL_MS, self.settings.election_timeout_min_ms)

    @property
    def start_refusal_ms(self) -> int:
        """How long this node refuses to vote after it starts."""
        return max(REFUSAL_MS, self.settings.election_timeout_min_ms)

    def election_due_ms(self) -> int:
        """Return when to start an election, but not before a newly started node may vote.

        A witness lets the data voters go first, unless it has had to refuse one of them. A node
        with committed entries to apply could not serve yet, so it also lets the others go first,
        but only for a time: its log may be the only complete one.
        """
        deadline_ms = int(self._SyncObj__raftElectionDeadline * 1000) + 1 + self.leader_hold_ms
        if self.is_witness and self.counted_ms <= self.leader_contact_ms:
            deadline_ms += self.settings.election_timeout_max_ms
        if self.apply_backlog:
            deadline_ms += 2 * self.settings.election_timeout_max_ms
        return max(deadline_ms, self.started_ms + self.start_refusal_ms)

    def lease_end_ms(self) -> int:
        """Return the time until which a quorum refuses to vote for another node; 0 if unknown.

        A leadership transfer ends the lease immediately, because its election bypasses stickiness.
        The target may act on a TimeoutNow late, so after sending one there is no lease for the rest
        of the term.
        """
        if not self.is_leader or self.transfer_target is not None:
            return 0
        if self.timeout_now_term == self.term:
            return 0
        ends = [self._refuses_until_ms(state) for state in self.counted_peers()]
        end_ms: int = self.quorum_value(ends, _FOREVER_MS)
        return end_ms

    def _refuses_until_ms(self, state: PeerState) -> int:
        round_ = state.confirmed_round
        if round_ == 0 or self.round - round_ >= ROUNDS_KEPT or state.hello is None:
            return 0
        begun_ms: int = self.round_begun_ms[round_ % ROUNDS_KEPT]
        return begun_ms + min(state.hello.refusal_ms, REFUSAL_MS) * _LEASE_TENTHS // 10

    # ------------------------------------------------------------ follower reads

    def leader_to_ask(self) -> NodeId | None:
        """Return the leader if it is another node, linked, and supports read index requests."""
        leader = self.leader_id
        state = None if leader is None else self.peers.get(leader)
        return leader if state is not None and state.connected and _supports_reads(state) else None

    def ask_read_index(self) -> int:
        """Request the read index from the leader, for reads that have already arrived.

        Returns:
            A ticket that `Ready.index_answers` echoes; 0 if there is no leader to ask.
        """
        leader = self.leader_to_ask()
        if leader is None:
            return 0
        self._asked += 1
        self.send(leader, ReadIndexRequest(term=self.term, ticket=self._asked))
        return self._asked

    def on_read_index_request(self, node_id: NodeId, message: ReadIndexRequest) -> None:
        """Queue a follower's read index request for the next broadcast round."""
        if self.is_leader and message.term == self.term:
            self.index_requests.append((node_id, message.ticket))
        else:
            self.send(node_id, ReadIndexReply(term=self.term, ticket=message.ticket, index=0))

    def begin_index_round(self, round_: int, index: Index) -> None:
        """Schedule the replies to the queued read index requests for when `round_` is confirmed."""
        self._index_rounds.append((round_, index, self.index_requests))
        self.index_requests = []

    def answer_index_requests(self, confirmed_round: int) -> None:
        """Reply to every read index request whose broadcast round a quorum has confirmed."""
        while self._index_rounds and self._index_rounds[0][0] <= confirmed_round:
            _, index, requests = self._index_rounds.popleft()
            for node_id, ticket in requests:
                if node_id in self.peers:
                    reply = ReadIndexReply(term=self.term, ticket=ticket, index=index)
                    self.send(node_id, reply)

    def drop_index_requests(self) -> None:
        """Drop all requests without a reply; the followers will notice the leader change."""
        self.index_requests = []
        self._index_rounds.clear()

    def on_read_index_reply(self, node_id: NodeId, message: ReadIndexReply) -> None:
        """Accept the leader's read index, or fail the reads if the sender no longer leads."""
        if message.term != self.term or self.leader_id != node_id:
            return
        if message.index == 0:
            self.ready.asks_failed = True
        elif self._first_ticket < message.ticket <= self._asked:
            self.ready.index_answers.append(ReadsReady(message.ticket, Index(message.index)))

    # ---------------------------------------------------------------- freshness

    def note_round_received(self, round_: int) -> None:
        """Record when a broadcast round first arrived, at most once every few milliseconds."""
        heard = self._heard
        if self.term != self._heard_term:
            self._heard_term = self.term
            heard.clear()
        elif round_ <= self._heard_highest:
            # Delayed or duplicated: this node has already replied to later rounds.
            return
        self._heard_highest = round_
        if not heard or self.now_ms - heard[-1].at_ms >= _HEARD_EVERY_MS:
            heard.append(_ReceivedRound(round_, self.now_ms))

    def prove_freshness(self) -> None:
        """Send followers a staleness bound once a quorum confirms it, and prepare the next one."""
        self.proof_due_ms = self.now_ms + self.settings.heartbeat_ms
        begun = self._proof_begun
        if begun is not None and begun.term == self.term:
            if self.confirmed_round() < begun.round:
                return
            self._add_proof(begun.proof)
            for node_id, round_ in begun.answered.items():
                state = self.peers.get(node_id)
                if round_ and state is not None and state.connected and _supports_reads(state):
                    message = Freshness(term=self.term, round=round_, index=begun.proof.index)
                    self.send(node_id, message)
        index = max(self.commit_index, self.noop_index)
        answered = {
            node_id: state.confirmed_round for node_id, state in self.peers.items() if state.reached
        }
        self._proof_begun = _ProofBegun(self.term, self.round, _Proof(self.now_ms, index), answered)

    def on_freshness(self, node_id: NodeId, message: Freshness) -> None:
        """Convert the leader's staleness bound to a time on this node's own clock."""
        if message.term != self.term or self.leader_id != node_id:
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

    def staleness_ms(self, now_ms: int, applied_index: int) -> int | None:
        """Return an upper bound on the store's staleness, or None without a proof.

        The store contains every write that was acknowledged at least that long ago.
        """
        proofs = self._proofs
        while len(proofs) > 1 and proofs[1].index <= applied_index:
            proofs.popleft()
        if not proofs or proofs[0].index > applied_index:
            return None
        return max(0, now_ms - proofs[0].since_ms)


def _supports_reads(state: PeerState) -> bool:
    """Whether a peer supports the read index and freshness messages."""
    return state.hello is not None and state.hello.refusal_ms > 0
