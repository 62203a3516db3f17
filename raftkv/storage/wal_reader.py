"""Reads log entries back from the WAL through a sparse index.

The appending thread maintains the index, which maps log indexes to file positions. Reading has two
phases, so that the blocking one shares no state with that thread: `EntryIndex.plan` returns
immutable byte ranges, and `ReadJob.run` reads them on a worker.

Invariant: the live entries from one sample's first index up to the next sample's lie between the
two samples' positions. Any other entry in that range was truncated later.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from raftkv.engine.ready import EntryRecord, LogEntry, SnapshotRecord, TruncateRecord, WalRecord
from raftkv.seams import Cipher, Disk
from raftkv.storage.damage import damaged
from raftkv.storage.wal_format import decode_frame, decode_records, segment_name

# Distance between samples. A read starts at most this far ahead of its first entry, and 32 MiB of
# log need a few hundred samples.
SAMPLE_BYTES: Final = 128 * 1024
# The distance grows by that much with every this many samples, because a witness may have to keep
# many gigabytes of log.
SAMPLES_PER_STEP: Final = 1024


class Extent(NamedTuple):
    """A byte range of one segment that holds the untruncated entries in [first, end)."""

    segment: int
    tag: bytes
    position: int
    position_end: int
    first: int
    end: int


class EntryIndex:
    """Sparse map from log index to the frame that holds the entry.

    Sample n says that the entries at `_positions[n]` of `_segments[n]` start with `_firsts[n]`.
    Objects instead of arrays would each keep an arena of the allocator after a flush.
    """

    def __init__(self) -> None:
        self._firsts, self._segments, self._positions = array("Q"), array("Q"), array("Q")

    def add(self, records: Sequence[WalRecord], segment: int, position: int) -> None:
        """Index a frame that is being written at `position` of `segment`."""
        lowest = 0
        rewinds = False
        for record in records:
            if type(record) is EntryRecord:
                lowest = min(lowest, record.index) if lowest else record.index
            elif type(record) is TruncateRecord:
                lowest = min(lowest, record.first) if lowest else record.first
                rewinds = True
            elif type(record) is SnapshotRecord:
                self._forget(slice(None))
                lowest = record.index + 1
                rewinds = True
        if not lowest:
            return
        if rewinds:
            self._forget(slice(bisect_left(self._firsts, lowest), None))
        elif self._firsts:
            distance = SAMPLE_BYTES * (1 + len(self._firsts) // SAMPLES_PER_STEP)
            if self._segments[-1] == segment and position - self._positions[-1] < distance:
                return
        self._firsts.append(lowest)
        self._segments.append(segment)
        self._positions.append(position)

    def forget_before(self, segment: int) -> None:
        """Drop the samples of all segments before `segment`."""
        self._forget(slice(bisect_left(self._segments, segment)))

    def _forget(self, samples: slice) -> None:
        del self._firsts[samples], self._segments[samples], self._positions[samples]

    def plan(
        self,
        first: int,
        last: int,
        ends: dict[int, int],
        tags: dict[int, bytes],
        bytes_max: int,
    ) -> list[Extent]:
        """Return the byte ranges that hold the entries from `first` to `last`, or a prefix.

        Args:
            first: First index to read; must not have been compacted.
            last: Last index to read.
            ends: Offset after the last frame of each segment.
            tags: Tag of each segment.
            bytes_max: Stop once the ranges after the first exceed this size.
        """
        firsts, segments, positions = self._firsts, self._segments, self._positions
        cursor = max(0, bisect_right(firsts, first) - 1)
        extents: list[Extent] = []
        size = 0
        while cursor < len(firsts) and firsts[cursor] <= last and size <= bytes_max:
            segment, is_last = segments[cursor], cursor + 1 == len(firsts)
            ends_segment = is_last or segments[cursor + 1] != segment
            extents.append(
                Extent(
                    segment=segment,
                    tag=tags[segment],
                    position=positions[cursor],
                    position_end=ends[segment] if ends_segment else positions[cursor + 1],
                    first=max(first, firsts[cursor]),
                    end=last + 1 if is_last else min(last + 1, firsts[cursor + 1]),
                )
            )
            # The first range does not count: it may start long before entry `first`.
            if len(extents) > 1:
                size += extents[-1].position_end - extents[-1].position
            cursor += 1
        return extents


class ReadJob:
    """Reads entries from segment files. Created on the owning thread, run on any thread.

    Attributes:
        missing: Name of a file that had been deleted when the job tried to read it, or empty.
    """

    def __init__(
        self,
        disk: Disk,
        extents: list[Extent],
        bytes_max: int,
        ciphers: Mapping[int, Cipher | None],
    ) -> None:
        self._disk = disk
        self._extents = extents
        self._bytes_max = bytes_max
        self._ciphers = ciphers
        self.missing = ""

    def run(self) -> list[LogEntry]:
        """Read the entries in order.

        Returns:
            Entries with at most `bytes_max` bytes of commands, but at least one. Fewer, or none, if
            compaction removed the files in the meantime.

        Raises:
            DamagedDataError: A durable frame cannot be read.
        """
        entries: list[LogEntry] = []
        size = 0
        for extent in self._extents:
            found = self._read_extent(extent)
            if found is None:
                break
            for entry in found:
                size += len(entry[0])
                if entries and size > self._bytes_max:
                    return entries
                entries.append(entry)
        return entries

    def _read_extent(self, extent: Extent) -> list[LogEntry] | None:
        """Read one range; return None if its file has been deleted."""
        name = segment_name(extent.segment)
        try:
            file = self._disk.open(name)
        except FileNotFoundError:
            self.missing = name
            return None
        try:
            data = file.read(extent.position, extent.position_end - extent.position)
        finally:
            file.close()
        live: dict[int, LogEntry] = {}
        position = 0
        while position < extent.position_end - extent.position:
            frame = decode_frame(data, position, len(data), extent.tag, origin=extent.position)
            try:
                cipher = self._ciphers[extent.segment]
                records = None if frame is None else decode_records(data, frame, cipher)
            except ValueError:
                records = None
            if frame is None or records is None:
                raise damaged(self._disk, name, extent.position + position, "the frame is damaged")
            for record in records:
                # A later record of the same index replaces an earlier one.
                if type(record) is EntryRecord and extent.first <= record.index < extent.end:
                    live[record.index] = (record.command, record.index, record.term)
            position = frame.end
        return [live[index] for index in sorted(live)]
