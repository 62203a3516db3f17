"""WAL recovery: reads the log at startup and distinguishes a torn tail from damage.

Unreadable bytes that no sync had covered are a torn tail, and are dropped. If a sync had covered
them, they are damaged and the node must not run, because it may have voted or acknowledged entries
on their basis.

The frames provide the proof: each records the end of the last sync that had completed when it was
written. Recovery searches everything after the first untrusted byte for frames, and the highest
synced end found anywhere decides (ADR 0011).

Invariants: no segment is modified unless the unreadable part is proven to be a torn tail; on
return, everything recovered is durable and followed by zeros.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from raftkv.encoding.deflate import crc32
from raftkv.encoding.framing import HEADER_SIZE, MAGIC
from raftkv.engine.log_on_disk import (
    ENTRY_OVERHEAD_BYTES,
    EvictedEntries,
    excess,
    memory_bytes,
)
from raftkv.engine.ready import EntryRecord, LogEntry, SnapshotRecord, TruncateRecord, WalRecord
from raftkv.errors import DamagedDataError
from raftkv.seams import Cipher, Disk, DiskFile, Observer
from raftkv.storage.damage import UnknownVersionError, damaged, too_new
from raftkv.storage.wal_format import (
    DIGEST_SIZE,
    DIRECTORY,
    KIND_MARK,
    MARK_SIZE,
    NEXT_NAME,
    SEGMENT_HEADER_SIZE_MAX,
    URGENT_NAME,
    VERSION,
    SegmentHeader,
    SyncedEnd,
    WalFrame,
    decode_frame,
    decode_records,
    decode_segment_header,
    encode_mark,
    is_zero,
    parse_segment_name,
    segment_name,
    segment_tag,
)
from raftkv.storage.wal_reader import EntryIndex
from raftkv.storage.wal_segments import RecoveredWal, Segment, write_preallocated
from raftkv.storage.wal_state import LogState

_ZEROS = bytes(256 * 1024)


class _Header(NamedTuple):
    """A segment's first frame, verified."""

    header: SegmentHeader
    first: int
    tag: bytes
    cipher: Cipher | None


class _Point(NamedTuple):
    """The position of the first WAL byte that cannot be trusted."""

    segment: int
    position: int
    detail: str


@dataclass(slots=True)
class _Replay:
    """The state built from the frames replayed so far."""

    state: LogState
    evicted: EvictedEntries
    sequence: int
    memory_bytes_max: int
    # Set if a truncation went below the base, so that no file has the term at that index. This
    # happens only below a snapshot; otherwise the older segment would still exist. The next entry
    # becomes the base. If there is none, the log ends before the snapshot, and the caller restarts
    # it at the snapshot.
    baseless: bool = False
    restart: tuple[int, int] | None = None
    entries: list[LogEntry] = field(default_factory=list)
    memory_bytes: int = 0
    index: EntryIndex = field(default_factory=EntryIndex)

    def add(self, records: list[WalRecord], segment: int, position: int) -> None:
        """Replay one batch; raise `ValueError` if it does not continue the log."""
        self.state.apply(records)
        self.index.add(records, segment, position)
        entries = self.entries
        for record in records:
            if type(record) is EntryRecord:
                if self.baseless:
                    self._restart_at(record.index, record.term)
                else:
                    entries.append((record.command, record.index, record.term))
                    self.memory_bytes += len(record.command) + ENTRY_OVERHEAD_BYTES
            elif type(record) is TruncateRecord:
                self._truncate(record.first)
            elif type(record) is SnapshotRecord:
                self._restart_at(record.index, record.term)
                self.restart = (segment, record.index)

    def _restart_at(self, index: int, term: int) -> None:
        self.baseless = False
        self.evicted = EvictedEntries(index, term)
        self.entries.clear()
        self.memory_bytes = 0

    def _truncate(self, first: int) -> None:
        evicted = self.evicted
        if first > evicted.last_index:
            position = first - evicted.last_index - 1
            self.memory_bytes -= memory_bytes(self.entries[position:])
            del self.entries[position:]
        elif evicted.last_index > evicted.base_index:
            raise ValueError(
                f"cannot truncate the log at entry {first}: entry {evicted.last_index} is committed"
            )
        else:
            self._restart_at(first - 1, 0)
            self.baseless = True

    def evict(self) -> None:
        """Evict the oldest committed entries from memory if the limit is exceeded."""
        surplus = self.memory_bytes - self.memory_bytes_max
        if surplus <= 0:
            return
        committed = min(self.state.commit_hint, self.state.last_index)
        count = excess(
            self.entries,
            0,
            committed - self.evicted.last_index,
            # Evict a little extra, so that this does not run for every frame.
            bytes_excess=surplus + self.memory_bytes_max // 8,
        )
        dropped = self.entries[:count]
        self.evicted.add(dropped)
        del self.entries[:count]
        self.memory_bytes -= memory_bytes(dropped)


class Recovery:
    """A single recovery pass over all segments."""

    def __init__(
        self,
        disk: Disk,
        *,
        cluster_id: str,
        disk_id: str,
        observer: Observer,
        memory_bytes_max: int,
    ) -> None:
        self._disk = disk
        self._memory_bytes_max = memory_bytes_max
        self._cluster_id = cluster_id
        self._disk_id = disk_id
        self._observer = observer
        self._headers: dict[int, _Header | None] = {}
        self._files: dict[int, DiskFile] = {}
        self._segments: list[Segment] = []
        self._digest = hashlib.blake2b(digest_size=DIGEST_SIZE)
        self._claimed = SyncedEnd(0, 0)
        self._proof = SyncedEnd(0, 0)
        self._last_mark = -1

    def run(self) -> RecoveredWal | None:
        """Read all segments, drop a torn tail, and make the rest durable.

        Returns:
            None if there are no segments.

        Raises:
            DamagedDataError: Durable data is damaged, missing, or from another cluster or
                directory.
            ConfigError: A segment's encryption key is missing.
        """
        try:
            return self._run()
        finally:
            for file in self._files.values():
                file.close()

    def _run(self) -> RecoveredWal | None:
        self._disk.make_directory(DIRECTORY)
        for leftover in (NEXT_NAME, URGENT_NAME):
            if self._disk.exists(leftover):
                self._disk.remove(leftover)
        numbers = [parse_segment_name(name) for name in self._disk.names(DIRECTORY)]
        for number in sorted(number for number in numbers if number is not None):
            self._headers[number] = self._read_header(number)
        if not self._headers:
            return None
        oldest = min(self._headers)
        first = self._headers[oldest]
        if first is None:
            # This cannot be a torn write: older segments are removed only once this is durable.
            raise self._damaged(_Point(oldest, 0, "the segment header is damaged"))
        replay = self._start_replay(first.header)
        point = self._read_segments(replay)
        self._decide(point, replay)
        self._settle(replay)
        # A truncation in the oldest segment may have gone below its base index.
        lowest = self._segments[0]
        lowest.base_index = min(lowest.base_index, replay.evicted.base_index)
        return RecoveredWal(
            segments=self._segments,
            digest=self._digest,
            state=replay.state,
            index=replay.index,
            evicted=replay.evicted,
            entries=replay.entries,
            sequence=replay.sequence,
            synced=SyncedEnd(self._segments[-1].number, self._segments[-1].end),
            restart=replay.restart,
        )

    # ------------------------------------------------------------- reading

    def _read_start(self, number: int, count: int | None) -> tuple[bytes, int]:
        """Return the first `count` bytes of a segment, or all, and the size of its file.

        The file is closed again: a witness may have more segments than a process may open.
        """
        file = self._disk.open(segment_name(number))
        try:
            size = file.size()
            return file.read(0, size if count is None else count), size
        finally:
            file.close()

    def _file(self, number: int) -> DiskFile:
        """Return a segment's file for writing; it stays open until recovery ends."""
        if number not in self._files:
            self._files[number] = self._disk.open(segment_name(number))
        return self._files[number]

    def _read_header(self, number: int) -> _Header | None:
        name = segment_name(number)
        data, size = self._read_start(number, SEGMENT_HEADER_SIZE_MAX)
        try:
            decoded = decode_segment_header(data)
        except UnknownVersionError as error:
            raise too_new(self._disk, name, version=error.version, supported=VERSION) from error
        # A file is renamed to a segment only once its full length is durable.
        if size < (decoded[0].size if decoded else SEGMENT_HEADER_SIZE_MAX):
            raise self._damaged(_Point(number, size, "the file is truncated"))
        if decoded is None:
            return None
        header, first = decoded
        if header.number != number:
            # Of two unsynced renames, only the later one reached the disk. The synced ends in the
            # frames decide whether this segment had been durable.
            return None
        for what, found, expected in (
            ("cluster", header.cluster_id, self._cluster_id),
            ("data directory", header.disk_id, self._disk_id),
        ):
            if found and expected and found != expected:
                detail = f"the segment belongs to {what} {found}, not to {expected}"
                raise self._damaged(_Point(number, 0, detail))
        # A missing key must be reported before anything can be classified as torn and dropped.
        cipher = self._disk.keys.cipher_of(header.label, self._disk.path(name))
        return _Header(header, first, segment_tag(data[:first]), cipher)

    def _start_replay(self, header: SegmentHeader) -> _Replay:
        state = LogState(
            base_index=header.base_index,
            base_term=header.base_term,
            hard_state=header.hard_state,
            commit_hint=header.commit_hint,
        )
        return _Replay(
            state,
            EvictedEntries(header.base_index, header.base_term),
            header.sequence,
            self._memory_bytes_max,
        )

    def _read_segments(self, replay: _Replay) -> _Point | None:
        """Read the segments in order; return the first untrusted position, if any."""
        newest = max(self._headers)
        for number in range(min(self._headers), newest + 1):
            if number not in self._headers:
                return _Point(number, 0, "the segment is missing")
            found = self._headers[number]
            if found is None:
                return _Point(number, 0, "the segment header is damaged")
            if self._segments:
                self._check_chain(found.header, replay)
            following = self._headers.get(number + 1)
            point = self._read_segment(found, following.header if following else None, replay)
            if point is not None:
                return point
        return None

    def _check_chain(self, header: SegmentHeader, replay: _Replay) -> None:
        """Check a header against the state replayed from all older segments."""
        state = replay.state
        found = (header.base_index, header.hard_state)
        expected = (state.last_index, state.hard_state)
        same_term = state.last_term is None or header.base_term == state.last_term
        if header.previous_digest != self._digest.digest():
            detail = "the digest of the previous segment does not match"
        elif found != expected or not same_term or header.sequence < replay.sequence:
            detail = "the segment does not continue the previous one"
        else:
            replay.sequence = header.sequence
            state.commit_hint = max(state.commit_hint, header.commit_hint)
            return
        raise self._damaged(_Point(header.number, 0, detail))

    def _read_segment(
        self, found: _Header, following: SegmentHeader | None, replay: _Replay
    ) -> _Point | None:
        """Read one segment; `following` is the header of the next, if that is readable."""
        header, position, tag, cipher = found
        number = header.number
        self._note(header.synced)
        data, _ = self._read_start(number, header.size)
        limit = len(data) if following is None else following.previous_end
        segment = Segment(number, header.size, tag, header.base_index, position, cipher=cipher)
        self._segments.append(segment)
        self._digest = hashlib.blake2b(data[:HEADER_SIZE], digest_size=DIGEST_SIZE)
        self._last_mark = -1
        while position < limit:
            frame = decode_frame(data, position, limit, tag)
            if frame is None:
                break
            self._replay_frame(data, frame, number, replay)
            self._digest.update(data[position : position + HEADER_SIZE])
            position = segment.end = frame.end
        segment.checksum = crc32(memoryview(data)[:position])
        if following is not None:
            if position > limit:
                detail = f"the segment says that the previous one ends at byte {limit}"
                raise self._damaged(_Point(following.number, 0, detail))
            if position < limit:
                return _Point(number, position, "the frame is damaged")
            self._read_closing_mark(segment, data)
            return None
        if not is_zero(data, position, len(data)):
            return _Point(number, position, "the frame is damaged")
        return None

    def _replay_frame(self, data: bytes, frame: WalFrame, number: int, replay: _Replay) -> None:
        try:
            records = decode_records(data, frame, self._segments[-1].cipher)
            if records is None:
                raise ValueError("unknown or malformed record")
            if frame.sequence <= replay.sequence:
                raise ValueError(
                    f"write out of sequence: got {frame.sequence} after {replay.sequence}"
                )
            replay.add(records, number, frame.position)
        except ValueError as error:
            # The checksum is valid, so neither a crash nor bit rot caused this.
            detail = f"an intact frame does not continue the log: {error}"
            raise self._damaged(_Point(number, frame.position, detail)) from error
        replay.sequence = frame.sequence
        replay.state.commit_hint = max(replay.state.commit_hint, frame.commit_hint)
        replay.evict()
        self._note(frame.synced)
        self._last_mark = frame.position if frame.kind == KIND_MARK else -1

    def _read_closing_mark(self, segment: Segment, data: bytes) -> None:
        """Verify the final sync mark of a segment, which is written once the next one exists."""
        mark = decode_frame(data, segment.end, len(data), segment.tag)
        if mark is not None and mark.kind == KIND_MARK:
            self._proof = max(self._proof, mark.synced)
            segment.marked = True
        rest = segment.end + MARK_SIZE
        if not is_zero(data, rest, len(data)):
            # Nothing is ever written there, and it was zero when the file was synced.
            raise self._damaged(_Point(segment.number, rest, "unexpected data after the end"))

    def _note(self, synced: SyncedEnd) -> None:
        """Record the position up to which a frame says that the WAL was synced.

        A closing mark claims the next segment before its own sync has finished. Any other frame
        claims only what a complete sync, including all its marks, has covered.
        """
        self._claimed = max(self._claimed, synced)
        self._proof = max(self._proof, synced)

    # ------------------------------------------------------------- deciding

    def _decide(self, point: _Point | None, replay: _Replay) -> None:
        """Drop a torn tail, or raise `DamagedDataError` if synced data is affected."""
        if point is not None:
            self._search(point, replay)
        for segment in self._segments[:-1]:
            # The closing mark is durable before any frame claims a synced end
            # in the next segment.
            if not segment.marked and self._proof.segment > segment.number:
                detail = "the sync mark that ends the segment is damaged"
                raise self._damaged(_Point(segment.number, segment.end, detail))
        last = self._segments[-1]
        if point is None:
            # Everything is readable, but a mark may claim more data than exists.
            point = _Point(last.number, last.end, "frames are missing")
            if self._proof.segment > last.number:
                point = _Point(last.number + 1, 0, "the segment is missing")
            if self._proof > (point.segment, point.position):
                raise self._damaged(point)
            return
        if self._proof > (point.segment, point.position):
            raise self._damaged(point)
        self._drop(point)

    def _search(self, point: _Point, replay: _Replay) -> None:
        """Scan the frames after the unreadable position for how far the WAL had been synced."""
        for number, found in self._headers.items():
            if number < point.segment:
                continue
            position = point.position + 1 if number == point.segment else 0
            if found is not None and number > point.segment:
                self._note(found.header.synced)
            data, _ = self._read_start(number, found.header.size if found else None)
            while (position := data.find(MAGIC, position)) >= 0:
                frame = decode_frame(data, position, len(data), found.tag if found else None)
                position += 1
                if frame is not None:
                    self._note(frame.synced)
                    # A sequence number is never reused, even if its write is dropped.
                    replay.sequence = max(replay.sequence, frame.sequence)
                    position = frame.end

    def _drop(self, point: _Point) -> None:
        """Remove the torn tail: everything from `point` on, which was never synced."""
        last = self._segments[-1]
        dropped = sorted(number for number in self._headers if number > last.number)
        for number in reversed(dropped):
            self._disk.remove(segment_name(number))
        size = self._zero(last)
        last.marked = False
        self._observer.event(
            "wal_tail_dropped",
            file=self._disk.path(segment_name(last.number)),
            position=last.end,
            bytes=size,
            segments=len(dropped),
            detail=point.detail,
        )

    def _zero(self, segment: Segment) -> int:
        """Zero everything after the last frame; return the length of the stale data.

        Stale bytes must not remain: a new frame that ends where a stale frame starts would
        resurrect it.
        """
        file = self._file(segment.number)
        rest = file.read(segment.end, segment.size - segment.end).rstrip(b"\0")
        for position in range(0, len(rest), len(_ZEROS)):
            piece = _ZEROS[: len(rest) - position]
            write_preallocated(file, piece, segment.end + position)
        return len(rest)

    # ---------------------------------------------------- making it durable

    def _settle(self, replay: _Replay) -> None:
        """Make the recovered data durable, and record that with sync marks.

        A killed process can leave complete frames that no sync covered. The node relies on them
        from now on, so they must survive the next crash.
        """
        last = self._segments[-1]
        for segment in self._segments:
            if segment.number >= self._proof.segment:
                self._rewrite_unproven(segment)
                self._file(segment.number).sync()
        self._disk.sync_directory(DIRECTORY)
        # Oldest first, and each mark claims only the next segment: a mark must not claim a segment
        # until the marks of all earlier segments are durable.
        for segment, following in pairwise(self._segments):
            if not segment.marked:
                self._zero(segment)
                synced = SyncedEnd(following.number, following.end)
                self._write_mark(segment, replay, synced)
                segment.marked = True
            elif self._claimed.segment <= segment.number:
                # The mark may be only in the page cache, if the process was killed during its sync.
                self._rewrite(segment, segment.end, MARK_SIZE)
                self._file(segment.number).sync()
        proven_to = self._proof.position if self._proof.segment == last.number else 0
        covered = self._last_mark >= 0 and proven_to >= self._last_mark
        if not covered and last.end + 2 * MARK_SIZE <= last.size:
            replay.sequence += 1
            frame = self._write_mark(last, replay, SyncedEnd(last.number, last.end))
            self._digest.update(frame[:HEADER_SIZE])
            last.checksum = crc32(frame, last.checksum)
            last.end += MARK_SIZE

    def _rewrite_unproven(self, segment: Segment) -> None:
        """Rewrite everything that no completed sync is known to have covered.

        A process that died from a failed sync leaves pages that are readable and marked clean, but
        not on disk. No later sync would write them.
        """
        position = self._proof.position if segment.number == self._proof.segment else 0
        while position < segment.end:
            size = min(len(_ZEROS), segment.end - position)
            self._rewrite(segment, position, size)
            position += size

    def _rewrite(self, segment: Segment, position: int, size: int) -> None:
        file = self._file(segment.number)
        write_preallocated(file, file.read(position, size), position)

    def _write_mark(self, segment: Segment, replay: _Replay, synced: SyncedEnd) -> bytes:
        """Write and sync a mark after the last frame of a segment."""
        hint = replay.state.commit_hint
        frame = encode_mark(segment.tag, segment.end, replay.sequence, synced, hint)
        file = self._file(segment.number)
        write_preallocated(file, frame, segment.end)
        file.sync()
        return frame

    def _damaged(self, point: _Point) -> DamagedDataError:
        return damaged(self._disk, segment_name(point.segment), point.position, point.detail)
