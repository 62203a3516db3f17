"""Witnesses: voters that hold no keys, and keep a log entry only until enough data voters hold it.

An entry may be committed by one data voter and a witness. The witness is then the second copy, and
must not drop the entry. So its log is compacted only up to the *data quorum index*: the highest
committed index that as many data voters as make a quorum are known to hold. The leader computes it
and announces it. It is true in every later term too.

Invariant: every quorum contains a data voter that holds all entries that any witness has dropped.
An elected witness can therefore bring that voter up to date from its own log, and hand over.

One exception: if full disks keep the leader from committing, a data voter's new disk counts as a
copy before it is admitted, since the admission needs space on a witness. It still neither votes nor
commits.

See docs/adr/0059-witnesses.md.
"""

from __future__ import annotations

from raftkv.engine.messages import DataQuorum
from raftkv.engine.syncobj_leader_transfer import TransferOverrides
from raftkv.types import Configuration, Index, NodeId


class WitnessOverrides(TransferOverrides):
    """Decides what a witness may drop or skip, and makes an elected witness hand over.

    Attributes:
        data_quorum_index: The highest data quorum index that this node has computed or received.
        compactable_index: Index up to which the latest snapshot allows compacting the log.
    """

    data_quorum_index = Index(0)
    compactable_index = Index(0)
    _announce_due_ms = 0
    _choice_term = _choice_due_ms = 0

    # ------------------------------------------------------------------ leader

    def lead_witnesses(self) -> None:
        """Advance and announce the data quorum index, once per heartbeat period."""
        if self.now_ms >= self._announce_due_ms:
            self._announce_due_ms = self.now_ms + self.settings.heartbeat_ms
            self._raise_data_quorum_index(self.held_by_data_quorum())
            # Data nodes get it too: the next leader may be unable to compute it.
            message = DataQuorum(term=self.term, index=self.data_quorum_index)
            for node_id, state in self.peers.items():
                if state.connected and state.reached and self.is_member(node_id):
                    self.send(node_id, message)
        if self.is_witness:
            self.hand_over()

    def is_member(self, node_id: NodeId) -> bool:
        """Whether the current configuration lists a node; any other may run an older release."""
        return self.configurations.in_force.member(node_id) is not None

    def held_by_data_quorum(self) -> Index:
        """Return the highest committed index that a quorum's number of data voters hold durably."""
        configuration = self.configurations.in_force
        held_by = self._held_by_any_disk if self._waits_for_space() else self._held_by
        held = sorted((held_by(one.id) for one in configuration.data_voters), reverse=True)
        if len(held) < configuration.quorum:
            return Index(0)
        return Index(min(self.commit_index, held[configuration.quorum - 1]))

    def _held_by(self, node_id: NodeId) -> int:
        """Return the index up to which a member's disk, as configured, holds this leader's log."""
        if node_id == self.node_id:
            return self.log.durable_index() if self.admitted else 0
        state = self.peers[node_id]
        if self.is_other_disk(node_id, state) or not self.fits_role(node_id, state):
            return 0
        return self.match_indexes[state.node]

    def _waits_for_space(self) -> bool:
        """Whether nothing more can commit until a witness has freed space."""
        return not self.quorum_takes_entries() and any(
            state.full and state.hello is not None and state.hello.witness
            for state in self.counted_peers()
        )

    def _held_by_any_disk(self, node_id: NodeId) -> int:
        """Like `_held_by`, but also for a new disk that is waiting to be admitted."""
        state = self.peers.get(node_id)
        if state and state.connected and not state.admitted and self.fits_role(node_id, state):
            return self.match_indexes[state.node]
        return self._held_by(node_id)

    def may_send_snapshot(self) -> bool:
        """Whether this node's snapshots may replace a peer's state. A witness's hold no keys."""
        return not self.is_witness

    def may_skip_to(self, node_id: NodeId, index: Index) -> bool:
        """Whether a witness may be sent a snapshot at a committed index, in place of entries.

        A leader cannot ask a data voter that is down what it holds. But if the only witness lacks a
        committed entry, data voters alone have committed it. If it does have the entry, it keeps
        its log (`on_snapshot_received`).
        """
        if index <= self.data_quorum_index:
            return True
        if not self.has_witnesses:
            # It was added in another role, and never counts. The snapshot tells it so.
            return self.is_member(node_id)
        return self.counts(node_id, self.peers[node_id]) and all(
            [voter.id for voter in configuration.voters if voter.is_witness] == [node_id]
            for configuration in self.configurations.since(index)
        )

    def stripped_entries_refusal(self, result: Configuration, node_id: NodeId) -> str:
        """Reject a change of voters after which a quorum might lack the entries witnesses dropped.

        Args:
            result: The configuration after the change.
            node_id: The member that changes.
        """
        before = self.configurations.in_force
        if len(result.voters) in (len(before.voters), len(result.data_voters)):
            # The voters stay, or a quorum of data voters must hold the change and all before it.
            return ""
        # Earlier leaders have announced only indexes below this leader's first entry.
        needed = max(self.data_quorum_index, self.held_by_data_quorum(), self.noop_index)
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
        if self.transfer_target is not None:
            return
        if self._choice_term != self.term:
            self._choice_term = self.term
            self._choice_due_ms = self.now_ms + self.settings.election_timeout_min_ms
        ranked = sorted(self.transfer_candidates(), key=self.successor_rank, reverse=True)
        for node_id in ranked[:1] if self.now_ms < self._choice_due_ms else ranked:
            if self.match_indexes[self.peers[node_id].node] == self.log.last_index:
                self.begin_transfer(node_id)
                return

    # ----------------------------------------------------------------- witness

    def on_data_quorum(self, message: DataQuorum) -> None:
        """Record a leader's data quorum index."""
        self._raise_data_quorum_index(Index(message.index))

    def _raise_data_quorum_index(self, index: Index) -> None:
        if index > self.data_quorum_index:
            self.data_quorum_index = index
            if self.is_witness:
                self.compact_log(self.compactable_index)

    def strippable_index(self) -> Index:
        """Return the index up to which this witness may drop entries."""
        return min(self.data_quorum_index, self.commit_index)

    def compact_log(self, index: Index) -> None:
        """Drop the entries up to `index`, which a snapshot covers. A witness drops some later."""
        if self.is_witness:
            self.compactable_index = max(self.compactable_index, index)
            index = min(self.compactable_index, self.strippable_index())
        self.log.compact(index)
        self.configurations.compact(index)
