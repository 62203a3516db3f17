"""The Raft log: its newest entries in memory, and the WAL records that make it durable.

`RaftLog` replaces PySyncObj's journal, and the library calls its camelCase methods. Each change
becomes a WAL record of the current step, and each entry remembers the sequence number of its write.
Durability is tracked by that number, never by index, because a truncation reuses indexes while an
older fsync may still be in flight.

When the log exceeds its memory budget, the oldest entries that are applied and durable are evicted.
Their terms stay known (`engine.log_on_disk`), and they are read back from the WAL on demand
(`Ready.wanted`).

Invariants: position 0 represents the entry before the first one in memory, which may be the base
(the index and term before the log's first entry). Indexes are consecutive. `_sequences` never
decreases from one entry to the next.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final, overload

from raftkv.engine.log_on_disk import ENTRY_OVERHEAD_BYTES, EvictedEntries, excess, memory_bytes
from raftkv.engine.messages import APPEND_ENTRIES_MAX
from raftkv.engine.ready import (
    KIND_NOOP,
    EntryRecord,
    HardStateRecord,
    LogEntry,
    SnapshotRecord,
    TruncateRecord,
    WalRecord,
)
from raftkv.types import HardState, Index, NodeId, Term, WriteSequence

_BASE_COMMAND: Final = bytes((KIND_NOOP,))


class RaftLog:
    """The Raft log after a base index, plus the WAL records that the current step produced.

    Attributes:
        base_index: Index before the first entry.
        evicted_index: Index before the first entry in memory: the base, or the last evicted entry.
        last_index: Index of the last entry, or the base index if the log is empty.
        memory_bytes: Estimated memory use of the entries in memory.
        records: The WAL records of the current step.
        last_sequence: Sequence number of the latest WAL write that the engine has requested.
        hard_state_sequence: That of the write that contains the latest term and vote.
        synced: That up to which all writes are durable.
        is_pinned: The WAL is damaged, so no entry may be evicted.
    """

    def __init__(
        self,
        *,
        base_index: Index,
        base_term: Term,
        entries: list[LogEntry],
        hard_state: HardState,
        sequence: WriteSequence,
        evicted: EvictedEntries | None = None,
    ) -> None:
        """Start from a recovered log, all of which is durable.

        Args:
            base_index: Index before the first entry.
            base_term: Term at `base_index`.
            entries: The consecutive entries in memory, up to the last one.
            hard_state: Latest term and vote.
            sequence: Highest write sequence used.
            evicted: The entries between the base and `entries`, already applied.
        """
        self._evicted = evicted or EvictedEntries(base_index, base_term)
        self.base_index = base_index
        self.evicted_index = Index(self._evicted.last_index)
        before = (_BASE_COMMAND, self._evicted.last_index, self._evicted.last_term)
        self._entries: list[LogEntry] = [before, *entries]
        self.last_index = Index(self._entries[-1][1])
        self._sequences: list[WriteSequence] = [sequence] * len(self._entries)
        self._hard_state = hard_state
        self.hard_state_sequence = sequence
        self._truncate_sequence = sequence
        self.last_sequence = sequence
        self._next_sequence = WriteSequence(sequence + 1)
        self.synced = sequence
        self.is_pinned = False
        self.records: list[WalRecord] = []
        self.memory_bytes = memory_bytes(entries)

    # -------------------------------------------------- used by the engine

    @property
    def base_term(self) -> Term:
        return Term(self._evicted.base_term)

    @property
    def memory_count(self) -> int:
        """Number of entries in memory."""
        return len(self._entries) - 1

    @property
    def last_term(self) -> Term:
        """Term of the last entry, or the base term if the log is empty."""
        return Term(self._entries[-1][2])

    @property
    def hard_state(self) -> HardState:
        """Latest term and vote."""
        return self._hard_state

    def term_at(self, index: int) -> int | None:
        """Return the term at `index`, which may be the base index; None outside the log."""
        if index > self.last_index:
            return None
        position = index - self.evicted_index
        return self._entries[position][2] if position >= 0 else self._evicted.term_at(index)

    def entry_at(self, index: int) -> LogEntry | None:
        """Return the entry at `index`, or None if it is not in memory."""
        if self.evicted_index < index <= self.last_index:
            return self._entries[index - self.evicted_index]
        return None

    def entries_from(self, first: int, bytes_max: int) -> list[LogEntry]:
        """Return the entries from `first` on that fit into one message.

        Args:
            first: An index above `evicted_index`.
            bytes_max: Limit on the total size; the first entry is returned regardless.
        """
        entries = self._entries
        position = first - self.evicted_index
        if first == self.last_index:
            return entries[position:]
        end = position
        end_max = min(len(entries), position + APPEND_ENTRIES_MAX)
        size = 0
        while end < end_max:
            size += len(entries[end][0])
            if size > bytes_max and end > position:
                break
            end += 1
        return entries[position:end]

    def durable_index(self) -> Index:
        """Return the highest index whose entry, and all before it, are durable."""
        if self._sequences[-1] <= self.synced:
            return self.last_index
        position = bisect_right(self._sequences, self.synced) - 1
        return Index(self._entries[position][1]) if position >= 0 else self.base_index

    def acknowledgement_depends(self, index: int) -> WriteSequence:
        """Return the WAL write that must be synced before `index` may be acknowledged."""
        # Evicted entries are durable, so the write of the last one covers them all.
        position = index - self.evicted_index if index > self.evicted_index else 0
        return max(self._sequences[position], self.hard_state_sequence, self._truncate_sequence)

    def note_synced(self, sequence: WriteSequence) -> None:
        """Record that every write up to `sequence` is durable."""
        if sequence > self.synced:
            self.synced = sequence

    def take_records(self) -> list[WalRecord]:
        """Return and clear the pending WAL records. Later changes go into the next write."""
        records = self.records
        if records:
            self.records = []
            self.allocate_sequence()
        return records

    def as_records(self) -> list[WalRecord]:
        """Return the WAL records that restore the whole log, which must be in memory."""
        if self.evicted_index != self.base_index:
            raise AssertionError(f"the entries up to {self.evicted_index} are not in memory")
        records: list[WalRecord] = [SnapshotRecord(self.base_index, self.base_term)]
        for command, index, term in self._entries[1:]:
            records.append(EntryRecord(Index(index), Term(term), command))
        return records

    def allocate_sequence(self) -> WriteSequence:
        """Return the sequence number for a WAL write. A sync mark needs one without records."""
        sequence = self.last_sequence = self._next_sequence
        self._next_sequence = WriteSequence(sequence + 1)
        return sequence

    def evict(self, index: int, bytes_max: int) -> None:
        """Drop the oldest entries from memory until `memory_bytes` is at most `bytes_max`.

        Entries above `index`, and entries that are not durable, are always kept.
        """
        if self.is_pinned:
            return
        entries = self._entries
        end = min(index, self.durable_index()) - entries[0][1] + 1
        count = excess(entries, 1, end, bytes_excess=self.memory_bytes - bytes_max)
        if count:
            dropped = entries[1 : count + 1]
            self._evicted.add(dropped)
            self._drop_first(count)
            self.memory_bytes -= memory_bytes(dropped)

    def _drop_first(self, count: int) -> None:
        """Drop the first `count` entries from memory, keeping the last one's index and term."""
        _, index, term = self._entries[count]
        self.evicted_index = Index(index)
        self._entries[: count + 1] = [(_BASE_COMMAND, index, term)]
        self._sequences[: count + 1] = [self._sequences[count]]

    def compact(self, index: Index) -> None:
        """Drop entries at and below `index`, which becomes the base."""
        if index <= self.base_index:
            return
        self.base_index = index
        position = index - self._entries[0][1]
        if position <= 0:
            self._evicted.forget(index)
            return
        self.memory_bytes -= memory_bytes(self._entries[1 : position + 1])
        self._drop_first(position)
        self._evicted = EvictedEntries(index, self._entries[0][2])

    def first_within(self, last: Index, bytes_max: int) -> Index:
        """Return the first index of the longest range ending at `last` that fits in `bytes_max`.

        For evicted entries the range may be slightly shorter, but never longer.
        """
        entries = self._entries
        position = last - entries[0][1]
        size = 0
        while position > 0:
            size += len(entries[position][0])
            if size > bytes_max:
                return Index(entries[position][1] + 1)
            position -= 1
        return Index(self._evicted.first_within(min(last, entries[0][1]), bytes_max - size))

    def restart(self, index: Index, term: Term) -> None:
        """Drop all entries and continue after an installed snapshot."""
        self.records.append(SnapshotRecord(index, term))
        self.base_index = self.evicted_index = self.last_index = index
        self._evicted = EvictedEntries(index, term)
        self._entries = [(_BASE_COMMAND, index, term)]
        self._sequences = [self._next_sequence]
        self.memory_bytes = 0

    # -------------------------------------------------- called by PySyncObj

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append one entry. PySyncObj dictates the name and the argument order."""
        if idx != self.last_index + 1:
            raise AssertionError(
                f"cannot append entry {idx}: the log ends at entry {self.last_index}"
            )
        self.last_index = index = Index(idx)
        self._entries.append((command, idx, term))
        self._sequences.append(self._next_sequence)
        self.records.append(EntryRecord(index, Term(term), command))
        self.memory_bytes += len(command) + ENTRY_OVERHEAD_BYTES

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803 - library's name
        """Truncate the log from the given list position on. Called by PySyncObj."""
        if entryFrom <= 0:
            raise AssertionError("cannot truncate the log at or before its last compacted entry")
        if entryFrom >= len(self._entries):
            return
        self.records.append(TruncateRecord(Index(self._entries[entryFrom][1])))
        self.memory_bytes -= memory_bytes(self._entries[entryFrom:])
        del self._entries[entryFrom:]
        del self._sequences[entryFrom:]
        self.last_index = Index(self._entries[-1][1])
        self._truncate_sequence = self._next_sequence

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803
        """Record the term and vote. Called by PySyncObj."""
        hard_state = HardState(
            Term(term), None if votedForNodeId is None else NodeId(votedForNodeId)
        )
        if hard_state == self._hard_state:
            return
        if hard_state.term < self._hard_state.term:
            raise AssertionError(
                f"cannot lower the current term from {self._hard_state.term} to {term}"
            )
        self._hard_state = hard_state
        self.hard_state_sequence = self._next_sequence
        self.records.append(HardStateRecord(*hard_state))

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803
        """Do nothing: `Ready.commit_hint` carries the commit index. Called by PySyncObj."""

    def __len__(self) -> int:
        return len(self._entries)

    @overload
    def __getitem__(self, position: int) -> LogEntry: ...

    @overload
    def __getitem__(self, position: slice) -> list[LogEntry]: ...

    def __getitem__(self, position: int | slice) -> LogEntry | list[LogEntry]:
        return self._entries[position]
