"""The leader's side of log replication: sending entries, and committing what a quorum holds.

PySyncObj records the acknowledgements. Its send loop and its commit rule are replaced.

* A reply from another term changes nothing; it could commit a write that no quorum holds.
* The leader rewinds once per burst of rejections, and ignores those of older rounds.
* The leader counts itself only up to its durable index.
"""

from __future__ import annotations

from raftkv.engine.follower import STALE_TERM_INDEX
from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode, SafetyViolationError
from raftkv.engine.membership import Membership, PeerState
from raftkv.engine.messages import APPEND_ENTRIES_MAX, Append, AppendReply, Heartbeat, WireEntry
from raftkv.engine.ready import EntriesRead, LogEntry, LogRegression, WantedEntries
from raftkv.engine.rounds import Rounds
from raftkv.engine.staleness import Staleness
from raftkv.types import Index, NodeId


class Replication:
    """Sends AppendEntries, handles the replies and advances the commit index.

    Attributes:
        wanted: First index of each range of evicted entries that this step requests from the WAL.
        loaded: The ranges that have arrived for this step.
    """

    def __init__(
        self,
        local: LocalNode,
        raft: Raft,
        members: Membership,
        rounds: Rounds,
        staleness: Staleness,
    ) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._rounds = rounds
        self._staleness = staleness
        self._log = local.log
        self._settings = local.settings
        self.heartbeat_due_ms = local.now_ms
        self.wanted: list[Index] = []
        self.loaded: list[list[LogEntry]] = []

    def on_append_reply(self, node_id: NodeId, message: AppendReply) -> None:
        """Advance a follower's match index, or rewind its next index after a rejection."""
        state = self._members.peers[node_id]
        if not self._raft.is_leader or message.term != self._raft.term:
            return
        if not message.success and message.index == STALE_TERM_INDEX:
            return  # It refuses a message of an older term, and says nothing about the log.
        self._rounds.note_reply(state, message.round)
        state.full = message.full
        if message.wall_ms:
            now_ms, asked_ms = self._local.now_ms, self._rounds.start_of(message.round)
            state.wall_offset_ms, state.wall_asked_ms = message.wall_ms - now_ms, asked_ms
            state.wall_delay_ms = now_ms - asked_ms
        index, inflight = message.index, state.inflight
        if message.success:
            if index > self._log.last_index:
                raise SafetyViolationError(
                    f"{node_id} acknowledged entry {index}, which is past the end of the "
                    "leader's log"
                )
            if index > self._raft.match_indexes[node_id]:
                self._raft.acknowledge(node_id, index)
            if index >= self._raft.next_indexes[node_id]:
                self._raft.next_indexes[node_id] = index + 1
            while inflight and inflight[0][0] <= index:
                state.inflight_bytes -= inflight.popleft()[1]
        elif message.round > state.rewind_round:
            match = self._raft.match_indexes[node_id]
            self.rewind(state, max(match + 1, min(index, self._log.last_index + 1)))

    def resume(self, state: PeerState, last_index: int) -> None:
        """Choose the next entry for a peer that has just connected, whose log ends as given."""
        match = self._raft.match_indexes[state.node]
        if last_index < match:
            # The peer's log has shrunk: a power failure lost writes that were not synced. Forget
            # what it acknowledged, or it would reject every append from `match` on forever.
            # Committed entries stay committed; only future quorums are affected.
            if self._raft.is_leader:
                regression = LogRegression(state.node, Index(match), Index(last_index))
                self._local.ready.regressions += (regression,)
            match = self._raft.match_indexes[state.node] = 0
        self.rewind(state, max(match, min(last_index, self._log.last_index)) + 1)

    def rewind(self, state: PeerState, next_index: int) -> None:
        """Resend from `next_index`, and treat rejections of earlier messages as stale."""
        self._raft.next_indexes[state.node] = next_index
        state.rewind_round = self._rounds.latest
        state.forget_inflight()

    def advance_commit(self) -> None:
        """Commit the highest entry of this term that a quorum holds durably (Raft, 5.4.2)."""
        matches = [
            self._raft.match_indexes[state.node] for state in self._members.quorum_view.peers
        ]
        candidate = self._members.quorum_value(matches, self._log.durable_index())
        if candidate > self._raft.commit_index and self._log.term_at(candidate) == self._raft.term:
            self._raft.leader_commit_index = candidate
            self._members.commit(candidate)

    # ------------------------------------------------------------------ sending

    def broadcast(self) -> None:
        """Send each peer at most one message: entries, a heartbeat, or a round for reads."""
        rounds = self._rounds
        to_all = self._local.now_ms >= self.heartbeat_due_ms or self._raft.broadcast_requested
        rounds.begin()
        if to_all:
            if self._local.now_ms >= self._staleness.proof_due_ms:
                self._staleness.prove_freshness()
            self.heartbeat_due_ms = self._local.now_ms + self._settings.heartbeat_ms
            rounds.note_heartbeat()
        elif rounds.requested:
            to_all = not rounds.knows_quickest()
        last_index = self._log.last_index
        for node_id, state in self._members.peers.items():
            due = to_all or (rounds.requested and node_id in rounds.quickest)
            if due or self._raft.next_indexes[state.node] <= last_index or state.wants_snapshot:
                if state.connected and state.reached:
                    self._send_to(node_id, state, due=due)
        rounds.requested = False
        self._raft.broadcast_requested = False

    def _send_to(self, node_id: NodeId, state: PeerState, *, due: bool) -> None:
        log, next_index = self._log, self._raft.next_indexes[state.node]
        state.wants_snapshot = next_index <= log.base_index
        if state.wants_snapshot:
            if due:
                self._local.send(node_id, self._heartbeat_for(state))
            return
        entries: list[WireEntry] = []
        size = 0
        if (
            next_index <= log.last_index
            and state.inflight_bytes < self._settings.inflight_bytes_max
            and (due or not state.full)
        ):
            if next_index > log.evicted_index:
                found = log.entries_from(next_index, self._settings.append_bytes_max)
            else:
                found = self._from_disk(state, next_index)
            for command, _, term in found:
                entries.append((term, command))
                size += len(command)
        if not entries and not due:
            return
        self._local.send(node_id, self._append_from(next_index, entries))
        if entries:
            last = next_index + len(entries) - 1
            self._raft.next_indexes[state.node] = last + 1
            state.inflight.append((last, size))
            state.inflight_bytes += size
            if last < log.evicted_index:
                self._want(state, last + 1)

    def _heartbeat_for(self, state: PeerState) -> Append | Heartbeat:
        """Return the heartbeat for a peer that seems to need entries from before the log's start.

        A rejection may rewind further than necessary. Where a witness is involved, a snapshot may
        be impossible, so keep asking whether the peer has the entry that the log starts after.
        """
        if self._local.is_witness or (state.hello is not None and state.hello.witness):
            return self._append_from(self._log.base_index + 1, [])
        return Heartbeat(term=self._raft.term, round=self._rounds.latest)

    def _append_from(self, next_index: int, entries: list[WireEntry]) -> Append:
        previous = next_index - 1
        previous_term = self._log.term_at(previous)
        if previous_term is None:
            raise SafetyViolationError(
                f"cannot send entries from {next_index}: the previous entry is not in the log"
            )
        commit, answer = self._raft.commit_index, self._rounds.requested
        return Append(
            self._raft.term, self._rounds.latest, commit, previous, previous_term, answer, entries
        )

    def commit_notices(self) -> list[tuple[NodeId, Append]]:
        """Return an empty AppendEntries with the commit index for each follower; changes no state.

        It repeats the last round, because a reply to a new round would confirm reads that arrive
        later.
        """
        return [
            (node_id, self._append_from(next_index, []))
            for node_id, state in self._members.peers.items()
            if state.connected
            and state.reached
            and (next_index := self._raft.next_indexes[state.node]) > self._log.base_index
        ]

    def has_backlog(self) -> bool:
        """Whether a connected peer could be sent more entries immediately."""
        log = self._log
        for state in self._members.peers.values():
            if (
                log.last_index >= self._raft.next_indexes[state.node] > log.evicted_index
                and state.connected
                and state.reached
                and not state.full
                and state.inflight_bytes < self._settings.inflight_bytes_max
            ):
                return True
        return False

    # ----------------------------------------------------------------- eviction

    def _from_disk(self, state: PeerState, next_index: int) -> list[LogEntry]:
        """Return a peer's next entries if they were just read from the WAL; else request them."""
        for entries in self.loaded:
            position = next_index - entries[0][1]
            if 0 <= position < len(entries):
                return entries[position:]
        self._want(state, next_index)
        return []

    def _want(self, state: PeerState, first: int) -> None:
        """Request evicted entries from the WAL, with at most one read in progress per peer."""
        if state.reading or state.full:
            return
        if state.inflight_bytes >= self._settings.inflight_bytes_max:
            return
        if all(other.reading != first for other in self._members.peers.values()):
            self.wanted.append(Index(first))
        state.reading = first

    def on_entries_read(self, item: EntriesRead) -> None:
        """Accept entries read from the WAL; `broadcast` sends them to the peers that need them.

        Since the request, this node may have lost leadership and a snapshot may have covered some
        of them. They cannot have been truncated, because only applied entries are evicted.
        """
        for state in self._members.peers.values():
            if state.reading == item.first:
                state.reading = 0
        for position, (_, index, term) in enumerate(item.entries):
            held = self._log.term_at(index)
            if index != item.first + position or held not in (None, term):
                raise SafetyViolationError(
                    f"entry {index} of term {term} was read back from the WAL, expected entry "
                    f"{item.first + position} of term {held}"
                )
        entries = item.entries[max(0, self._log.base_index + 1 - item.first) :]
        if entries and self._raft.is_leader:
            self.loaded.append(entries)

    def finish_reading(self) -> None:
        """Drop the entries that were read for this step, and request the next ones."""
        last, bytes_max = self._log.evicted_index, self._settings.append_bytes_max
        self._local.ready.wanted = tuple(
            WantedEntries(first, min(last, Index(first + APPEND_ENTRIES_MAX - 1)), bytes_max)
            for first in self.wanted
        )
        self.loaded, self.wanted = [], []

    def evict(self) -> None:
        """Evict the oldest entries to keep the log within its memory budget."""
        budget = self._settings.log_memory_bytes_max
        # Evict a little extra, so that this does not run at every step.
        self._log.evict(self._raft.applied_index, budget - budget // 8)
