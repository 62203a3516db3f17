"""Blocking file operations on WAL segments, and the types that `Wal` and recovery share.

`prepare` preallocates a segment. `SyncJob` makes appended frames durable, then writes the closing
mark of each segment that has a successor. Both may run on a worker.

Invariant: a file is renamed to a segment only once its full length is durable. A shorter segment is
therefore damaged, and appending needs no new space.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import Struct

from raftkv.encoding.deflate import crc32
from raftkv.encoding.framing import HEADER_SIZE
from raftkv.engine.log_on_disk import EvictedEntries
from raftkv.engine.ready import LogEntry
from raftkv.errors import DiskFailedError, DiskFullError
from raftkv.seams import Cipher, Disk, DiskFile
from raftkv.storage.encryption_keys import ENCRYPTION_OVERHEAD_BYTES
from raftkv.storage.incremental_sync import allocate_in_steps, sync_disposable
from raftkv.storage.wal_format import (
    DIGEST_SIZE,
    DIRECTORY,
    MARK_SIZE,
    NO_DIGEST,
    URGENT_NAME,
    SegmentHeader,
    SyncedEnd,
    encode_mark,
    encode_segment_header,
    segment_name,
    segment_tag,
)
from raftkv.storage.wal_reader import EntryIndex
from raftkv.storage.wal_state import LogState
from raftkv.types import HardState, Term, WriteSequence


@dataclass(slots=True)
class Segment:
    """In-memory state of one segment.

    Attributes:
        number: Segment number, starting at 1.
        size: File size in bytes.
        tag: Digest of the header, repeated in each frame.
        base_index: Last index of the log before this segment.
        end: Offset after the last frame, excluding the closing mark.
        marked: Whether a durable closing mark at `end` records that the next segment exists.
        cipher: Cipher for the records; None if they are unencrypted.
        checksum: CRC-32 of the bytes before `end`, for `storage.file_checks`.
        tail: Bytes of the last frame, which an older copy of the file lacks; may be empty.
        tail_position: Their offset.
    """

    number: int
    size: int
    tag: bytes
    base_index: int
    end: int
    marked: bool = False
    cipher: Cipher | None = None
    checksum: int = 0
    tail: bytes = b""
    tail_position: int = 0

    def expected_file(self, inode: int | None) -> ExpectedFile:
        name = segment_name(self.number)
        return ExpectedFile(name, self.size, inode, self.tail, self.tail_position)


@dataclass(slots=True)
class RecoveredWal:
    """The recovered state from which `Wal` continues."""

    segments: list[Segment]
    digest: hashlib.blake2b
    state: LogState
    index: EntryIndex
    evicted: EvictedEntries
    entries: list[LogEntry]
    sequence: int
    synced: SyncedEnd
    restart: tuple[int, int] | None


class SegmentWriter:
    """Appends frames to the last segment.

    Attributes:
        digest: Covers the frames so far; see `start_digest`.
        marked_end: `segment.end` when the last frame was a sync mark.
        encryption_bytes: What encryption adds to each batch.
        entry_limit: The offset up to which ordinary frames may be written.
        reserve_limit: The same for frames that may use the reserve; a closing mark still fits.
    """

    def __init__(
        self, segment: Segment, file: DiskFile, digest: hashlib.blake2b, kept_bytes: int
    ) -> None:
        self.segment = segment
        self.file = file
        self.digest = digest
        self.marked_end = -1
        self.encryption_bytes = 0 if segment.cipher is None else ENCRYPTION_OVERHEAD_BYTES
        self.entry_limit = segment.size - kept_bytes
        self.reserve_limit = segment.size - MARK_SIZE

    def write(self, header: bytes, frame: bytes) -> None:
        """Write one frame, which begins with `header`."""
        segment = self.segment
        write_preallocated(self.file, frame, segment.end)
        self.digest.update(header)
        segment.checksum = crc32(frame, segment.checksum)
        segment.tail, segment.tail_position = header, segment.end
        segment.end += len(frame)

    def may_mark(self, *, again: bool = False) -> bool:
        """Whether there is room for a sync mark. Only with `again` may it follow another."""
        end = self.segment.end
        if end == self.marked_end:
            return again and end + MARK_SIZE <= self.entry_limit
        return end + MARK_SIZE <= self.reserve_limit

    def mark(self, sequence: WriteSequence, synced: SyncedEnd, commit_hint: int) -> None:
        """Write a sync mark."""
        frame = encode_mark(self.segment.tag, self.segment.end, sequence, synced, commit_hint)
        self.write(frame[:HEADER_SIZE], frame)
        self.marked_end = self.segment.end


class PreparedSegment(NamedTuple):
    """A zero-filled file that is ready to become a segment."""

    name: str
    file: DiskFile
    size: int


class ExpectedFile(NamedTuple):
    """A file of the WAL as its writer knows it; `inode` is None once the file is closed."""

    name: str
    size: int
    inode: int | None
    tail: bytes = b""
    tail_position: int = 0


class ClosingMark(NamedTuple):
    """A pending sync mark that closes a WAL segment once the next segment exists."""

    segment: Segment
    file: DiskFile
    frame: bytes


class SyncJob(Struct, eq=False, kw_only=True):
    """Makes everything appended before its creation durable.

    Attributes:
        sequence: Highest write sequence number it covers.
        end: Everything before it is durable when `run` has returned.
    """

    disk: Disk
    sequence: WriteSequence
    end: SyncedEnd
    files: dict[int, DiskFile]
    directory: bool
    marks: list[ClosingMark]

    def run(self) -> None:
        """Sync; blocks, and may run on a worker.

        Raises:
            DiskFailedError: Never to be retried; the node must stop.
        """
        for file in self.files.values():
            file.sync()
        if self.directory:
            self.disk.sync_directory(DIRECTORY)
        # A segment's closing mark may claim the next segment only once that is durable.
        for segment, file, frame in self.marks:
            write_preallocated(file, frame, segment.end)
            file.sync()


def write_preallocated(file: DiskFile, data: bytes, position: int) -> None:
    """Write into preallocated space.

    Raises:
        DiskFailedError: Also raised for lack of space. Some file systems allocate new blocks for
            every write, and the frame may be partly written.
    """
    try:
        file.write(data, position)
    except DiskFullError as error:
        raise DiskFailedError(
            f"no space in a preallocated file: {error}; this file system allocates new space for "
            "every write. Free some space, and move node.data_dir to another file system"
        ) from error


def prepare(disk: Disk, name: str, size: int, *, spread: bool) -> PreparedSegment:
    """Create a durable, zero-filled file. If space runs out, delete it again.

    Args:
        disk: The data directory.
        name: File name; an existing file is replaced.
        size: File size in bytes.
        spread: Sync in steps, because the log is being written and synced concurrently.
    """
    if disk.exists(name):
        disk.remove(name)
    file = disk.open(name, create=True)
    try:
        if spread:
            allocate_in_steps(file, size)
        else:
            file.allocate(size)
            sync_disposable(file)
    except DiskFullError:
        file.close()
        disk.remove(name)
        raise
    return PreparedSegment(name, file, size)


def grow(prepared: PreparedSegment, size: int) -> PreparedSegment:
    """Durably extend a prepared file. Blocks.

    Raises:
        DiskFullError: There is too little space; the file keeps its length.
        NoSpaceAtSyncError: Space ran out during the sync; the file must not be used.
    """
    try:
        prepared.file.allocate(size)
        prepared.file.sync()
    except DiskFullError:
        prepared.file.truncate(prepared.size)
        raise
    return prepared._replace(size=size)


def make_segment(header: SegmentHeader, frame: bytes, cipher: Cipher | None) -> Segment:
    """Return the segment that begins with `frame`, the encoded `header`."""
    return Segment(
        number=header.number,
        size=header.size,
        tag=segment_tag(frame),
        base_index=header.base_index,
        end=len(frame),
        cipher=cipher,
        checksum=crc32(frame),
    )


def start_digest(header_frame: bytes) -> hashlib.blake2b:
    """Start a segment's digest, which covers the 16-byte header of each frame.

    The headers contain the frames' checksums, so the digest also covers the bodies while hashing
    only 16 bytes per batch.
    """
    return hashlib.blake2b(header_frame[:HEADER_SIZE], digest_size=DIGEST_SIZE)


def create_first(disk: Disk, *, segment_bytes: int, cluster_id: str, disk_id: str) -> RecoveredWal:
    """Create segment 1, durable on return."""
    prepared = prepare(disk, URGENT_NAME, segment_bytes, spread=False)
    hard_state = HardState(Term(0), None)
    cipher = disk.keys.new_cipher()
    header = SegmentHeader(
        number=1,
        size=segment_bytes,
        sequence=0,
        base_index=0,
        base_term=0,
        commit_hint=0,
        hard_state=hard_state,
        synced=SyncedEnd(1, 0),
        previous_end=0,
        previous_digest=NO_DIGEST,
        cluster_id=cluster_id,
        disk_id=disk_id,
        label=b"" if cipher is None else cipher.label,
    )
    frame = encode_segment_header(header)
    prepared.file.write(frame, 0)
    prepared.file.sync()
    prepared.file.close()
    disk.rename(URGENT_NAME, segment_name(1))
    disk.sync_directory(DIRECTORY)
    return RecoveredWal(
        segments=[make_segment(header, frame, cipher)],
        digest=start_digest(frame),
        state=LogState(base_index=0, base_term=0, hard_state=hard_state, commit_hint=0),
        index=EntryIndex(),
        evicted=EvictedEntries(0, 0),
        entries=[],
        sequence=0,
        synced=SyncedEnd(1, len(frame)),
        restart=None,
    )
