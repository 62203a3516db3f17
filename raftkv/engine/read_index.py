"""Tracks linearizable reads that wait for a quorum to confirm the leader (ReadIndex).

A read may be served once three things hold (Raft thesis, 6.4): the leader's no-op of this term is
committed; a quorum has replied, in the same term, to a broadcast that *began after the read
arrived*; and the store has applied everything that was committed then. All reads of a step share
one round.

* *Follower read index*: the leader confirms a round that began after the follower's request, and
  replies with its commit index at the time of the request, and with its clocks for expiry.
* *Lease*: a node that replied to a round refuses to vote for another node for a while, counted from
  the start of the round. Until the first node of a quorum may vote again, reads need no round.

See docs/adr/0023-read-levels.md.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from raftkv.engine.election import REFUSAL_MS
from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.leader_transfer import LeaderTransfer
from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership, PeerState
from raftkv.engine.messages import ReadIndexReply, ReadIndexRequest
from raftkv.engine.ready import ReadsReady
from raftkv.engine.rounds import ROUNDS_KEPT, Rounds
from raftkv.types import Index, LeaderTime, NodeId

# The clock rates of two nodes may differ by up to 10 %.
_LEASE_TENTHS: Final = 9
_FOREVER_MS: Final = 1 << 62
# Tickets start at the node's start time shifted by this many bits, which leaves more tickets per
# millisecond than can be used.
_TICKET_BITS: Final = 16


class ReadIndex:
    """Decides when a linearizable read may be served, on the leader and on a follower.

    Attributes:
        pending: The rounds that reads wait for, oldest first.
        index_requests: The followers' requests that have no round yet.
    """

    def __init__(
        self,
        local: LocalNode,
        raft: Raft,
        members: Membership,
        rounds: Rounds,
        transfer: LeaderTransfer,
        detector: FailureDetector,
    ) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._rounds = rounds
        self._transfer = transfer
        self._detector = detector
        self.pending: deque[ReadsReady] = deque()
        self.index_requests: list[tuple[NodeId, int]] = []
        self._index_rounds: deque[tuple[int, Index, list[tuple[NodeId, int]]]] = deque()
        # Start above the tickets of earlier processes, whose replies may still arrive.
        self._first_ticket = self._asked = local.now_ms << _TICKET_BITS

    def register(self, *, reads: bool) -> None:
        """Request a round for the followers' requests and, if `reads`, for this node's reads."""
        if not self._raft.is_leader:
            self._local.ready.reads_failed = reads
            return
        ticket = self._local.ready.read_ticket = self._rounds.latest + 1
        self._rounds.requested = True
        index = max(self._raft.commit_index, self._raft.noop_index)
        self.pending.append(ReadsReady(ticket, index))
        if self.index_requests:
            # Those followers need the commit index, whether or not they are among the quickest.
            self._raft.broadcast_requested = True
            self._begin_index_round(ticket, index)

    def release(self) -> None:
        """Release the reads whose round a quorum has confirmed."""
        confirmed = self._rounds.confirmed()
        while self.pending and self.pending[0].ticket <= confirmed:
            # The newest ticket has the highest index, so it covers the others.
            self._local.ready.reads = self.pending.popleft()
        self._answer_index_requests(confirmed)

    def on_leadership_lost(self) -> None:
        """Fail all reads. Followers get no reply; they will notice the leader change."""
        self.pending.clear()
        self.index_requests = []
        self._index_rounds.clear()
        self._local.ready.reads_failed = True
        self._local.ready.reads = None

    def on_read_index_request(self, node_id: NodeId, message: ReadIndexRequest) -> None:
        """Queue a follower's read index request for the next broadcast round."""
        if self._raft.is_leader and message.term == self._raft.term:
            self.index_requests.append((node_id, message.ticket))
        else:
            self._local.send(
                node_id, ReadIndexReply(term=self._raft.term, ticket=message.ticket, index=0)
            )

    def _begin_index_round(self, round_: int, index: Index) -> None:
        """Schedule the replies to the queued read index requests for when `round_` is confirmed."""
        self._index_rounds.append((round_, index, self.index_requests))
        self.index_requests = []

    def _answer_index_requests(self, confirmed_round: int) -> None:
        """Reply to every read index request whose broadcast round a quorum has confirmed."""
        while self._index_rounds and self._index_rounds[0][0] <= confirmed_round:
            _, index, requests = self._index_rounds.popleft()
            time = self._local.leader_time or LeaderTime(0, 0)
            is_full = not self._detector.quorum_takes_entries()
            for node_id, ticket in requests:
                if node_id in self._members.peers:
                    reply = ReadIndexReply(
                        self._raft.term,
                        ticket,
                        index,
                        time.log_time_ms,
                        time.lease_time_ms,
                        is_full,
                    )
                    self._local.send(node_id, reply)

    # -------------------------------------------------------------------- lease

    def lease_end_ms(self) -> int:
        """Return the time until which a quorum refuses to vote for another node; 0 if unknown.

        A leadership transfer ends the lease immediately, because its election bypasses stickiness.
        The target may act on a TimeoutNow late, so after sending one there is no lease for the rest
        of the term.
        """
        if not self._raft.is_leader or self._transfer.target is not None:
            return 0
        if self._transfer.timeout_now_term == self._raft.term:
            return 0
        ends = [self._refuses_until_ms(state) for state in self._members.quorum_view.peers]
        return self._members.quorum_value(ends, _FOREVER_MS)

    def _refuses_until_ms(self, state: PeerState) -> int:
        round_ = state.confirmed_round
        if round_ == 0 or self._rounds.latest - round_ >= ROUNDS_KEPT or state.hello is None:
            return 0
        begun_ms: int = self._rounds.begun_ms[round_ % ROUNDS_KEPT]
        return begun_ms + min(state.hello.refusal_ms, REFUSAL_MS) * _LEASE_TENTHS // 10

    # ----------------------------------------------------------------- follower

    def leader_to_ask(self) -> NodeId | None:
        """Return the leader if it is another node, and linked."""
        leader = self._raft.leader_id
        state = None if leader is None else self._members.peers.get(leader)
        return leader if state is not None and state.connected else None

    def ask_read_index(self) -> int:
        """Request the read index from the leader, for reads that have already arrived.

        Returns:
            A ticket that `Ready.index_answers` echoes; 0 if there is no leader to ask.
        """
        leader = self.leader_to_ask()
        if leader is None:
            return 0
        self._asked += 1
        self._local.send(leader, ReadIndexRequest(term=self._raft.term, ticket=self._asked))
        return self._asked

    def on_read_index_reply(self, node_id: NodeId, message: ReadIndexReply) -> None:
        """Accept the leader's read index, or fail the reads if the sender no longer leads."""
        if message.term != self._raft.term or self._raft.leader_id != node_id:
            return
        if message.index == 0:
            self._local.ready.asks_failed = True
        elif self._first_ticket < message.ticket <= self._asked:
            time = LeaderTime(message.log_time_ms, message.lease_time_ms)
            self._local.ready.index_answers.append(
                ReadsReady(message.ticket, Index(message.index), time, message.full)
            )
