"""Witnesses: voters that hold no keys, and keep a log entry only until enough data voters hold it.

An entry may be committed by one data voter and a witness. The witness is then the second copy, and
must not drop the entry. So its log is compacted only up to the *data quorum index*: the highest
committed index that as many data voters as make a quorum are known to hold. The leader computes it
and announces it. It is true in every later term too.

Invariant: every quorum contains a data voter that holds all entries that any witness has dropped.
An elected witness can therefore bring that voter up to date from its own log, and hand over.

One exception: while no entry can commit without a witness that is full or needs a snapshot, a data
voter's new disk counts as a copy before it is admitted. Otherwise the admission and the witness
would wait for each other. That disk still neither votes nor commits.

See docs/adr/0059-witnesses.md.
"""

from __future__ import annotations

from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.leader_transfer import LeaderTransfer
from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership
from raftkv.engine.messages import DataQuorum
from raftkv.types import Configuration, Index, NodeId


class Witnesses:
    """Decides what a witness may drop or skip, and makes an elected witness hand over.

    Attributes:
        data_quorum_index: The highest data quorum index that this node has computed or received.
    """

    def __init__(
        self,
        local: LocalNode,
        raft: Raft,
        members: Membership,
        detector: FailureDetector,
        transfer: LeaderTransfer,
        *,
        snapshot_index: Index,
    ) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._detector = detector
        self._transfer = transfer
        self._log = local.log
        self._settings = local.settings
        self.data_quorum_index = Index(0)
        # Index up to which the latest snapshot allows compacting the log.
        self._compactable_index = snapshot_index
        self._announce_due_ms = 0
        self._choice_term = self._choice_due_ms = 0

    # ------------------------------------------------------------------- leader

    def lead(self) -> None:
        """Advance and announce the data quorum index, once per heartbeat period."""
        if self._local.now_ms >= self._announce_due_ms:
            self._announce_due_ms = self._local.now_ms + self._settings.heartbeat_ms
            self._raise_data_quorum_index(self.held_by_data_quorum())
            # Data nodes get it too: the next leader may be unable to compute it.
            message = DataQuorum(term=self._raft.term, index=self.data_quorum_index)
            for node_id, state in self._members.peers.items():
                if state.connected and state.reached:
                    self._local.send(node_id, message)
        if self._local.is_witness:
            self.hand_over()

    def held_by_data_quorum(self) -> Index:
        """Return the highest committed index that a quorum's number of data voters hold durably."""
        configuration = self._members.configurations.in_force
        is_blocked = self._waits_for_space() or self._waits_for_snapshot()
        held_by = self._held_by_any_disk if is_blocked else self._held_by
        held = sorted((held_by(one.id) for one in configuration.data_voters), reverse=True)
        if len(held) < configuration.quorum:
            return Index(0)
        return Index(min(self._raft.commit_index, held[configuration.quorum - 1]))

    def _held_by(self, node_id: NodeId) -> int:
        """Return the index up to which a member's disk, as configured, holds this leader's log."""
        if node_id == self._local.node_id:
            return self._log.durable_index() if self._members.admitted else 0
        state = self._members.peers[node_id]
        if self._members.is_other_disk(node_id, state) or not self._members.fits_role(
            node_id, state
        ):
            return 0
        return self._raft.match_indexes[state.node]

    def _waits_for_space(self) -> bool:
        """Whether nothing more can commit until a witness has freed space."""
        return not self._detector.quorum_takes_entries() and any(
            state.full and state.hello is not None and state.hello.witness
            for state in self._members.quorum_view.peers
        )

    def _waits_for_snapshot(self) -> bool:
        """Whether nothing more can commit until a witness has got a snapshot."""
        peers, own, quorum, _ = self._members.quorum_view
        able = [
            one for one in peers if one.connected and not one.full and self._detector.hears(one)
        ]
        waiting = sum(one.wants_snapshot and bool(one.hello and one.hello.witness) for one in able)
        return waiting > 0 and own + len(able) - waiting < quorum

    def _held_by_any_disk(self, node_id: NodeId) -> int:
        """Like `_held_by`, but also for a new disk that is waiting to be admitted."""
        state = self._members.peers.get(node_id)
        if (
            state
            and state.connected
            and not state.admitted
            and self._members.fits_role(node_id, state)
        ):
            return self._raft.match_indexes[state.node]
        return self._held_by(node_id)

    def may_send_snapshot(self) -> bool:
        """Whether this node's snapshots may replace a peer's state. A witness's hold no keys."""
        return not self._local.is_witness

    def may_skip_to(self, node_id: NodeId, index: Index) -> bool:
        """Whether a witness may be sent a snapshot at a committed index, in place of entries.

        A leader cannot ask a data voter that is down what it holds. But if the only witness lacks a
        committed entry, data voters alone have committed it. If it does have the entry, it keeps
        its log (`on_snapshot_received`).
        """
        if index <= self.data_quorum_index:
            return True
        if not self._members.has_witnesses:
            # It was added in another role, and never counts. The snapshot tells it so.
            return self._members.is_member(node_id)
        return self._members.counts(node_id, self._members.peers[node_id]) and all(
            [voter.id for voter in configuration.voters if voter.is_witness] == [node_id]
            for configuration in self._members.configurations.since(index)
        )

    def stripped_entries_refusal(self, result: Configuration, node_id: NodeId) -> str:
        """Reject a change of voters after which a quorum might lack the entries witnesses dropped.

        Args:
            result: The configuration after the change.
            node_id: The member that changes.
        """
        before = self._members.configurations.in_force
        if len(result.voters) in (len(before.voters), len(result.data_voters)):
            # The voters stay, or a quorum of data voters must hold the change and all before it.
            return ""
        # Earlier leaders have announced only indexes below this leader's first entry.
        needed = max(self.data_quorum_index, self.held_by_data_quorum(), self._raft.noop_index)
        lacking = [one.id for one in result.data_voters if self._held_by(one.id) < needed]
        if len(result.data_voters) - len(lacking) > len(result.voters) - result.quorum:
            return ""
        if len(result.data_voters) > len(before.data_voters):
            is_no_worse = node_id not in lacking
        else:
            is_no_worse = (
                result.data_voters == before.data_voters and result.member(node_id) is None
            )
        if is_no_worse:
            return ""
        return (
            f"too few voters would hold the entries that witnesses have dropped: "
            f"{', '.join(lacking)} must first reach index {needed}"
        )

    def hand_over(self) -> None:
        """Transfer leadership to a data voter that has this witness's whole log.

        If a better successor still lacks entries, it gets an election timeout to receive them.
        """
        if self._transfer.target is not None:
            return
        if self._choice_term != self._raft.term:
            self._choice_term = self._raft.term
            self._choice_due_ms = self._local.now_ms + self._settings.election_timeout_min_ms
        ranked = sorted(
            self._transfer.candidates(), key=self._transfer.successor_rank, reverse=True
        )
        for node_id in ranked[:1] if self._local.now_ms < self._choice_due_ms else ranked:
            if self._raft.match_indexes[node_id] == self._log.last_index:
                self._transfer.begin(node_id)
                return

    # ------------------------------------------------------------------ witness

    def on_data_quorum(self, message: DataQuorum) -> None:
        """Record a leader's data quorum index."""
        self._raise_data_quorum_index(Index(message.index))

    def _raise_data_quorum_index(self, index: Index) -> None:
        if index > self.data_quorum_index:
            self.data_quorum_index = index
            if self._local.is_witness:
                self.compact_log(self._compactable_index)

    def strippable_index(self) -> Index:
        """Return the index up to which this witness may drop entries."""
        return min(self.data_quorum_index, self._raft.commit_index)

    def compact_log(self, index: Index) -> None:
        """Drop the entries up to `index`, which a snapshot covers. A witness drops some later."""
        if self._local.is_witness:
            self._compactable_index = max(self._compactable_index, index)
            index = min(self._compactable_index, self.strippable_index())
        self._log.compact(index)
        self._members.configurations.compact(index)
