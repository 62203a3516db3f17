"""Returns each committed entry exactly once, and reports one outcome for every proposal.

PySyncObj appends the proposals, runs the apply loop and calls the callbacks.

* In that loop, a command that raises blocks every node, a callback that raises applies the
  entry twice, and an unknown version repeats the previous entry. Here both only add values to
  `Ready`, so the store cannot affect the loop. An entry of an unknown kind stops the node.
* The library never calls back for an index that it does not apply. Here a proposal's token is
  returned in exactly one `CommittedEntry` or `ProposalOutcome`.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine.failure_detector import FailureDetector
from raftkv.engine.library import Raft, Waiter
from raftkv.engine.local_node import LocalNode, SafetyViolationError
from raftkv.engine.ready import KIND_COMMANDS, KINDS, Proposal, ProposalOutcome
from raftkv.types import Index

# Added to each entry's size when a step's work is limited. Even a tiny entry may remove hundreds of
# expired keys, and that is known only after the first such entry is applied.
APPLY_OVERHEAD_BYTES: Final = 16 * 1024
_COMMANDS_PREFIX: Final = bytes((KIND_COMMANDS,))


class Proposals:
    """Admits proposals to the log, and passes committed entries to the replica to apply.

    Attributes:
        apply_backlog: Committed entries are left for the next step.
        applies_slowly: A step hands out only one entry.
        has_undecided: Another leader may still commit entries that this node proposed.
    """

    def __init__(self, local: LocalNode, raft: Raft, detector: FailureDetector) -> None:
        self._local = local
        self._raft = raft
        self._detector = detector
        self._log = local.log
        self._settings = local.settings
        self.apply_backlog = self.applies_slowly = self.has_undecided = False
        self._lost_ms = 0

    def propose(self, proposal: Proposal) -> None:
        """Append one proposal to the log, or report that it was definitely not executed."""
        if (
            not self._raft.is_leader
            or self._local.is_witness
            or (
                proposal.behind is not None
                and proposal.behind != (self._raft.term, self._log.last_index)
            )
        ):
            self._local.ready.outcomes.append(ProposalOutcome(proposal.token, True, "not leader"))
            return
        if not self._detector.quorum_takes_entries():
            self._local.ready.outcomes.append(ProposalOutcome(proposal.token, True, "disk full"))
            return
        self._raft.propose(_COMMANDS_PREFIX + proposal.payload, Waiter(self._local, proposal.token))

    def index_of(self, token: object) -> Index | None:
        """Return the index of an uncommitted proposal, or None."""
        for index, waiting in self._raft.waiting.items():
            if any(waiter.token is token for _, waiter in waiting):
                return Index(index)
        return None

    def apply_committed(self) -> None:
        """Add committed entries to `Ready`: at least one, and more up to the per-step limit."""
        applied, commit = self._raft.applied_index, self._raft.commit_index
        if applied >= commit:
            self.apply_backlog = False
            return
        size_max = 0 if self.applies_slowly else self._settings.apply_bytes_max
        size = 0
        last: int = applied
        while last < commit:
            entry = self._log.entry_at(last + 1)
            if entry is None:
                raise SafetyViolationError(f"committed entry {last + 1} is not in the log")
            command = entry[0]
            if command[0] not in KINDS:
                raise SafetyViolationError(f"entry {last + 1} is of unknown kind {command[0]}")
            size += len(command) + APPLY_OVERHEAD_BYTES
            if size > size_max and last > applied:
                break
            last += 1
        self._raft.apply(Index(last))
        self.apply_backlog = last < commit

    def on_leadership_lost(self) -> None:
        """Start tracking the proposals that another leader may still commit."""
        self._lost_ms = self._local.now_ms
        self.answer_lost()

    def answer_lost(self) -> None:
        """Report the outcome of proposals from earlier terms as soon as the log determines it.

        Terms never decrease along a log, so once an entry of a later term is committed, no
        uncommitted entry of an earlier term can be. Without a leader that could take a long time,
        so after an election timeout the outcome is reported as unknown.
        """
        waiting = self._raft.waiting
        committed_term = self._log.term_at(self._raft.commit_index) or 0
        patience_ms = self._settings.election_timeout_max_ms
        is_late = self._raft.leader_id is None and self._local.now_ms - self._lost_ms > patience_ms
        self.has_undecided = False
        for index in sorted(waiting):
            is_committed = index <= self._raft.commit_index
            # There is no term if a snapshot covers the index; it may contain the proposal.
            held = self._log.term_at(index) if is_committed else None
            kept = []
            for term, waiter in waiting[index]:
                if held == term or (self._raft.is_leader and term == self._raft.term):
                    kept.append((term, waiter))
                elif held is not None or (not is_committed and committed_term > term):
                    waiter.discard()
                elif is_committed or is_late:
                    waiter.abandon(None if is_committed else (index, term))
                else:
                    kept.append((term, waiter))
                    self.has_undecided = True
            if kept:
                waiting[index] = kept
            else:
                del waiting[index]

    def answer_covered(self, index: Index) -> None:
        """Report an unknown outcome for pending proposals whose entries a snapshot replaced."""
        waiting = self._raft.waiting
        for covered in sorted(waiting):
            if covered <= index:
                for _, waiter in waiting.pop(covered):
                    waiter.abandon()
