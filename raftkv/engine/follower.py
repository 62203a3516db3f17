"""The follower's side of log replication: the guards around PySyncObj's handler of appends.

* A reply carries its term and round, and waits for the write that it depends on.
* The library truncates everything after the previous entry. So it gets only the entries from the
  first real conflict on, and none that conflict with a committed entry.
* A message commits no further than it has verified the log.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine.configuration import decode_configuration
from raftkv.engine.election import Election
from raftkv.engine.library import FOLLOWER, Raft
from raftkv.engine.local_node import ContradictionError, LocalNode
from raftkv.engine.membership import Membership
from raftkv.engine.messages import Append, AppendReply, Heartbeat, RoundReply, WireEntry
from raftkv.engine.ready import KIND_COMMANDS, KIND_CONFIGURATION
from raftkv.engine.staleness import Staleness
from raftkv.types import Index, NodeId, WriteSequence

# Index in a reply that only reports a newer term. No follower asks for entries from 0.
STALE_TERM_INDEX: Final = Index(0)


class Follower:
    """Receives the leader's heartbeats and entries.

    Attributes:
        named_commit_index: The highest commit index that a leader has sent since the start.
    """

    def __init__(
        self,
        local: LocalNode,
        raft: Raft,
        members: Membership,
        election: Election,
        staleness: Staleness,
    ) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._election = election
        self._staleness = staleness
        self._log = local.log
        self.named_commit_index = 0

    def on_heartbeat(self, node_id: NodeId, message: Heartbeat) -> None:
        """Accept the sender as leader of this term; the log is not verified."""
        if message.term < self._raft.term:
            self._refuse_stale_leader(node_id)
            return
        self._follow(node_id)
        self._staleness.note_round_received(message.round)
        self._local.send(node_id, RoundReply(term=self._raft.term, round=message.round))

    def on_append(self, node_id: NodeId, message: Append) -> None:
        """Append the new entries, and acknowledge them once they are durable."""
        if message.term < self._raft.term:
            self._refuse_stale_leader(node_id)
            return
        log, entries = self._log, message.entries
        reconfigures = self._members.configurations.last_index > self._raft.commit_index
        for _, command in entries:
            if command[0] == KIND_CONFIGURATION:
                # Raises before anything has changed if the entry is malformed.
                decode_configuration(memoryview(command)[1:])
                reconfigures = True
        self._staleness.note_round_received(message.round)
        if message.commit > self.named_commit_index:
            self.named_commit_index = message.commit
        previous, previous_term = message.prev_index, message.prev_term
        verified = Index(previous + len(entries))
        if verified <= log.base_index:
            # This node's snapshot covers all of these entries, so they are committed.
            self._follow(node_id)
            self._acknowledge(node_id, message, verified)
            return
        if previous < log.base_index:
            # It covers the first ones.
            entries = entries[log.base_index - previous :]
            previous, previous_term = log.base_index, log.base_term
        if log.term_at(previous) == previous_term:
            if previous < log.last_index:
                entries, previous = self._skip_held(entries, previous)
                previous_term = log.term_at(previous) or 0
            if not entries and (
                previous < log.last_index or message.commit <= self._raft.commit_index
            ):
                # The library would truncate the entries after `previous`, or have nothing to do.
                self._follow(node_id)
                self._commit_verified(message, verified)
                self._acknowledge(node_id, message, verified)
                return
            if self._local.refuses_commands and any(
                command[0] == KIND_COMMANDS for _, command in entries
            ):
                self._follow(node_id)
                self._reject(node_id, message.round, previous + 1, full=True)
                return
            self._check_uncommitted(node_id, previous + 1)
        self._append(
            node_id, message, (previous, previous_term), entries, reconfigures=reconfigures
        )

    def _append(
        self,
        node_id: NodeId,
        message: Append,
        after: tuple[int, int],
        entries: list[WireEntry],
        *,
        reconfigures: bool,
    ) -> None:
        """Let PySyncObj match the logs, truncate, append, commit and choose the reply.

        Args:
            node_id: The leader.
            message: Its message.
            after: Index and term of the entry before `entries`.
            entries: Those of the message that are not known to be in the log.
            reconfigures: A configuration may be appended, truncated or committed. The commit then
                waits until the members are up to date, since it may admit this node's disk.
        """
        raft, previous = self._raft, after[0]
        commit = raft.commit_index if reconfigures else message.commit
        acknowledged = raft.append_entries(node_id, after, entries, commit)
        self._election.note_leader_contact()
        if acknowledged is None:
            self._check_uncommitted(node_id, previous)
            hint = self._next_hint(previous, self._log.term_at(previous))
            self._reject(node_id, message.round, hint)
            return
        if reconfigures:
            self._members.on_truncated(previous + 1)
            for index, (_, command) in enumerate(entries, previous + 1):
                if command[0] == KIND_CONFIGURATION:
                    self._members.on_appended(command, index)
            self._commit_verified(message, acknowledged)
        self._acknowledge(node_id, message, acknowledged)

    def _commit_verified(self, message: Append, verified: Index) -> None:
        """Adopt the leader's commit index, as far as its message has verified the log."""
        self._raft.leader_commit_index = message.commit
        if message.commit > self._raft.commit_index and verified > self._raft.commit_index:
            self._members.commit(min(message.commit, verified))

    def _check_uncommitted(self, node_id: NodeId, conflict: int) -> None:
        if conflict <= self._raft.commit_index:
            raise ContradictionError(
                f"leader {node_id} has a conflicting entry {conflict}, but this node has "
                f"committed all entries up to {self._raft.commit_index}"
            )

    def _follow(self, node_id: NodeId) -> None:
        """Accept the sender as leader: update this node's role, leader and election timer."""
        if self._raft.role == FOLLOWER and self._raft.leader_id == node_id:
            self._raft.postpone_election(self._local.now_ms)
        else:
            self._raft.follow(node_id)
        self._election.note_leader_contact()

    def _skip_held(self, entries: list[WireEntry], previous: int) -> tuple[list[WireEntry], int]:
        """Skip the entries already in the log; return the rest and the index before them."""
        count = 0
        for term, _ in entries:
            if self._log.term_at(previous + count + 1) != term:
                break
            count += 1
        return entries[count:], previous + count

    def _acknowledge(self, node_id: NodeId, message: Append, index: Index) -> None:
        depends = self._log.acknowledgement_depends(index)
        if message.answer and depends > self._log.synced:
            self._local.send(node_id, RoundReply(term=self._raft.term, round=message.round))
        self._reply(
            node_id,
            message.round,
            success=True,
            index=index,
            full=self._local.disk_full,
            depends=depends,
        )

    def _next_hint(self, previous: int, held_term: int | None) -> int:
        """Return the next index for the leader to try, skipping the whole conflicting term."""
        if held_term is None:
            return self._log.last_index + 1
        index = previous
        while index - 1 > self._raft.commit_index and self._log.term_at(index - 1) == held_term:
            index -= 1
        return index

    def _reject(self, node_id: NodeId, round_: int, index: int, *, full: bool = False) -> None:
        self._reply(node_id, round_, success=False, index=Index(index), full=full)

    def _refuse_stale_leader(self, node_id: NodeId) -> None:
        """Reply with the newer term, so that a deposed leader steps down immediately.

        The round is not echoed, because it belongs to an older term. The sender may since have
        restarted its round numbers and become the leader of this reply's term.
        """
        self._reply(node_id, 0, success=False, index=STALE_TERM_INDEX)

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
        reply = AppendReply(self._raft.term, round_, success, index, full, self._local.wall_ms)
        self._local.send(node_id, reply, depends)
