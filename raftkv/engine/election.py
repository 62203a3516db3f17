"""Leader election: adds pre-vote, leader stickiness and check-quorum to PySyncObj.

The three only work together: any one alone makes elections worse. Pre-vote stops a node that
cannot win from raising the term. Stickiness stops a healthy leader from being deposed. Check-quorum
makes a leader that has lost its quorum step down; without it, stickiness would keep that leader in
place.

* PySyncObj counts vote messages. Here the votes of a term are a set of distinct members,
  whose disks the configuration must name.
* A leader whose event loop stalled for an election timeout steps down when it resumes, before it
  serves anything. So does one whose disk hangs.
* While its term and vote are not synced, a node neither asks for a pre-vote nor grants one. If that
  sync was slow, it also waits for the other voters' syncs. Otherwise each election on slow disks
  would be ended by the next.
* A node that finds its leader gone stops being sticky, but only once its promise has ended: lease
  reads rest on that promise, and the leader may be alive. `Succession` says who tries first.

PySyncObj's vote handlers and its transition to leader run unchanged behind these guards. Its timers
are replaced. See the Raft thesis, sections 4.2.3 and 9.6.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine import messages
from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.library import CANDIDATE, FOLLOWER, Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership
from raftkv.engine.messages import VoteReply, VoteRequest
from raftkv.engine.proposals import Proposals
from raftkv.engine.ready import Synced
from raftkv.engine.rounds import Rounds
from raftkv.engine.voter_clocks import VoterClocks
from raftkv.types import Index, NodeId
from raftkv.types.disk_speed import HANGING_MS

# Both the minimum time that a node refuses votes after it starts, and the maximum that it promises
# to a leader. A node that restarts with shorter timeouts has forgotten its earlier promise, so a
# leader must not rely on more than every restart guarantees.
REFUSAL_MS: Final = 300
# No failover is shorter than the promise, so that is only a part of the shortest timeout. A lease
# must last from one heartbeat to the replies to the next.
_PROMISES_PER_TIMEOUT: Final = 3
_PROMISED_HEARTBEATS_MIN: Final = 2

_TURNS_PER_HEARTBEAT: Final = 5
# How many heartbeats a node leaves to others whom it lets go first.
_HEAD_START: Final = 2


class Succession:
    """Orders the voters' attempts to succeed a leader whose process seems to be gone.

    Without a random timeout, all voters would campaign at once and split the vote. So they take
    turns at the pre-vote, and repeat it, because the others notice the loss at other moments. The
    turns last for one term and one election timeout; the random timer runs beside them.

    This only chooses moments and proves nothing: the leader may be alive behind a firewall. See
    docs/adr/0095-fast-failover.md.

    Attributes:
        is_leader_gone: A new connection to the last leader ended unanswered, and no leader has been
            heard since.
    """

    def __init__(self, local: LocalNode, raft: Raft, members: Membership) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._settings = local.settings
        self.is_leader_gone = False
        self._term = 0
        self._first_ms = self._next_ms = self._end_ms = 0

    @property
    def _turn_ms(self) -> int:
        return max(1, self._settings.heartbeat_ms // _TURNS_PER_HEARTBEAT)

    def begin(self, leader: NodeId, free_ms: int) -> None:
        """Line up by id, from `free_ms` on, when this node's promise to `leader` ends."""
        own, start_ms = self._local.node_id, max(free_ms, self._local.now_ms)
        voters = self._members.configurations.in_force.voters
        ahead = [one for one in voters if one.id < own and one.id != leader and not one.is_witness]
        self._term = self._raft.term
        self._first_ms = self._next_ms = start_ms + len(ahead) * self._turn_ms
        self._end_ms = start_ms + self._settings.election_timeout_max_ms

    def due_ms(self, *, goes_last: bool) -> int | None:
        """Return when this node's next turn begins, or None if it has none."""
        if not self.is_leader_gone or self._term != self._raft.term:
            return None
        due_ms = self._next_ms
        if goes_last:
            due_ms = max(due_ms, self._first_ms + _HEAD_START * self._settings.heartbeat_ms)
        return due_ms if max(due_ms, self._local.now_ms) < self._end_ms else None

    def take_turn(self) -> None:
        self._next_ms = self._local.now_ms + self._turn_ms

    def give_way(self) -> None:
        """Leave another node the time to win its election."""
        resume_ms = self._local.now_ms + _HEAD_START * self._settings.heartbeat_ms
        self._next_ms = max(self._next_ms, resume_ms)


class Election:
    """Implements both voting and campaigning in an election, and stepping down as leader.

    Attributes:
        prevotes: The pre-votes received, or None if this node is not asking for any.
    """

    def __init__(
        self,
        local: LocalNode,
        raft: Raft,
        members: Membership,
        rounds: Rounds,
        detector: FailureDetector,
        proposals: Proposals,
        clocks: VoterClocks,
    ) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._rounds = rounds
        self._detector = detector
        self._proposals = proposals
        self._clocks = clocks
        self._log = local.log
        self._settings = local.settings
        self.votes_received: set[NodeId] = set()
        self.prevotes: set[NodeId] | None = None
        # Last time that a candidate with an older log requested a vote that this node may not cast.
        self._needed_ms = detector.leader_contact_ms
        # Until when the votes of this term may still be waiting for slow disks.
        self._votes_due_ms = local.now_ms
        self._succession = Succession(local, raft, members)

    # -------------------------------------------------------------------- voter

    @property
    def refusal_ms(self) -> int:
        """How long this node promises its leader not to vote for another, even if restarted."""
        timeout_ms = self._settings.election_timeout_min_ms
        least_ms = _PROMISED_HEARTBEATS_MIN * self._settings.heartbeat_ms
        return min(REFUSAL_MS, timeout_ms, max(timeout_ms // _PROMISES_PER_TIMEOUT, least_ms))

    @property
    def start_refusal_ms(self) -> int:
        """How long this node refuses to vote after it starts."""
        return max(REFUSAL_MS, self._settings.election_timeout_min_ms)

    def is_sticky(self) -> bool:
        """Whether this node refuses votes because it recently heard from a leader or started."""
        return self._raft.is_leader or self._local.now_ms < self._free_ms()

    def _free_ms(self) -> int:
        """Return the time from which this node may vote, for itself or for another."""
        if self._succession.is_leader_gone:
            wait_ms = self.refusal_ms
        else:
            wait_ms = self._settings.election_timeout_min_ms + self._detector.leader_hold_ms
        return max(
            self._detector.leader_contact_ms + wait_ms,
            self._local.started_ms + self.start_refusal_ms,
        )

    def on_peer_gone(self, node_id: NodeId) -> None:
        """Shorten the wait to the promise if a new connection to the leader ended unanswered."""
        state, succession = self._members.peers.get(node_id), self._succession
        if node_id != self._raft.leader_id or state is None or state.connected:
            return
        if not succession.is_leader_gone:
            succession.is_leader_gone = True
            succession.begin(node_id, self._free_ms())

    def on_vote_request(self, node_id: NodeId, message: VoteRequest) -> None:
        """Handle a vote or pre-vote request."""
        state = self._members.peers[node_id]
        if self._members.is_observer:
            return
        if self._goes_last and not self._is_up_to_date(message):
            self._needed_ms = self._local.now_ms
        if not self._may_answer(message):
            if not self._is_up_to_date(message):
                self._needed_ms = self._local.now_ms
            return
        if self._members.is_other_disk(node_id, state) and not self._is_ahead(message):
            return
        self._members.note_voting(state)
        if message.term < self._raft.term or (message.pre and message.term == self._raft.term):
            self._reply(node_id, self._raft.term, granted=False, pre=message.pre)
            return
        if self.is_sticky() and not message.transfer:
            return
        if message.pre:
            is_eligible = self._is_up_to_date(message) and not self._awaits_votes
            if is_eligible and self._gives_way(node_id, message):
                self._reply(node_id, message.term, granted=True, pre=True)
            return
        if self._raft.request_vote(node_id, message.term, message.last_index, message.last_term):
            self.prevotes = None
            self._reply(node_id, message.term, granted=True, pre=False)

    def _gives_way(self, node_id: NodeId, message: VoteRequest) -> bool:
        """Let only one of two nodes that take a turn at once go on: by their logs, then by id."""
        if self._turn_due_ms() is None:
            return True
        is_first = self._local.node_id < node_id and not self._is_ahead(message)
        if self.prevotes is not None and is_first and not self._local.is_witness:
            return False
        self.prevotes = None
        self._succession.give_way()
        return True

    @property
    def _awaits_votes(self) -> bool:
        """Whether the election of this term may still be waiting for a disk."""
        log = self._log
        return log.hard_state_sequence > log.synced or self._local.now_ms < self._votes_due_ms

    def on_synced(self, item: Synced) -> None:
        """After a slow sync of a vote, allow the other voters their running sync and the next."""
        if (
            self._settings.heartbeat_ms <= item.took_ms <= HANGING_MS
            and self._log.synced < self._log.hard_state_sequence <= item.sequence
            and self._raft.leader_id is None
        ):
            self._votes_due_ms = self._local.now_ms + min(2 * item.took_ms, HANGING_MS)

    def _reply(self, node_id: NodeId, term: int, *, granted: bool, pre: bool) -> None:
        reply = messages.VoteReply(
            term=term,
            granted=granted,
            pre=pre,
            wall_ms=self._local.wall_ms,
            log_time_ms=self._local.log_time_ms,
        )
        self._local.send(node_id, reply)

    def _may_answer(self, message: VoteRequest) -> bool:
        """Whether this node may vote in the candidate's election.

        A candidate asks the voters of its own configuration. If its log is ahead, it may have a
        membership change that this node lacks, and need this vote because of that change (Raft
        thesis, 4.2).
        """
        return self._members.may_vote or (self._members.admitted and self._is_ahead(message))

    def _is_ahead(self, message: VoteRequest) -> bool:
        """Whether the candidate's log is strictly ahead of this node's.

        If so, it may hold an entry that names its new disk and that this node missed, and the
        cluster may depend on this vote. A lost disk that is reattached is never ahead of a node
        that holds that entry (ADR 0013).
        """
        mine = (self._log.last_term, self._log.last_index)
        return (message.last_term, message.last_index) > mine

    def _is_up_to_date(self, message: VoteRequest) -> bool:
        """Whether the candidate's log is at least as up to date (Raft, section 5.4.1)."""
        mine = (self._log.last_term, self._log.last_index)
        return (message.last_term, message.last_index) >= mine

    # ---------------------------------------------------------------- candidate

    def on_vote_reply(self, node_id: NodeId, message: VoteReply) -> None:
        """Count a vote or pre-vote, at most once per member and term."""
        state = self._members.peers[node_id]
        self._clocks.note_wall(node_id, message.wall_ms)
        if not self._members.is_named(node_id, state) or not message.granted:
            return
        self._members.note_voting(state)
        if message.pre:
            self._count_prevote(node_id, message)
            return
        if (
            self._raft.role != CANDIDATE
            or message.term != self._raft.term
            or node_id in self.votes_received
        ):
            return
        self.votes_received.add(node_id)
        self._clocks.note_log_time(message.log_time_ms)
        if self._members.may_vote:
            self._raft.count_vote(node_id)
        elif len(self.votes_received) >= self._members.configurations.in_force.quorum:
            # The library's count assumes that the candidate votes for itself.
            self._raft.become_leader()
        if self._raft.is_leader:
            self._reset_progress()

    def _count_prevote(self, node_id: NodeId, message: VoteReply) -> None:
        if self.prevotes is None or message.term != self._raft.term + 1:
            return
        self.prevotes.add(node_id)
        if len(self.prevotes) >= self._members.configurations.in_force.quorum:
            self.campaign()

    def _ask_for_prevotes(self) -> None:
        self._raft.postpone_election(self._local.now_ms)
        self._raft.leader_id = None
        self.prevotes = self._own_vote()
        if len(self.prevotes) >= self._members.configurations.in_force.quorum:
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
        if self._members.quorum_view.own:
            return True
        if (
            self._needed_ms > self._detector.leader_contact_ms
            and self._members.admitted
            and self._members.own is not None
        ):
            return True
        history = self._members.configurations
        if not self._members.admitted or history.last_index <= self._raft.commit_index:
            return False
        before = history.at(Index(history.last_index - 1)).member(self._local.node_id)
        return before is not None and before.voter

    def _own_vote(self) -> set[NodeId]:
        return {self._local.node_id} if self._members.may_vote else set()

    def campaign(self, *, transfer: bool = False) -> None:
        """Start a new term and request votes."""
        self.prevotes = None
        self.votes_received = self._own_vote()
        self._clocks.begin_election()
        self._raft.postpone_election(self._local.now_ms)
        self._raft.become_candidate()
        if len(self.votes_received) >= self._members.configurations.in_force.quorum:
            self._raft.become_leader()
            self._reset_progress()
            return
        self._request_votes(pre=False, transfer=transfer)

    def _request_votes(self, *, pre: bool, transfer: bool = False) -> None:
        request = VoteRequest(
            term=self._raft.term + 1 if pre else self._raft.term,
            last_index=self._log.last_index,
            last_term=self._log.last_term,
            pre=pre,
            transfer=transfer,
        )
        for node_id, state in self._members.peers.items():
            if state.connected and self._members.is_named(node_id, state):
                self._local.send(node_id, request)

    def _reset_progress(self) -> None:
        """Discard the peers' progress from earlier terms: it could commit what no quorum holds."""
        # A pre-vote that began while the votes were on their way must not start another term.
        self.prevotes, self._votes_due_ms = None, self._local.now_ms
        self._succession.is_leader_gone = False
        for state in self._members.peers.values():
            self._raft.next_indexes[state.node] = self._raft.noop_index
            self._raft.match_indexes[state.node] = 0
            self._raft.heard_s[state.node] = self._local.now_ms / 1000
            state.confirmed_round = 0
            state.rewind_round = self._rounds.latest
            state.full = False
            state.forget_inflight()
        self._detector.sync_progress_ms = self._local.now_ms

    # ------------------------------------------------------------------- timers

    @property
    def _goes_last(self) -> bool:
        """Whether this node is a witness, or holds back in elections like one."""
        return self._local.is_witness or self._local.goes_last

    def due_ms(self) -> int:
        """Return when to ask for pre-votes next."""
        turn_ms, timeout_ms = self._turn_due_ms(), self._timeout_ms()
        return timeout_ms if turn_ms is None else min(turn_ms, timeout_ms)

    def _turn_due_ms(self) -> int | None:
        """Return this node's next turn to succeed a leader that is gone, or None.

        A witness has none until it has had to refuse a data voter. A node with entries to apply has
        none: it would win whenever a fitter one has not noticed the loss.
        """
        if not self._succession.is_leader_gone or not self._members.quorum_view.own:
            return None
        is_needed = self._needed_ms > self._detector.leader_contact_ms
        if self._proposals.apply_backlog or (self._goes_last and not is_needed):
            return None
        due_ms = self._succession.due_ms(goes_last=self._goes_last)
        return None if due_ms is None else max(due_ms, self._free_ms())

    def _timeout_ms(self) -> int:
        """Return when to start an election, but not before a newly started node may vote.

        A witness lets the data voters go first, unless it has had to refuse one of them. A node
        with committed entries to apply could not serve yet, so it also lets the others go first,
        but only for a time: its log may be the only complete one.
        """
        deadline_ms = int(self._raft.election_deadline_s * 1000) + 1 + self._detector.leader_hold_ms
        if self._goes_last and self._needed_ms <= self._detector.leader_contact_ms:
            deadline_ms += self._settings.election_timeout_max_ms
        if self._proposals.apply_backlog:
            deadline_ms += 2 * self._settings.election_timeout_max_ms
        return max(deadline_ms, self._local.started_ms + self.start_refusal_ms)

    def tick(self) -> None:
        """Start a pre-vote if the leader is silent; step down on quorum loss or a stalled disk."""
        if self._raft.is_leader:
            if not self._detector.hears_quorum() or self._detector.disk_stalled():
                self.step_down()
            return
        # The library's deadline is the earliest possible; other rules only postpone it.
        if self._local.now_ms >= self._raft.election_deadline_s * 1000:
            if self._local.now_ms >= self._timeout_ms() and self.may_campaign:
                if self._awaits_votes:
                    self._raft.postpone_election(self._local.now_ms)
                else:
                    self._ask_for_prevotes()
        if self._succession.is_leader_gone:
            self._take_turn()

    def _take_turn(self) -> None:
        due_ms = self._turn_due_ms()
        if due_ms is None or self._local.now_ms < due_ms:
            return
        self._succession.take_turn()
        if self.prevotes is not None:
            # The pre-votes so far still count.
            self._request_votes(pre=True)
        elif not self._awaits_votes:
            self._ask_for_prevotes()

    def note_leader_contact(self) -> None:
        """Record a message from the leader, which ends a pre-vote."""
        self._detector.leader_contact_ms = self._votes_due_ms = self._local.now_ms
        self.prevotes = None
        self._succession.is_leader_gone = False

    def step_down_if_stalled(self) -> None:
        """Step down if blocked for an election timeout, since another node may now be leader."""
        if not self._detector.is_overdue(self._detector.last_step_ms):
            return
        # With a single voter, no other node can have been elected.
        if self._members.configurations.in_force.quorum == 1 and self._members.may_vote:
            return
        self.step_down()

    def step_down(self) -> None:
        """Become a follower without a known leader, in the same term."""
        self._raft.become_follower()
        self.prevotes = None
        self._raft.postpone_election(self._local.now_ms)

    def adopt_term(self, term: int) -> None:
        """Move to a newer term, without a vote in it (Raft, section 5.1)."""
        if self._raft.role != FOLLOWER:
            self.step_down()
        self.prevotes = None
        self._raft.leader_id = None
        self._raft.set_term(term, None)
