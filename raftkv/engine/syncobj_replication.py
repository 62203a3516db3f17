"""Log replication: appending, acknowledging and committing entries.

The letters are the findings in docs/internals/engine.md.

* A: A reply carries its term and round. A reply from another term changes nothing.
* B: A follower skips the entries that it already has, and truncates only from the first real
  conflict, never below its commit index. It commits no further than the message verified.
* N1: A message that verified nothing about the log commits nothing.
* N4: The leader rewinds once per burst of rejections, and ignores those of older rounds.
* The leader counts itself only up to its durable index, and an acknowledgement waits for the write
  that it depends on.

PySyncObj's append_entries handler is used only to record the leader. Its appending is replaced, as
are its acknowledgement handler (which moves the next index back over entries in flight) and its
send loop (which spins until the clock advances).
"""

from __future__ import annotations

from raftkv.engine.configuration import decode_configuration
from raftkv.engine.messages import Append, AppendReply, Heartbeat, RoundReply, WireEntry
from raftkv.engine.ready import KIND_COMMANDS, KIND_CONFIGURATION, EntriesRead, LogEntry
from raftkv.engine.syncobj_library import FOLLOWER, SyncObj
from raftkv.engine.syncobj_reads import ROUNDS_KEPT, ReadOverrides
from raftkv.engine.syncobj_state import ContradictionError, PeerState, SafetyViolationError
from raftkv.types import Index, NodeId, WriteSequence

# Index in a reply that only reports a newer term. No follower asks for entries from 0.
_REFUSED = Index(0)


class ReplicationOverrides(ReadOverrides):
    """Implements sending and receiving AppendEntries, and advancing the commit index.

    Attributes:
        named_commit_index: The highest commit index that a leader has sent since the start.
    """

    named_commit_index = 0

    # ---------------------------------------------------------------- follower

    def on_heartbeat(self, node_id: NodeId, message: Heartbeat) -> None:
        """Accept the sender as leader of this term; the log is not verified."""
        if message.term < self.term:
            self._refuse_stale_leader(node_id)
            return
        self._follow(node_id, message.term)
        self.note_round_received(message.round)
        self.send(node_id, RoundReply(term=self.term, round=message.round))

    def on_append(self, node_id: NodeId, message: Append) -> None:
        """Append the new entries, and acknowledge them once they are durable."""
        if message.term < self.term:
            self._refuse_stale_leader(node_id)
            return
        log, entries = self.log, message.entries
        for _, command in entries:
            if command[0] == KIND_CONFIGURATION:
                decode_configuration(memoryview(command)[1:])
        self._follow(node_id, message.term)
        self.note_round_received(message.round)
        if message.commit > self.named_commit_index:
            self.named_commit_index = message.commit
        previous, previous_term = message.prev_index, message.prev_term
        verified = Index(previous + len(entries))
        if verified <= log.base_index:
            # This node's snapshot covers all of these entries, so they are committed.
            self._acknowledge(node_id, message, verified)
            return
        if previous < log.base_index:
            # It covers the first ones.
            entries = entries[log.base_index - previous :]
            previous, previous_term = log.base_index, log.base_term
        held_term = log.term_at(previous)
        if held_term != previous_term:
            if held_term is not None and previous <= self.commit_index:
                raise ContradictionError(
                    f"leader {node_id} has a conflicting entry {previous}, but this node has "
                    f"committed all entries up to {self.commit_index}"
                )
            self._reject(node_id, message.round, self._next_hint(previous, held_term))
            return
        if previous < log.last_index:
            entries, previous = self._skip_held(entries, previous)
        if entries:
            if self.refuses_commands and any(command[0] == KIND_COMMANDS for _, command in entries):
                self._reject(node_id, message.round, previous + 1, full=True)
                return
            self._add(node_id, entries, previous)
        self._SyncObj__leaderCommitIndex = message.commit
        if message.commit > self.commit_index and verified > self.commit_index:
            self._commit(min(message.commit, verified))
        self._acknowledge(node_id, message, verified)

    def _commit(self, index: int) -> None:
        """Raise the commit index. Committing a configuration may admit this node's disk."""
        self.set_commit(Index(index))
        if not self.admitted:
            self.refresh_admission()

    def _follow(self, node_id: NodeId, term: int) -> None:
        """Accept the sender as leader: update this node's role, leader and election timer."""
        if self.is_leader:
            raise SafetyViolationError(f"two leaders in term {term}: this node and {node_id}")
        if self.role == FOLLOWER and term == self.term and self.leader_id == node_id:
            # Only the timer changes.
            self.postpone_election()
            self.leader_contact_ms = self.now_ms
            self.prevotes = None
            return
        commit = self.commit_index
        SyncObj._SyncObj__onMessageReceived(
            self,
            self.peers[node_id].node,
            {"type": "append_entries", "term": term, "commit_index": commit},
        )
        self.leader_contact_ms = self.now_ms
        self.prevotes = None

    def _skip_held(self, entries: list[WireEntry], previous: int) -> tuple[list[WireEntry], int]:
        """Skip the entries already in the log; return the rest and the index before them."""
        count = 0
        for term, _ in entries:
            if self.log.term_at(previous + count + 1) != term:
                break
            count += 1
        return entries[count:], previous + count

    def _add(self, node_id: NodeId, entries: list[WireEntry], previous: int) -> None:
        """Append entries after `previous`, replacing any that conflict."""
        if previous < self.commit_index:
            raise ContradictionError(
                f"leader {node_id} has a conflicting entry {previous + 1}, but this node has "
                f"committed all entries up to {self.commit_index}"
            )
        if previous < self.log.last_index:
            self._SyncObj__deleteEntriesFrom(previous + 1)
        for term, command in entries:
            previous += 1
            self.append_entry(command, previous, term)

    def _acknowledge(self, node_id: NodeId, message: Append, index: Index) -> None:
        depends = self.log.acknowledgement_depends(index)
        if message.answer and depends > self.log.synced:
            self.send(node_id, RoundReply(term=self.term, round=message.round))
        self._reply(
            node_id, message.round, success=True, index=index, full=self.disk_full, depends=depends
        )

    def _next_hint(self, previous: int, held_term: int | None) -> int:
        """Return the next index for the leader to try, skipping the whole conflicting term."""
        if held_term is None:
            return self.log.last_index + 1
        index = previous
        while index - 1 > self.commit_index and self.log.term_at(index - 1) == held_term:
            index -= 1
        return index

    def _reject(self, node_id: NodeId, round_: int, index: int, *, full: bool = False) -> None:
        self._reply(node_id, round_, success=False, index=Index(index), full=full)

    def _refuse_stale_leader(self, node_id: NodeId) -> None:
        """Reply with the newer term, so that a deposed leader steps down immediately.

        The round is not echoed, because it belongs to an older term. The sender may since have
        restarted its round numbers and become the leader of this reply's term.
        """
        self._reply(node_id, 0, success=False, index=_REFUSED)

    def _reply(
        self,
        node_id: NodeId,
        round_: int,
        *,
        success: bool,
        index: Index,
        full: bool = False,
        depends: WriteSequence | None = None,
    ) -> None:
        reply = AppendReply(self.term, round_, success, index, full, self.wall_ms)
        self.send(node_id, reply, depends)

    # ------------------------------------------------------------------ leader

    def on_append_reply(self, node_id: NodeId, message: AppendReply) -> None:
        """Advance a follower's match index, or rewind its next index after a rejection."""
        state = self.peers[node_id]
        if not self.is_leader or message.term != self.term:
            return
        if not message.success and message.index == _REFUSED:
            return  # Replies to an older term, whose round release 0.1.0 echoes.
        self._note_round(state, message.round)
        state.full = message.full
        if message.wall_ms:
            state.wall_offset_ms = message.wall_ms - self.now_ms
        node, index, inflight = state.node, message.index, state.inflight
        if message.success:
            if index > self.log.last_index:
                raise SafetyViolationError(
                    f"{node_id} acknowledged entry {index}, which is past the end of the "
                    "leader's log"
                )
            if index > self.match_indexes[node]:
                self.match_indexes[node] = index
            if index >= self.next_indexes[node]:
                self.next_indexes[node] = index + 1
            while inflight and inflight[0][0] <= index:
                state.inflight_bytes -= inflight.popleft()[1]
        elif message.round > state.rewind_round:
            match = self.match_indexes[node]
            self.rewind(state, max(match + 1, min(index, self.log.last_index + 1)))

    def on_round_reply(self, node_id: NodeId, message: RoundReply) -> None:
        """Record that a follower still accepted this leader as of a broadcast round."""
        if self.is_leader and message.term == self.term:
            self._note_round(self.peers[node_id], message.round)

    def _note_round(self, state: PeerState, round_: int) -> None:
        if round_ > self.round:
            raise SafetyViolationError(
                f"a follower replied to heartbeat round {round_}, which this leader has not started"
            )
        if round_ > state.confirmed_round:
            state.confirmed_round = round_
        self._SyncObj__lastResponseTime[state.node] = self.now_ms / 1000

    def silent_ms(self, state: PeerState) -> int:
        """Return the time since a peer last replied to this leader."""
        heard_s: float = self._SyncObj__lastResponseTime[state.node]
        return max(0, self.now_ms - round(heard_s * 1000))

    def rewind(self, state: PeerState, next_index: int) -> None:
        """Resend from `next_index`, and treat rejections of earlier messages as stale."""
        self.next_indexes[state.node] = next_index
        state.rewind_round = self.round
        state.forget_inflight()

    def advance_commit(self) -> None:
        """Commit the highest entry of this term that a quorum holds durably (Raft, 5.4.2)."""
        matches = [self.match_indexes[state.node] for state in self.quorum_view.peers]
        candidate = self.quorum_value(matches, self.log.durable_index())
        if candidate > self.commit_index and self.log.term_at(candidate) == self.term:
            self._SyncObj__leaderCommitIndex = candidate
            self._commit(candidate)

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """Defer a broadcast requested by PySyncObj to the end of the Raft step."""
        self.broadcast_requested = True

    def broadcast(self) -> None:
        """Send each peer at most one message: entries, or a heartbeat if one is due."""
        due = (
            self.now_ms >= self.heartbeat_due_ms or self.round_requested or self.broadcast_requested
        )
        self.round += 1
        # The start time is recorded before any message of the round is sent.
        self.round_begun_ms[self.round % ROUNDS_KEPT] = self.now_ms
        if due:
            if self.now_ms >= self.proof_due_ms:
                self.prove_freshness()
            self.heartbeat_due_ms = self.now_ms + self.settings.heartbeat_ms
        last_index = self.log.last_index
        for node_id, state in self.peers.items():
            if due or self.next_indexes[state.node] <= last_index or state.wants_snapshot:
                if state.connected and state.reached:
                    self._send_to(node_id, state, due=due)
        self.round_requested = False
        self.broadcast_requested = False

    def _send_to(self, node_id: NodeId, state: PeerState, *, due: bool) -> None:
        log, next_index = self.log, self.next_indexes[state.node]
        state.wants_snapshot = next_index <= log.base_index
        if state.wants_snapshot:
            if due:
                self.send(node_id, self._heartbeat_for(state))
            return
        entries: list[WireEntry] = []
        size = 0
        if (
            next_index <= log.last_index
            and state.inflight_bytes < self.settings.inflight_bytes_max
            and (due or not state.full)
        ):
            if next_index > log.evicted_index:
                found = log.entries_from(next_index, self.settings.append_bytes_max)
            else:
                found = self._from_disk(state, next_index)
            for command, _, term in found:
                entries.append((term, command))
                size += len(command)
        if not entries and not due:
            return
        self.send(node_id, self._append_from(next_index, entries))
        if entries:
            last = next_index + len(entries) - 1
            self.next_indexes[state.node] = last + 1
            state.inflight.append((last, size))
            state.inflight_bytes += size
            if last < log.evicted_index:
                self._want(state, last + 1)

    def _heartbeat_for(self, state: PeerState) -> Append | Heartbeat:
        """Return the heartbeat for a peer that seems to need entries from before the log's start.

        A rejection may rewind further than necessary. Where a witness is involved, a snapshot may
        be impossible, so keep asking whether the peer has the entry that the log starts after.
        """
        if self.is_witness or (state.hello is not None and state.hello.witness):
            return self._append_from(self.log.base_index + 1, [])
        return Heartbeat(term=self.term, round=self.round)

    def _append_from(self, next_index: int, entries: list[WireEntry]) -> Append:
        previous = next_index - 1
        previous_term = self.log.term_at(previous)
        if previous_term is None:
            raise SafetyViolationError(
                f"cannot send entries from {next_index}: the previous entry is not in the log"
            )
        commit, answer = self.commit_index, self.round_requested
        return Append(self.term, self.round, commit, previous, previous_term, answer, entries)

    def commit_notices(self) -> list[tuple[NodeId, Append]]:
        """Return an empty AppendEntries with the commit index for each follower; changes no state.

        It repeats the last round, because a reply to a new round would confirm reads that arrive
        later.
        """
        return [
            (node_id, self._append_from(next_index, []))
            for node_id, state in self.peers.items()
            if state.connected
            and state.reached
            and (next_index := self.next_indexes[state.node]) > self.log.base_index
        ]

    # ------------------------------------------------------ evicted entries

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
        if state.inflight_bytes >= self.settings.inflight_bytes_max:
            return
        if all(other.reading != first for other in self.peers.values()):
            self.wanted.append(Index(first))
        state.reading = first

    def on_entries_read(self, item: EntriesRead) -> None:
        """Accept entries read from the WAL; `broadcast` sends them to the peers that need them.

        Since the request, this node may have lost leadership and a snapshot may have covered some
        of them. They cannot have been truncated, because only applied entries are evicted.
        """
        for state in self.peers.values():
            if state.reading == item.first:
                state.reading = 0
        for position, (_, index, term) in enumerate(item.entries):
            held = self.log.term_at(index)
            if index != item.first + position or held not in (None, term):
                raise SafetyViolationError(
                    f"entry {index} of term {term} was read back from the WAL, expected entry "
                    f"{item.first + position} of term {held}"
                )
        entries = item.entries[max(0, self.log.base_index + 1 - item.first) :]
        if entries and self.is_leader:
            self.loaded.append(entries)

    def evict(self) -> None:
        """Evict the oldest entries to keep the log within its memory budget."""
        budget = self.settings.log_memory_bytes_max
        # Evict a little extra, so that this does not run at every step.
        self.log.evict(self.applied_index, budget - budget // 8)

    def has_backlog(self) -> bool:
        """Whether a connected peer could be sent more entries immediately."""
        log = self.log
        for state in self.peers.values():
            if (
                log.last_index >= self.next_indexes[state.node] > log.evicted_index
                and state.connected
                and state.reached
                and not state.full
                and state.inflight_bytes < self.settings.inflight_bytes_max
            ):
                return True
        return False
