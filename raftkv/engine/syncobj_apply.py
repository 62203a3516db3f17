"""Handing out committed entries exactly once, and answering every proposal once.

* AP: PySyncObj applies inside its loop; a command that raises wedges every
  node, a callback that raises applies twice, an unknown version repeats the
  entry before it. Here the applied index advances first, the entry is handed
  out as a value, and what the store does with it cannot reach this loop. An
  entry of an unknown kind stops the node.
* G: a proposal's token leaves in exactly one of `CommittedEntry` and `Outcome`.

The waiting table (index -> term and token) is PySyncObj's own.

Tests: tests/unit/engine/test_apply.py.
"""

from __future__ import annotations

from typing import NoReturn

from raftkv.engine.ready import (
    KIND_COMMANDS,
    KINDS,
    CommittedEntry,
    Outcome,
    Proposal,
)
from raftkv.engine.syncobj_conf_change import ChangeMends
from raftkv.engine.syncobj_state import SafetyViolationError
from raftkv.types import Index, Term

# What an entry counts for besides its command: the shortest may remove hundreds of dead
# keys, which is known only behind the first of them.
APPLY_OVERHEAD_BYTES = 16 * 1024
_COMMANDS_PREFIX = bytes((KIND_COMMANDS,))


class ApplyMends(ChangeMends):
    """Proposals on their way in, committed entries on their way out.

    Attributes:
        awaits_fate: Another leader may still commit what this node has proposed.
    """

    awaits_fate = False
    _lost_ms = 0

    def propose(self, proposal: Proposal) -> None:
        """Append one proposal, or refuse it definitely."""
        if not self.is_leader or (
            proposal.behind is not None and proposal.behind != (self.term, self.log.last_index)
        ):
            self.ready.outcomes.append(Outcome(proposal.token, True, "not leader"))
            return
        if not self.quorum_takes_entries():
            self.ready.outcomes.append(Outcome(proposal.token, True, "disk full"))
            return
        index = self.log.last_index + 1
        self.log.add(_COMMANDS_PREFIX + proposal.payload, index, self.term)
        self._SyncObj__commandsWaitingCommit[index].append((self.term, proposal.token))

    def index_of(self, token: object) -> Index | None:
        """Return the index of a proposal that waits to be committed."""
        for index, waiting in self._SyncObj__commandsWaitingCommit.items():
            if any(proposed is token for _, proposed in waiting):
                return Index(index)
        return None

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """Hand out what is committed, one entry and as many more as one step may apply."""
        size = 0
        size_max = 0 if self.applies_slowly else self.settings.apply_bytes_max
        waiting = self._SyncObj__commandsWaitingCommit
        while self.applied_index < self.commit_index:
            index = Index(self.applied_index + 1)
            entry = self.log.entry_at(index)
            if entry is None:
                raise SafetyViolationError(f"committed entry {index} is not in the log")
            command, _, term = entry
            if command[0] not in KINDS:
                raise SafetyViolationError(f"entry {index} is of unknown kind {command[0]}")
            size += len(command) + APPLY_OVERHEAD_BYTES
            if size > size_max and self.ready.committed:
                break
            self._SyncObj__raftLastApplied = index
            token = None
            for proposed_term, proposed in waiting.pop(index, ()):
                if proposed_term == term:
                    token = proposed
                else:
                    self.ready.outcomes.append(Outcome(proposed, True, "entry discarded"))
            self.ready.committed.append(
                CommittedEntry(index, Term(term), command[0], memoryview(command)[1:], token)
            )
        self.apply_backlog = self.applied_index < self.commit_index
        return False

    def lose_office(self) -> None:
        """Begin to look for what becomes of proposals that another leader may still commit."""
        self._lost_ms = self.now_ms
        self.answer_lost_proposals()

    def answer_lost_proposals(self) -> None:
        """Answer proposals of earlier terms as soon as the log says what became of them.

        Terms never fall along a log: behind a committed entry of a later term, nothing of an
        earlier one can be committed any more. Without a leader nobody would say so for long,
        so that they are given up after an election timeout.
        """
        waiting = self._SyncObj__commandsWaitingCommit
        committed_term = self.log.term_at(self.commit_index) or 0
        patience_ms = self.settings.election_timeout_max_ms
        is_late = self.leader_id is None and self.now_ms - self._lost_ms > patience_ms
        self.awaits_fate = False
        for index in sorted(waiting):
            is_committed = index <= self.commit_index
            # No term where a snapshot covers the index: it may hold the proposal.
            held = self.log.term_at(index) if is_committed else None
            kept = []
            for term, token in waiting[index]:
                if held == term or (self.is_leader and term == self.term):
                    kept.append((term, token))
                elif held is not None or (not is_committed and committed_term > term):
                    self.ready.outcomes.append(Outcome(token, True, "entry discarded"))
                elif is_committed or is_late:
                    self.ready.outcomes.append(Outcome(token, False, "leadership lost"))
                else:
                    kept.append((term, token))
                    self.awaits_fate = True
            if kept:
                waiting[index] = kept
            else:
                del waiting[index]

    def answer_covered_proposals(self, index: Index) -> None:
        """After a snapshot was adopted: what it covers is not handed out any more."""
        waiting = self._SyncObj__commandsWaitingCommit
        for covered in sorted(waiting):
            if covered <= index:
                for _, token in waiting.pop(covered):
                    self.ready.outcomes.append(Outcome(token, False, "leadership lost"))

    def _SyncObj__doApplyCommand(self, command: bytes) -> NoReturn:  # noqa: N802
        """Unreachable: the library would unpickle here."""
        raise SafetyViolationError("the library tried to apply a command itself")
