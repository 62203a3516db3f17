"""The WAL format: segment headers, batch frames, sync marks and records.

A segment is a fixed-size file, zero-filled before use. It contains a header frame, then contiguous
batch frames and sync marks, then zeros. Every frame after the header repeats the segment's tag (a
digest of the header) and its own position. Neither stale bytes nor a frame that a client embedded
in a value can therefore pass for a frame of this segment.

docs/internals/formats/files.md has the byte layout, and tests/golden/ pins each version.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from raftkv.encoding.framing import HEADER_SIZE, decode_frame_header, encode_frame, verify_frame
from raftkv.engine.ready import (
    EntryRecord,
    HardStateRecord,
    SnapshotRecord,
    TruncateRecord,
    WalRecord,
)
from raftkv.seams import Cipher
from raftkv.storage.damage import UnknownVersionError
from raftkv.storage.encryption_keys import LABEL_BYTES
from raftkv.types import HardState, Index, NodeId, Term

VERSION: Final = 2
# The version of an unencrypted segment.
VERSION_PLAIN: Final = 1
KIND_SEGMENT: Final = 32
KIND_BATCH: Final = 33
KIND_MARK: Final = 34

DIRECTORY: Final = "wal"
NEXT_NAME: Final = "wal/next"
URGENT_NAME: Final = "wal/urgent"
_SUFFIX: Final = ".segment"
_NUMBER_DIGITS: Final = 20

RECORD_ENTRY: Final = 1
RECORD_HARD_STATE: Final = 2
RECORD_TRUNCATE: Final = 3
RECORD_SNAPSHOT: Final = 4

# kind, flag (hard state: a vote follows), two zeros, payload length, index, term
RECORD_HEAD: Final = struct.Struct("<BB2xIQQ")
# tag, own position, sequence, synced segment, synced end, commit hint, records, zero
BATCH_HEAD: Final = struct.Struct("<8sQQQQQII")
_TAG_AND_POSITION: Final = struct.Struct("<8sQ")
# version, flags, number, size, sequence, base index, base term, commit hint,
# hard state term, synced segment, synced end, previous end, previous digest,
# lengths of cluster id, disk id and vote, and whether there is a vote
_SEGMENT: Final = struct.Struct("<HH4xQQQQQQQQQQ16sBBBB4x")

MARK_SIZE: Final = HEADER_SIZE + BATCH_HEAD.size
RECORD_OVERHEAD: Final = RECORD_HEAD.size
# Three strings of at most 255 bytes. A key label fits too, since the two ids have only 32 bytes.
SEGMENT_HEADER_SIZE_MAX: Final = HEADER_SIZE + _SEGMENT.size + 3 * 255
DIGEST_SIZE: Final = 16
NO_DIGEST: Final = bytes(DIGEST_SIZE)


class SyncedEnd(NamedTuple):
    """A WAL position before which everything is durable, including all earlier segments."""

    segment: int
    position: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentHeader:
    """The header of a WAL segment, which lets recovery start there if older segments are gone.

    Attributes:
        number: Segment number; consecutive, starting at 1.
        size: File size in bytes, allocated before the segment is used.
        sequence: Highest write sequence number before this segment.
        base_index: Last index of the log before this segment.
        base_term: Term of the entry at `base_index`.
        commit_hint: A lower bound of the commit index when the segment was started.
        hard_state: Term and vote at that time.
        synced: The position known to be durable at that time.
        previous_end: Offset after the last frame of the previous segment; 0 for the first.
        previous_digest: Digest of the frame headers of the previous segment.
        cluster_id: The cluster's id; empty during bootstrap.
        disk_id: Id of the data directory.
        label: Encryption key label; empty if the segment is unencrypted.
    """

    number: int
    size: int
    sequence: int
    base_index: int
    base_term: int
    commit_hint: int
    hard_state: HardState
    synced: SyncedEnd
    previous_end: int
    previous_digest: bytes
    cluster_id: str
    disk_id: str
    label: bytes = b""


class WalFrame(NamedTuple):
    """A verified batch or sync mark. Positions are offsets in the decoded buffer."""

    kind: int
    position: int
    end: int
    sequence: int
    synced: SyncedEnd
    commit_hint: int
    record_count: int


def segment_name(number: int) -> str:
    """Name of a segment's file in the data directory."""
    return f"{DIRECTORY}/{number:0{_NUMBER_DIGITS}d}{_SUFFIX}"


def parse_segment_name(name: str) -> int | None:
    """Return the segment number in a base name, or None if the file is not a segment."""
    digits, dot, _ = name.partition(_SUFFIX)
    if not dot or name != digits + _SUFFIX or len(digits) != _NUMBER_DIGITS:
        return None
    return int(digits) if digits.isascii() and digits.isdigit() else None


# ------------------------------------------------------------ segment headers


def encode_segment_header(header: SegmentHeader) -> bytes:
    cluster_id = header.cluster_id.encode()
    disk_id = header.disk_id.encode()
    vote = (header.hard_state.vote or "").encode()
    fixed = _SEGMENT.pack(
        VERSION if header.label else VERSION_PLAIN,
        0,
        header.number,
        header.size,
        header.sequence,
        header.base_index,
        header.base_term,
        header.commit_hint,
        header.hard_state.term,
        header.synced.segment,
        header.synced.position,
        header.previous_end,
        header.previous_digest,
        len(cluster_id),
        len(disk_id),
        len(vote),
        header.hard_state.vote is not None,
    )
    return encode_frame(KIND_SEGMENT, b"".join((fixed, cluster_id, disk_id, vote, header.label)))


def decode_segment_header(data: bytes) -> tuple[SegmentHeader, int] | None:
    """Decode the first frame of a segment.

    Args:
        data: The first `SEGMENT_HEADER_SIZE_MAX` bytes of the file or more; all of a shorter file.

    Returns:
        The header and the offset of the first batch, or None if the frame is damaged.

    Raises:
        UnknownVersionError: The frame is intact but has a later format version.
    """
    frame = decode_frame_header(data)
    if frame is None or frame.kind != KIND_SEGMENT:
        return None
    end = HEADER_SIZE + frame.length
    body = data[HEADER_SIZE:end]
    if not verify_frame(frame, body):
        return None
    version = int.from_bytes(body[:2], "little")
    if version > VERSION:
        raise UnknownVersionError(version)
    try:
        return _decode_header_body(body), end
    except struct.error, ValueError:
        return None


def _decode_header_body(body: bytes) -> SegmentHeader:
    """Decode a verified header body; raise `struct.error` or `ValueError` if it is malformed."""
    fields = _SEGMENT.unpack_from(body)
    number, size, sequence, base_index, base_term, commit_hint, term = fields[2:9]
    synced_segment, synced_position, previous_end, previous_digest = fields[9:13]
    cluster_size, disk_size, vote_size, has_vote = fields[13:17]
    first = _SEGMENT.size
    cluster_end, disk_end = first + cluster_size, first + cluster_size + disk_size
    vote_end = disk_end + vote_size
    if len(body) != vote_end + (LABEL_BYTES if fields[0] == VERSION else 0):
        raise ValueError("field lengths do not match the frame size")
    vote = NodeId(body[disk_end:vote_end].decode()) if has_vote else None
    return SegmentHeader(
        number=number,
        size=size,
        sequence=sequence,
        base_index=base_index,
        base_term=base_term,
        commit_hint=commit_hint,
        hard_state=HardState(Term(term), vote),
        synced=SyncedEnd(synced_segment, synced_position),
        previous_end=previous_end,
        previous_digest=previous_digest,
        cluster_id=body[first:cluster_end].decode(),
        disk_id=body[cluster_end:disk_end].decode(),
        label=body[vote_end:],
    )


def segment_tag(header_frame: bytes) -> bytes:
    """Return the 8-byte tag that every later frame of the segment repeats."""
    return hashlib.blake2b(header_frame, digest_size=8).digest()


# ----------------------------------------------------------- batches and marks


def encode_mark(
    tag: bytes, position: int, sequence: int, synced: SyncedEnd, commit_hint: int
) -> bytes:
    """Encode a sync mark: an empty batch with a distinct frame kind."""
    body = BATCH_HEAD.pack(
        tag, position, sequence, synced.segment, synced.position, commit_hint, 0, 0
    )
    return encode_frame(KIND_MARK, body)


def decode_frame(
    data: bytes, position: int, end: int, tag: bytes | None, *, origin: int = 0
) -> WalFrame | None:
    """Decode and verify the frame at `position` of `data`.

    Args:
        data: All or part of a segment.
        position: Offset of the frame in `data`.
        end: Offset in `data` that the frame must not extend past.
        tag: The segment's tag. If its header is unreadable, pass None to rely on the position and
            the checksum alone.
        origin: Offset of `data` in the segment.

    Returns:
        None if there is no intact frame of this segment.
    """
    header = decode_frame_header(data, position)
    if header is None or header.kind not in (KIND_BATCH, KIND_MARK):
        return None
    body = position + HEADER_SIZE
    frame_end = body + header.length
    if header.length < BATCH_HEAD.size or frame_end > end:
        return None
    # Cheap checks first: a value full of magic bytes must not cost one checksum per match.
    found_tag, found_position = _TAG_AND_POSITION.unpack_from(data, body)
    if found_position != origin + position or (tag is not None and found_tag != tag):
        return None
    if not verify_frame(header, memoryview(data)[body:frame_end]):
        return None
    fields = BATCH_HEAD.unpack_from(data, body)
    _, _, sequence, synced_segment, synced_position, commit_hint, count, _ = fields
    synced = SyncedEnd(synced_segment, synced_position)
    return WalFrame(header.kind, position, frame_end, sequence, synced, commit_hint, count)


def decode_records(
    data: bytes, frame: WalFrame, cipher: Cipher | None = None
) -> list[WalRecord] | None:
    """Decode the records of a verified batch; return None if they are malformed.

    Raises:
        ValueError: The records cannot be decrypted.
    """
    records: list[WalRecord] = []
    position, end = frame.position + HEADER_SIZE + BATCH_HEAD.size, frame.end
    if cipher is not None and frame.kind == KIND_BATCH:
        head = data[position - BATCH_HEAD.size : position]
        data = cipher.unseal(memoryview(data)[position:end], head)
        position, end = 0, len(data)
    for _ in range(frame.record_count):
        payload = position + RECORD_HEAD.size
        if payload > end:
            return None
        kind, flag, length, index, term = RECORD_HEAD.unpack_from(data, position)
        position = payload + length
        if position > end:
            return None
        if kind == RECORD_ENTRY:
            records.append(EntryRecord(Index(index), Term(term), data[payload:position]))
        elif kind == RECORD_HARD_STATE:
            try:
                vote = NodeId(data[payload:position].decode()) if flag else None
            except UnicodeDecodeError:
                return None
            records.append(HardStateRecord(Term(term), vote))
        elif kind == RECORD_TRUNCATE:
            records.append(TruncateRecord(Index(index)))
        elif kind == RECORD_SNAPSHOT:
            records.append(SnapshotRecord(Index(index), Term(term)))
        else:
            return None
    return records if position == end else None


def encode_records(records: Sequence[WalRecord]) -> tuple[list[bytes], int]:
    """Return the encoded parts of all records, in order, and their total size.

    Payloads are not copied. The first list element is a placeholder for the batch head.
    """
    parts = [b""]
    size = 0
    pack = RECORD_HEAD.pack
    for record in records:
        if type(record) is EntryRecord:
            payload = record.command
            head = pack(RECORD_ENTRY, 0, len(payload), record.index, record.term)
        elif type(record) is HardStateRecord:
            payload = b"" if record.vote is None else record.vote.encode()
            flag = record.vote is not None
            head = pack(RECORD_HARD_STATE, flag, len(payload), 0, record.term)
        elif type(record) is TruncateRecord:
            payload = b""
            head = pack(RECORD_TRUNCATE, 0, 0, record.first, 0)
        elif type(record) is SnapshotRecord:
            payload = b""
            head = pack(RECORD_SNAPSHOT, 0, 0, record.index, record.term)
        else:
            raise TypeError(f"not a WAL record: {record!r}")
        parts.append(head)
        parts.append(payload)
        size += RECORD_HEAD.size + len(payload)
    return parts, size


def is_zero(data: bytes, first: int, end: int) -> bool:
    """Whether every byte in the half-open range is zero."""
    step = 65536
    zeros = bytes(step)
    for position in range(first, end, step):
        piece = data[position : min(position + step, end)]
        if piece != (zeros if len(piece) == step else bytes(len(piece))):
            return False
    return True
