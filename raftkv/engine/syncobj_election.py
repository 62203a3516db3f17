"""Leader election: adds pre-vote, leader stickiness and check-quorum to PySyncObj.

The three only work together (finding E in docs/internals/engine.md). Pre-vote stops a node that
cannot win from raising the term. Stickiness stops a healthy leader from being deposed. Check-quorum
makes a leader that has lost its quorum step down; without it, stickiness would keep that leader in
place.

* Finding V: PySyncObj counts vote messages. Here the votes of a term are a set of distinct members,
  whose disks the configuration must name.
* A leader whose event loop or disk stalled for an election timeout steps down when it resumes,
  before it serves anything.
* Peers wait longer for a node that announces that it is busy, and that node does not count its own
  stall as their silence. This only moves timers and proves nothing.

PySyncObj's vote handlers and its transition to leader run unchanged behind these guards. Its timers
are replaced. See the Raft thesis, sections 4.2.3 and 9.6.
"""

from __future__ import annotations

from raftkv.engine.messages import VoteReply, VoteRequest
from raftkv.engine.ready import PeerBusy
from raftkv.engine.syncobj_library import CANDIDATE, SyncObj
from raftkv.engine.syncobj_replication import ReplicationOverrides
from raftkv.engine.syncobj_state import PeerState
from raftkv.types import Index, MemberRole, NodeId


class ElectionOverrides(ReplicationOverrides):
    """Implements both voting and campaigning in an election, and stepping down as leader."""

    # ------------------------------------------------------------------- voter

    def is_sticky(self) -> bool:
        """Whether this node refuses votes because it recently heard from a leader or started."""
        if self.is_leader:
            return True
        timeout = self.settings.election_timeout_min_ms
        return (
            self.now_ms - self.leader_contact_ms < timeout + self.leader_hold_ms
            or self.now_ms - self.started_ms < self.start_refusal_ms
        )

    def on_vote_request(self, node_id: NodeId, message: VoteRequest) -> None:
        """Handle a vote or pre-vote request."""
        state = self.peers[node_id]
        if self.is_observer:
            return
        if self.is_witness and not self._is_up_to_date(message):
            self.counted_ms = self.now_ms
        if not self._may_answer(message):
            if not self._is_up_to_date(message):
                self.counted_ms = self.now_ms
            return
        if self.is_other_disk(node_id, state) and not self._is_ahead(message):
            return
        # Only an admitted disk requests or grants votes.
        state.admitted = True
        self.members_changed()
        if message.term < self.term or (message.pre and message.term == self.term):
            self.send_vote_reply(node_id, self.term, granted=False, pre=message.pre)
            return
        if self.is_sticky() and not message.transfer:
            return
        if message.pre:
            if self._is_up_to_date(message):
                self.send_vote_reply(node_id, message.term, granted=True, pre=True)
            return
        SyncObj._SyncObj__onMessageReceived(
            self,
            state.node,
            {
                "type": "request_vote",
                "term": message.term,
                "last_log_index": message.last_index,
                "last_log_term": message.last_term,
            },
        )

    @property
    def is_observer(self) -> bool:
        """Whether this node is an observer, which unlike a learner never votes or campaigns."""
        mine = self.member
        return (
            mine is not None and mine.role is MemberRole.OBSERVER and mine.disk_id == self.disk_id
        )

    def _may_answer(self, message: VoteRequest) -> bool:
        """Whether this node may vote in the candidate's election.

        A candidate asks the voters of its own configuration. If its log is ahead, it may have a
        membership change that this node lacks, and need this vote because of that change (Raft
        thesis, 4.2).
        """
        return self.may_vote or (self.admitted and self._is_ahead(message))

    def _is_ahead(self, message: VoteRequest) -> bool:
        """Whether the candidate's log is strictly ahead of this node's.

        If so, it may hold an entry that names its new disk and that this node missed, and the
        cluster may depend on this vote. A lost disk that is reattached is never ahead of a node
        that holds that entry (ADR 0013).
        """
        mine = (self.log.last_term, self.log.last_index)
        return (message.last_term, message.last_index) > mine

    def _is_up_to_date(self, message: VoteRequest) -> bool:
        """Whether the candidate's log is at least as up to date (Raft, section 5.4.1)."""
        mine = (self.log.last_term, self.log.last_index)
        return (message.last_term, message.last_index) >= mine

    # --------------------------------------------------------------- candidate

    def on_vote_reply(self, node_id: NodeId, message: VoteReply) -> None:
        """Count a vote or pre-vote, at most once per member and term."""
        state = self.peers[node_id]
        self.note_wall(node_id, message.wall_ms)
        if not self.is_named(node_id, state) or not message.granted:
            return
        state.admitted = True
        self.members_changed()
        if message.pre:
            self._count_prevote(node_id, message)
            return
        if self.role != CANDIDATE or message.term != self.term or node_id in self.votes_received:
            return
        self.votes_received.add(node_id)
        self._note_log_time(message.log_time_ms)
        if not self.may_vote:
            # The library's count assumes that the candidate votes for itself.
            if len(self.votes_received) >= self.configurations.in_force.quorum:
                self._SyncObj__onBecomeLeader()
            return
        SyncObj._SyncObj__onMessageReceived(
            self, state.node, {"type": "response_vote", "term": message.term}
        )

    def _count_prevote(self, node_id: NodeId, message: VoteReply) -> None:
        if self.prevotes is None or message.term != self.term + 1:
            return
        self.prevotes.add(node_id)
        if len(self.prevotes) >= self.configurations.in_force.quorum:
            self.campaign()

    def _ask_for_prevotes(self) -> None:
        self.postpone_election()
        self._SyncObj__raftLeader = None
        self.prevotes = self._own_vote()
        if len(self.prevotes) >= self.configurations.in_force.quorum:
            self.campaign()
            return
        self._request_votes(pre=True)

    @property
    def may_campaign(self) -> bool:
        """Whether this node may start an election.

        A non-voter may in two cases, because otherwise no node could win. It may be a leader that
        crashed as the only holder of the entry that removes or demotes it. Or it may be a learner
        whose vote a candidate needs, because of an entry that the learner lacks, while the
        learner's log is ahead of that candidate's. Such a node needs a quorum of its own
        configuration without its own vote, and transfers leadership once elected
        (`step_down_if_removed`).
        """
        if self.quorum_view.own:
            return True
        if self.counted_ms > self.leader_contact_ms and self.admitted and self.member is not None:
            return True
        history = self.configurations
        if not self.admitted or history.last_index <= self.commit_index:
            return False
        before = history.at(Index(history.last_index - 1)).member(self.node_id)
        return before is not None and before.voter

    def _own_vote(self) -> set[NodeId]:
        return {self.node_id} if self.may_vote else set()

    def campaign(self, *, transfer: bool = False) -> None:
        """Start a new term and request votes."""
        self.prevotes = None
        self.votes_received = self._own_vote()
        self.voter_log_offsets_ms = []
        self._note_log_time(self.log_time_ms)
        self.postpone_election()
        self._SyncObj__raftLeader = None
        self._SyncObj__setState(CANDIDATE)
        self._SyncObj__setCurrentTerm(self.term + 1, self.node_id)
        self._SyncObj__votesCount = 1
        if len(self.votes_received) >= self.configurations.in_force.quorum:
            self._SyncObj__onBecomeLeader()
            return
        self._request_votes(pre=False, transfer=transfer)

    def _request_votes(self, *, pre: bool, transfer: bool = False) -> None:
        request = VoteRequest(
            term=self.term + 1 if pre else self.term,
            last_index=self.log.last_index,
            last_term=self.log.last_term,
            pre=pre,
            transfer=transfer,
        )
        for node_id, state in self.peers.items():
            if state.connected and self.is_named(node_id, state):
                self.send(node_id, request)

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        """Become the leader, and discard the peers' replication progress from earlier terms.

        See finding A in docs/internals/engine.md.
        """
        SyncObj._SyncObj__onBecomeLeader(self)
        for state in self.peers.values():
            self.next_indexes[state.node] = self.noop_index
            self.match_indexes[state.node] = 0
            self._SyncObj__lastResponseTime[state.node] = self.now_ms / 1000
            state.confirmed_round = 0
            state.rewind_round = self.round
            state.full = False
            state.forget_inflight()
        self.sync_progress_ms = self.now_ms

    def quorum_log_time_ms(self) -> int:
        """Return the median of the log time estimates sent with the votes; 0 if there were none."""
        offsets = self.voter_log_offsets_ms
        return _lower_median(offsets) + self.now_ms if offsets else 0

    def _note_log_time(self, log_time_ms: int) -> None:
        """Record a voter's log time estimate; 0 means that it has none."""
        if log_time_ms:
            self.voter_log_offsets_ms.append(log_time_ms - self.now_ms)

    def voters_wall_ms(self) -> int | None:
        """Return the median of the voters' wall clocks, or None until a quorum has reported."""
        walls = [
            state.wall_offset_ms + self.now_ms
            for state in self.counted_peers()
            if state.wall_offset_ms is not None
        ]
        if self.may_vote:
            walls.append(self.wall_ms)
        # A single clock, possibly this node's, cannot be trusted.
        return _lower_median(walls) if len(walls) >= self.configurations.in_force.quorum else None

    def all_wall_clocks_known(self) -> bool:
        """Whether every voter has reported its wall clock."""
        states = [
            self.peers.get(member.id)
            for member in self.configurations.in_force.voters
            if member.id != self.node_id
        ]
        return all(state is not None and state.wall_offset_ms is not None for state in states)

    # ------------------------------------------------------------------ timers

    def tick(self) -> None:
        """Start a pre-vote if the leader is silent; step down on quorum loss or a stalled disk."""
        if self.is_leader:
            if not self._hears_quorum() or self._disk_stalled():
                self.step_down()
        elif self.now_ms >= self._SyncObj__raftElectionDeadline * 1000:
            # The library's deadline is the earliest possible; other rules only postpone it.
            if self.now_ms >= self.election_due_ms() and self.may_campaign:
                self._ask_for_prevotes()

    def on_busy(self, item: PeerBusy) -> None:
        """Extend the failure timeout for a leader or follower of this term that reports busy."""
        if item.term != self.term or item.node not in self.peers:
            return
        # A leader that has stepped down keeps its term, and must not delay its successor.
        if self.is_leader or (item.leads and item.node == self.leader_id):
            self.hold(item.node, item.hold_ms)

    def on_sending(self, node_id: NodeId) -> None:
        """Restart the failure timeout for a peer whose bytes keep arriving; keep a longer hold."""
        state = self.peers.get(node_id)
        if state is not None:
            self.hold(node_id, max(0, state.busy_until_ms - self.now_ms))

    def hold(self, node_id: NodeId, hold_ms: int) -> None:
        """Give a busy peer `hold_ms` of extra time before it counts as unresponsive."""
        self.peers[node_id].busy_until_ms = self.now_ms + hold_ms
        if node_id == self.leader_id:
            self.leader_contact_ms = self.now_ms
            self.postpone_election()

    def excuse_stall(self, stalled_ms: int) -> None:
        """Exclude the time that this node reported as busy from the failure detection timers."""
        if self.own_stalls.excuses_another(self.leader_contact_ms):
            self._SyncObj__raftElectionDeadline += stalled_ms / 1000
        self.own_stalls.add(self.now_ms, stalled_ms)

    def _is_overdue(self, since_ms: int) -> bool:
        """Whether the longest election timeout has passed, excluding this node's own stalls."""
        timeout_ms = self.settings.election_timeout_max_ms
        return (
            self.now_ms - since_ms > timeout_ms
            and self.own_stalls.silence_ms(since_ms, self.now_ms) > timeout_ms
        )

    def step_down_if_stalled(self) -> None:
        """Step down if blocked for an election timeout, since another node may now be leader."""
        if not self._is_overdue(self.last_step_ms):
            return
        # With a single voter, no other node can have been elected.
        if self.configurations.in_force.quorum == 1 and self.may_vote:
            return
        self.step_down()

    def _hears(self, state: PeerState) -> bool:
        heard_ms = round(self._SyncObj__lastResponseTime[state.node] * 1000)
        return not self._is_overdue(heard_ms) or not self._is_overdue(state.busy_until_ms)

    def _hears_quorum(self) -> bool:
        peers, own, quorum, _ = self.quorum_view
        count: int = own
        for state in peers:
            if self._hears(state):
                count += 1
                if count >= quorum:
                    break
        return count >= quorum

    def quorum_takes_entries(self) -> bool:
        """Whether the leader and a quorum have disk space for entries.

        A peer that is down cannot stand in for a full one: entries would pile up uncommitted.
        """
        if self.disk_full:
            return False
        peers, own, quorum, _ = self.quorum_view
        spacious = [state for state in peers if not state.full]
        if len(spacious) < len(peers):
            spacious = [state for state in spacious if state.connected and self._hears(state)]
        return own + len(spacious) >= quorum

    def _disk_stalled(self) -> bool:
        if self.log.synced >= self.log.last_sequence:
            self.sync_progress_ms = self.now_ms
            return False
        return self._is_overdue(self.sync_progress_ms)


def _lower_median(values: list[int]) -> int:
    """Return the lower median of clock values, since expiring keys late is safer than early."""
    return sorted(values)[(len(values) - 1) // 2]
