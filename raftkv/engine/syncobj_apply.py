"""Returns each committed entry exactly once, and reports one outcome for every proposal.

The letters are the findings in docs/internals/engine.md.

* AP: PySyncObj applies entries inside its own loop. A command that raises blocks every node, a
  callback that raises applies the entry twice, and an unknown version repeats the previous entry.
  Here the applied index advances first and the entry is returned as a value, so the store cannot
  affect this loop. An entry of an unknown kind stops the node.
* G: A proposal's token is returned in exactly one `CommittedEntry` or `ProposalOutcome`.

The table of waiting proposals (index -> term and token) is PySyncObj's own.
"""

from __future__ import annotations

from typing import NoReturn

from raftkv.engine.ready import (
    KIND_COMMANDS,
    KINDS,
    CommittedEntry,
    Proposal,
    ProposalOutcome,
)
from raftkv.engine.syncobj_conf_change import ConfChangeOverrides
from raftkv.engine.syncobj_state import SafetyViolationError
from raftkv.types import Index, Term

# Added to each entry's size when a step's work is limited. Even a tiny entry may remove hundreds of
# expired keys, and that is known only after the first such entry is applied.
APPLY_OVERHEAD_BYTES = 16 * 1024
_COMMANDS_PREFIX = bytes((KIND_COMMANDS,))


class ApplyOverrides(ConfChangeOverrides):
    """Appends proposals to the log, and passes committed entries to the replica to apply.

    Attributes:
        has_undecided_proposals: Another leader may still commit entries that this node proposed.
    """

    has_undecided_proposals = False
    _lost_ms = 0

    def propose(self, proposal: Proposal) -> None:
        """Append one proposal to the log, or report that it was definitely not executed."""
        if (
            not self.is_leader
            or self.is_witness
            or (proposal.behind is not None and proposal.behind != (self.term, self.log.last_index))
        ):
            self.ready.outcomes.append(ProposalOutcome(proposal.token, True, "not leader"))
            return
        if not self.quorum_takes_entries():
            self.ready.outcomes.append(ProposalOutcome(proposal.token, True, "disk full"))
            return
        index = self.log.last_index + 1
        self.log.add(_COMMANDS_PREFIX + proposal.payload, index, self.term)
        self._SyncObj__commandsWaitingCommit[index].append((self.term, proposal.token))

    def index_of(self, token: object) -> Index | None:
        """Return the index of an uncommitted proposal, or None."""
        for index, waiting in self._SyncObj__commandsWaitingCommit.items():
            if any(proposed is token for _, proposed in waiting):
                return Index(index)
        return None

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """Add committed entries to `Ready`: at least one, and more up to the per-step limit."""
        if self.applied_index >= self.commit_index:
            self.apply_backlog = False
            return False
        size, committed = 0, self.ready.committed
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
            if size > size_max and committed:
                break
            self._SyncObj__raftLastApplied = index
            token = None
            for proposed_term, proposed in waiting.pop(index, ()):
                if proposed_term == term:
                    token = proposed
                else:
                    self.ready.outcomes.append(ProposalOutcome(proposed, True, "entry discarded"))
            committed.append(
                CommittedEntry(index, Term(term), command[0], memoryview(command)[1:], token)
            )
        self.apply_backlog = self.applied_index < self.commit_index
        return False

    def on_leadership_lost(self) -> None:
        """Start tracking the proposals that another leader may still commit."""
        self._lost_ms = self.now_ms
        self.answer_lost_proposals()

    def answer_lost_proposals(self) -> None:
        """Report the outcome of proposals from earlier terms as soon as the log determines it.

        Terms never decrease along a log, so once an entry of a later term is committed, no
        uncommitted entry of an earlier term can be. Without a leader that could take a long time,
        so after an election timeout the outcome is reported as unknown.
        """
        waiting = self._SyncObj__commandsWaitingCommit
        committed_term = self.log.term_at(self.commit_index) or 0
        patience_ms = self.settings.election_timeout_max_ms
        is_late = self.leader_id is None and self.now_ms - self._lost_ms > patience_ms
        self.has_undecided_proposals = False
        for index in sorted(waiting):
            is_committed = index <= self.commit_index
            # There is no term if a snapshot covers the index; it may contain the proposal.
            held = self.log.term_at(index) if is_committed else None
            kept = []
            for term, token in waiting[index]:
                if held == term or (self.is_leader and term == self.term):
                    kept.append((term, token))
                elif held is not None or (not is_committed and committed_term > term):
                    self.ready.outcomes.append(ProposalOutcome(token, True, "entry discarded"))
                elif is_committed or is_late:
                    self.ready.outcomes.append(ProposalOutcome(token, False, "leadership lost"))
                else:
                    kept.append((term, token))
                    self.has_undecided_proposals = True
            if kept:
                waiting[index] = kept
            else:
                del waiting[index]

    def answer_covered_proposals(self, index: Index) -> None:
        """Report an unknown outcome for pending proposals whose entries a snapshot replaced."""
        waiting = self._SyncObj__commandsWaitingCommit
        for covered in sorted(waiting):
            if covered <= index:
                for _, token in waiting.pop(covered):
                    self.ready.outcomes.append(ProposalOutcome(token, False, "leadership lost"))

    def _SyncObj__doApplyCommand(self, command: bytes) -> NoReturn:  # noqa: N802
        """Never called; overridden because PySyncObj's version would unpickle the command."""
        raise SafetyViolationError("PySyncObj tried to apply a command, which only raftkv may do")
