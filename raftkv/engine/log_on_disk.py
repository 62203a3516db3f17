"""Terms and approximate sizes of the log entries that were evicted from memory.

Log matching needs the term at the previous index, and the log kept after a snapshot for lagging
followers is measured in bytes. Terms never decrease along a log, so each term needs only one pair
of numbers. Cumulative sizes are sampled at intervals.

Invariant: the indexes from the base, whose term is also known, to `last_index` are covered without
gaps. Only applied and durable entries are evicted, so they are never truncated.

`storage.wal_recovery` also uses this module, to stay within the memory budget while it reads.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

# Same as `engine.ready.LogEntry`; that module imports this one.
_LogEntry = tuple[bytes, int, int]

# Memory per entry besides its command: the headers of a bytes object, a tuple and two integers, and
# one element in each of two lists (64-bit CPython).
ENTRY_OVERHEAD_BYTES: Final = 192
# Command bytes between two size samples: 64 MiB of log need 64 KiB of memory.
SAMPLE_BYTES: Final = 16 * 1024
# The distance grows by that much with every this many samples, because a witness may have to keep
# many gigabytes of log.
SAMPLES_PER_STEP: Final = 16 * 1024


def memory_bytes(entries: Sequence[_LogEntry]) -> int:
    """Return the estimated memory use of `entries`."""
    return sum(len(entry[0]) for entry in entries) + ENTRY_OVERHEAD_BYTES * len(entries)


def excess(entries: Sequence[_LogEntry], first: int, end: int, *, bytes_excess: int) -> int:
    """Return how many entries to evict, oldest first, to free `bytes_excess`.

    Args:
        entries: Entries by position.
        first: Position of the oldest entry that may be evicted.
        end: Position after the newest entry that may be evicted.
        bytes_excess: Bytes to free, as `memory_bytes` counts them.
    """
    position = first
    while position < end and bytes_excess > 0:
        bytes_excess -= len(entries[position][0]) + ENTRY_OVERHEAD_BYTES
        position += 1
    return position - first


class EvictedEntries:
    """Terms and sizes of the evicted entries after a base index.

    Attributes:
        base_index: Index before the first entry.
        last_index: Index of the last entry, or the base index if there is none.
    """

    __slots__ = (
        "_bytes",
        "_run_firsts",
        "_run_terms",
        "_sample_bytes",
        "_sample_indexes",
        "base_index",
        "last_index",
    )

    def __init__(self, base_index: int, base_term: int) -> None:
        self.base_index = base_index
        self.last_index = base_index
        self._run_firsts = [base_index]
        self._run_terms = [base_term]
        # Cumulative bytes from the original base up to and including each sampled index.
        self._sample_indexes = array("Q", (base_index,))
        self._sample_bytes = array("Q", (0,))
        self._bytes = 0

    @property
    def base_term(self) -> int:
        return self._run_terms[0]

    @property
    def last_term(self) -> int:
        return self._run_terms[-1]

    def add(self, entries: Sequence[_LogEntry]) -> None:
        """Record newly evicted entries, which must directly follow `last_index`."""
        size, sampled = self._bytes, self._sample_bytes[-1]
        terms = self._run_terms
        distance = SAMPLE_BYTES * (1 + len(self._sample_bytes) // SAMPLES_PER_STEP)
        for command, index, term in entries:
            if term != terms[-1]:
                self._run_firsts.append(index)
                terms.append(term)
            size += len(command)
            if size - sampled >= distance:
                self._sample_indexes.append(index)
                self._sample_bytes.append(size)
                sampled = size
        self._bytes = size
        self.last_index += len(entries)

    def term_at(self, index: int) -> int | None:
        """Return the term at `index`, which may be the base index; None if it is out of range."""
        if not self.base_index <= index <= self.last_index:
            return None
        return self._run_terms[bisect_right(self._run_firsts, index) - 1]

    def forget(self, index: int) -> None:
        """Drop the entries up to `index`, which must be in range and becomes the base."""
        run = bisect_right(self._run_firsts, index) - 1
        del self._run_firsts[:run], self._run_terms[:run]
        self._run_firsts[0] = index
        sample = bisect_right(self._sample_indexes, index) - 1
        del self._sample_indexes[:sample], self._sample_bytes[:sample]
        self.base_index = index

    def first_within(self, last: int, bytes_max: int) -> int:
        """Return the first index of the longest range ending at `last` that fits in `bytes_max`.

        The range may be shorter by up to twice the distance between samples, but never longer.
        """
        place = bisect_left(self._sample_indexes, last)
        known = place < len(self._sample_bytes)
        size = self._sample_bytes[place] if known else self._bytes
        place = bisect_left(self._sample_bytes, size - bytes_max)
        known = place < len(self._sample_bytes)
        before = self._sample_indexes[place] if known else last
        return max(self.base_index, min(before, last)) + 1
