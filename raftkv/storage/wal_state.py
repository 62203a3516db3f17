"""The log state that a sequence of WAL records produces: last index, terms and hard state.

Enforces the rules for every such sequence: indexes have no gaps, terms never decrease, and there is
at most one vote per term. `Wal.append` checks them before writing, and recovery checks them on
reading. Each segment header stores the state, so a segment does not depend on earlier ones.
"""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.engine.ready import (
    EntryRecord,
    HardStateRecord,
    SnapshotRecord,
    TruncateRecord,
    WalRecord,
)
from raftkv.types import HardState, Index, Term


class LogState:
    """The end of the log and the hard state after a sequence of records.

    Attributes:
        last_index: Last index of the log.
        hard_state: Latest term and vote.
        commit_hint: Highest known lower bound of the commit index.
    """

    __slots__ = ("_term_starts", "commit_hint", "hard_state", "last_index")

    def __init__(
        self, *, base_index: int, base_term: int, hard_state: HardState, commit_hint: int
    ) -> None:
        self.last_index = base_index
        self.hard_state = hard_state
        self.commit_hint = commit_hint
        # (first index, term) for each range of entries with the same term. This gives the last term
        # after a truncation without storing one per entry.
        self._term_starts = [(base_index, base_term)]

    @property
    def last_term(self) -> int | None:
        """Term at `last_index`; None if the log was truncated below its initial base index."""
        return self._term_starts[-1][1] if self._term_starts else None

    def apply(self, records: Sequence[WalRecord]) -> None:
        """Advance the state by `records`.

        Raises:
            ValueError: The records do not continue the log. The state is then undefined, and its
                owner must stop.
        """
        for record in records:
            if type(record) is EntryRecord:
                index, term = record.index, record.term
                if index != self.last_index + 1:
                    raise ValueError(f"entry out of sequence: got {index} after {self.last_index}")
                self.last_index = index
                starts = self._term_starts
                if not starts or starts[-1][1] != term:
                    starts.append((index, term))
            elif type(record) is HardStateRecord:
                self._apply_hard_state(record)
            elif type(record) is TruncateRecord:
                self._apply_truncation(record.first)
            elif isinstance(record, SnapshotRecord):
                self.last_index = record.index
                self._term_starts = [(record.index, record.term)]

    def _apply_hard_state(self, record: HardStateRecord) -> None:
        term, vote = self.hard_state
        if record.term < term:
            raise ValueError(f"term must not decrease: got {record.term} after {term}")
        # Raft, figure 2: at most one vote per term. Election safety depends on it.
        if record.term == term and vote is not None and record.vote not in (None, vote):
            raise ValueError(f"the WAL records a second vote in term {term}, for a different node")
        self.hard_state = HardState(Term(record.term), record.vote)

    def _apply_truncation(self, first: int) -> None:
        if not 1 <= first <= self.last_index + 1:
            raise ValueError(
                f"cannot truncate the log at entry {first}: it ends at entry {self.last_index}"
            )
        while self._term_starts and self._term_starts[-1][0] >= first:
            self._term_starts.pop()
        self.last_index = Index(first - 1)
