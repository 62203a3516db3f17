"""A read-only log whose entries stay on disk, possibly in the WALs of several directories.

A witness may hold gigabytes of entries, so only the terms are kept in memory.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from raftkv.backup.offline.new_cluster import NullObserver
from raftkv.engine.ready import LogEntry, RecoveredLog
from raftkv.errors import RaftKvError
from raftkv.replica.recovery import APPLY_BYTES
from raftkv.storage.identity import Identity
from raftkv.storage.read_only import ScratchDisk
from raftkv.storage.wal import SEGMENT_BYTES_MIN, Wal
from raftkv.types import Index


class _Span(NamedTuple):
    """Consecutive entries in one WAL."""

    first: int
    last: int
    wal: Wal
    recovered: RecoveredLog


@dataclass(frozen=True, slots=True)
class StoredLog:
    """The entries after a base.

    Attributes:
        base_index: Index before the first entry.
        base_term: Term at that index.
        commit_index: The entries up to this index are known to be committed.
        spans: Where the entries are, oldest first.
        sequence: The last write sequence number of its WAL.
    """

    base_index: int = 0
    base_term: int = 0
    commit_index: int = 0
    spans: tuple[_Span, ...] = ()
    sequence: int = 0

    @classmethod
    def open(cls, scratch: ScratchDisk, identity: Identity) -> StoredLog:
        """Verify a WAL, and return its log. Blocks, and raises like `Wal.recover`."""
        wal, log = Wal.recover(
            scratch,
            segment_bytes=SEGMENT_BYTES_MIN,
            observer=NullObserver(),
            cluster_id=identity.cluster_id,
            disk_id=identity.wal_disk_id,
            must_exist=identity.wal_created,
            memory_bytes_max=0,
        )
        wal.close()
        base, last = log.base_index, wal.last_index
        spans = (_Span(base + 1, last, wal, log),) if last > base else ()
        return cls(base, log.base_term, min(log.commit_hint, last), spans, log.sequence)

    @property
    def last_index(self) -> int:
        return self.spans[-1].last if self.spans else self.base_index

    @property
    def position(self) -> tuple[int, int]:
        """The last term and index, by which Raft decides which log is more up to date."""
        return self.term_at(self.last_index) or 0, self.last_index

    def term_at(self, index: int) -> int | None:
        """Return the term at `index`, which may be the base index; None outside the log."""
        for span in self.spans:
            if span.first <= index <= span.last:
                return span.recovered.term_at(index)
        return self.base_term if index == self.base_index else None

    def entries(self, after: int, last: int | None = None) -> Iterator[LogEntry]:
        """Yield the entries after an index, up to `last` or the end. Blocks.

        Raises:
            RaftKvError: A file has changed or cannot be read.
        """
        for span in self.spans:
            index = max(after + 1, span.first)
            end = span.last if last is None else min(last, span.last)
            while index <= end:
                read = span.wal.read(Index(index), Index(end), APPLY_BYTES)
                if not read or read[0][1] != index:
                    raise RaftKvError(f"entry {index} is no longer in {span.wal.path}")
                yield from read
                index += len(read)

    def last_common_index(self, other: StoredLog) -> int | None:
        """Return the last index at which both logs have the same term, and so the same history."""
        low, high = max(self.base_index, other.base_index), min(self.last_index, other.last_index)
        if low > high or self.term_at(low) != other.term_at(low):
            return None
        while low < high:
            middle = (low + high + 1) // 2
            if self.term_at(middle) == other.term_at(middle):
                low = middle
            else:
                high = middle - 1
        return low

    def spliced(self, index: int, other: StoredLog) -> StoredLog:
        """Return this log up to an index that both have in common, followed by the other."""
        own = (one._replace(last=min(one.last, index)) for one in self.spans)
        others = (one._replace(first=max(one.first, index + 1)) for one in other.spans)
        spans = tuple(one for one in (*own, *others) if one.first <= one.last)
        commit_index = max(min(self.commit_index, index), other.commit_index)
        return replace(self, commit_index=commit_index, spans=spans, sequence=other.sequence)
