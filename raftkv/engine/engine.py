"""Builds the parts of the engine, and routes each input and periodic duty to one of them."""

from __future__ import annotations

from raftkv.engine import messages
from raftkv.engine.configuration import ConfigurationHistory
from raftkv.engine.election import Election
from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.follower import Follower
from raftkv.engine.leader_transfer import LeaderTransfer
from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership
from raftkv.engine.membership_changes import MembershipChanges
from raftkv.engine.messages import AppendReply
from raftkv.engine.proposals import Proposals
from raftkv.engine.read_index import ReadIndex
from raftkv.engine.ready import (
    CompactLog,
    DiskSpace,
    EntriesRead,
    Inbound,
    NewDisk,
    PeerApplied,
    PeerBusy,
    PeerDisk,
    PeerDown,
    PeerFitness,
    PeerGone,
    PeerMessage,
    PeerSending,
    PeerUp,
    SnapshotReceived,
    SnapshotTaken,
    Synced,
)
from raftkv.engine.replication import Replication
from raftkv.engine.rounds import Rounds
from raftkv.engine.staleness import Staleness
from raftkv.engine.voter_clocks import VoterClocks
from raftkv.engine.witnesses import Witnesses
from raftkv.errors import ProtocolError
from raftkv.types import Index, NodeId, SnapshotMeta


class Engine:
    """A PySyncObj object and the parts around it. A part knows only those built before it."""

    def __init__(
        self,
        local: LocalNode,
        raft: Raft,
        configurations: ConfigurationHistory,
        *,
        admitted: bool,
        snapshot_index: Index,
    ) -> None:
        self.local = local
        self.log = local.log
        self.raft = raft
        self.members = members = Membership(local, raft, configurations, admitted=admitted)
        self.rounds = rounds = Rounds(local, raft, members)
        self.detector = detector = FailureDetector(local, raft, members)
        self.proposals = proposals = Proposals(local, raft, detector)
        self.clocks = clocks = VoterClocks(local, members)
        self.election = election = Election(
            local, raft, members, rounds, detector, proposals, clocks
        )
        self.transfer = transfer = LeaderTransfer(local, raft, members, detector, election)
        self.reads = ReadIndex(local, raft, members, rounds, transfer, detector)
        self.staleness = staleness = Staleness(local, raft, members, rounds)
        self.follower = Follower(local, raft, members, election, staleness)
        self.replication = Replication(local, raft, members, rounds, staleness)
        self.witnesses = witnesses = Witnesses(
            local, raft, members, detector, transfer, snapshot_index=snapshot_index
        )
        self.changes = MembershipChanges(
            local, raft, members, detector, election, transfer, witnesses
        )

    def advance(self, new_cluster_id: str) -> None:
        """Run the duties of this node's role, except those that its state shows to be idle."""
        raft, members, changes = self.raft, self.members, self.changes
        if not members.admitted and (new_cluster_id or members.is_just_restored):
            members.try_bootstrap()
        self.election.tick()
        if members.removed or members.configurations.last_index > raft.commit_index:
            members.notify_removed()
        if raft.is_leader:
            if not members.configurations.in_force.cluster_id:
                changes.bootstrap_cluster(new_cluster_id)
            if raft.commit_index < self.log.last_index:
                self.replication.advance_commit()
            if not members.quorum_view.settled:
                changes.record_voter_disks()
                changes.admit_new_disk()
                changes.record_learner_disk()
                changes.measure_learners()
                changes.promote_witness()
            if members.has_witnesses:
                self.witnesses.lead()
        if self.transfer.target is not None:
            self.transfer.tick()
        self.proposals.apply_committed()
        if raft.is_leader:
            if self.reads.pending:
                self.rounds.widen_if_late(self.reads.pending[0].ticket)
            self.replication.broadcast()
            if self.reads.pending:
                self.reads.release()
            if not members.quorum_view.own:
                changes.step_down_if_removed()

    def take(self, item: Inbound) -> None:
        """Handle one input. A message that violates the protocol is only reported."""
        if type(item) is PeerMessage:
            if item.node not in self.members.peers:
                return
            try:
                self._receive(item.node, messages.decode(item.body))
            except ProtocolError as error:
                self.local.ready.violators.append((item.node, str(error)))
            return
        if type(item) is Synced:
            self.election.on_synced(item)
            self.log.note_synced(item.sequence)
            self.detector.sync_progress_ms = self.local.now_ms
            return
        if type(item) is PeerBusy:
            self.detector.on_busy(item)
            return
        if type(item) is PeerSending:
            self.detector.on_sending(item.node)
            return
        if type(item) is PeerApplied:
            self.transfer.on_peer_applied(item)
            return
        self._take_change(item)

    def _take_change(self, item: Inbound) -> None:
        """Handle a rare input, after which the members may count differently."""
        self.members.invalidate()
        if type(item) is PeerUp:
            state = self.members.on_peer_up(item.node, item.hello)
            self.replication.resume(state, item.hello.last_index)
        elif type(item) is PeerDown:
            self._on_peer_down(item.node)
        elif type(item) is PeerGone:
            self.election.on_peer_gone(item.node)
        elif type(item) is PeerFitness:
            self.transfer.on_peer_fitness(item)
        elif type(item) is PeerDisk:
            self.members.on_peer_disk(item)
        elif type(item) is NewDisk:
            self.election.step_down()
            self.members.replace_disk(item.disk_id)
        elif type(item) is DiskSpace:
            self.local.disk_full = item.full
            self.local.refuses_commands = item.full and not item.has_margin
        elif type(item) is EntriesRead:
            self.replication.on_entries_read(item)
        elif type(item) is SnapshotTaken or type(item) is CompactLog:
            self.on_snapshot_taken(item.keep_from)
        elif type(item) is SnapshotReceived:
            self.on_snapshot_received(item.node, item.meta)

    def _on_peer_down(self, node_id: NodeId) -> None:
        state = self.members.peers.get(node_id)
        if state is None:
            return
        if state.busy_until_ms > self.local.now_ms:
            self.detector.hold(node_id, 0)
        if node_id == self.raft.leader_id:
            # A read index request or its reply may have been lost with the link.
            self.local.ready.asks_failed = True
        self.members.on_peer_down(state)

    def _receive(self, node_id: NodeId, message: messages.Message) -> None:
        if message.term > self.raft.term and type(message) is not messages.VoteRequest:
            # A granted pre-vote carries the next term, which has not begun yet.
            if not (type(message) is messages.VoteReply and message.pre and message.granted):
                self.election.adopt_term(message.term)
        if type(message) is messages.Append:
            self.follower.on_append(node_id, message)
        elif type(message) is messages.AppendReply:
            self.replication.on_append_reply(node_id, message)
        elif type(message) is messages.Heartbeat:
            self.follower.on_heartbeat(node_id, message)
        elif type(message) is messages.RoundReply:
            self.rounds.on_round_reply(node_id, message)
        elif type(message) is messages.VoteRequest:
            self.election.on_vote_request(node_id, message)
        elif type(message) is messages.VoteReply:
            self.election.on_vote_reply(node_id, message)
        elif type(message) is messages.TimeoutNow:
            self.transfer.on_timeout_now(node_id, message)
        elif type(message) is messages.ReadIndexRequest:
            self.reads.on_read_index_request(node_id, message)
        elif type(message) is messages.ReadIndexReply:
            self.reads.on_read_index_reply(node_id, message)
        elif type(message) is messages.Freshness:
            self.staleness.on_freshness(node_id, message)
        elif type(message) is messages.DataQuorum:
            self.witnesses.on_data_quorum(message)

    def on_snapshot_taken(self, keep_from: Index) -> None:
        """Drop the entries below `keep_from`, but never an entry that is not yet applied."""
        self.witnesses.compact_log(Index(min(keep_from - 1, self.raft.applied_index)))

    def on_snapshot_received(self, node_id: NodeId, meta: SnapshotMeta) -> None:
        """Install a verified, durable snapshot if it is ahead of the commit index.

        The state never moves backwards, and a log that contains the snapshot's last entry keeps its
        tail, which may hold acknowledged writes.
        """
        if meta.index > self.raft.commit_index:
            if self.log.term_at(meta.index) != meta.term:
                self.log.restart(meta.index, meta.term)
                self.members.configurations.reset_to(meta)
            else:
                self.witnesses.compact_log(meta.index)
            self.raft.commit_index = self.raft.applied_index = meta.index
            self.proposals.answer_covered(meta.index)
            self.local.ready.install = meta
            self.members.refresh()
        if node_id in self.members.peers:
            # Acknowledge the snapshot's index, not the log's last: a kept tail is unverified.
            self.local.send(
                node_id,
                AppendReply(
                    term=self.raft.term,
                    round=0,
                    success=True,
                    index=meta.index,
                    full=self.local.disk_full,
                ),
                self.log.acknowledgement_depends(meta.index),
            )
