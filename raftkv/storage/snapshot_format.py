"""The snapshot file format: encoding, decoding and verification.

A file consists of a header frame with the metadata, chunk frames with compressed pieces of the
snapshot data, and a footer frame with a digest of everything before it.
docs/internals/formats/files.md has the byte layout, and tests/golden/ pins each version.

Invariant: pieces are read back with the content and boundaries with which they were written.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from dataclasses import dataclass

from raftkv.encoding import deflate
from raftkv.encoding.framing import (
    HEADER_SIZE,
    FrameHeader,
    decode_frame_header,
    encode_frame,
    encode_frame_header,
    verify_frame,
)
from raftkv.seams import DiskFile
from raftkv.storage.damage import UnknownVersionError
from raftkv.types import ROLE_CODES, Configuration, Index, Member, NodeId, SnapshotMeta, Term

# Version 2 marks an encrypted file, which wraps one of the other versions.
VERSION = 3
# Written unless a member is an observer or a witness, which older releases would misread.
_VERSION_WITHOUT_ROLES = 1
KIND_HEADER = 48
KIND_CHUNK = 49
KIND_FOOTER = 50
# Wraps all other frames in an encrypted file; see `storage.encrypted_file`.
KIND_BLOCK = 51

HASH_SIZE = 16
DIGEST_SIZE = 32
# Level 1 halves typical snapshots, at five times the speed of zlib's default level.
_COMPRESSION_LEVEL = 1
# Maximum uncompressed size of a chunk. Writers use much smaller chunks.
CHUNK_BYTES_MAX = 1 << 30

# version, flags, index, term, log time, lease time, revision, keys, state hash,
# number of members
_HEADER = struct.Struct("<HH4xQQQQQQ16sH6x")
_STRING = struct.Struct("<H")
_CHUNK = struct.Struct("<II")  # ordinal, unpacked size
_PIECE = struct.Struct("<I")
# chunks, pieces, unpacked bytes, data hash, digest
_FOOTER = struct.Struct("<I4xQQ16s32s")
FOOTER_SIZE = HEADER_SIZE + _FOOTER.size


class SnapshotFormatError(Exception):
    """The file is not a valid snapshot.

    Attributes:
        position: Byte offset of the problem.
        detail: Description of the problem.
    """

    def __init__(self, position: int, detail: str) -> None:
        super().__init__(f"byte {position}: {detail}")
        self.position = position
        self.detail = detail


@dataclass(frozen=True, slots=True, kw_only=True)
class Footer:
    """The last frame of a snapshot file.

    Attributes:
        chunks: Number of chunk frames.
        pieces: Total number of pieces in the chunks.
        data_bytes: Total size of the pieces.
        image_hash: Digest of the snapshot data, 16 bytes.
        digest: BLAKE2b of every byte before the footer, 32 bytes.
    """

    chunks: int
    pieces: int
    data_bytes: int
    image_hash: bytes
    digest: bytes


# ------------------------------------------------------------------- frames


def encode_header(meta: SnapshotMeta) -> bytes:
    """Encode the header frame. `meta.image_hash` is stored in the footer instead."""
    if len(meta.state_hash) != HASH_SIZE:
        raise ValueError(f"state hash must be {HASH_SIZE} bytes, not {len(meta.state_hash)}")
    configuration = meta.configuration
    fixed = _HEADER.pack(
        VERSION if configuration.has_observer_or_witness else _VERSION_WITHOUT_ROLES,
        0,
        meta.index,
        meta.term,
        meta.log_time_ms,
        meta.lease_time_ms,
        meta.revision,
        meta.keys,
        meta.state_hash,
        len(configuration.members),
    )
    parts = [fixed, _encode_string(configuration.cluster_id)]
    for member in configuration.members:
        parts.append(bytes((member.role_code,)))
        for text in (member.id, member.client, member.peer, member.disk_id):
            parts.append(_encode_string(text))
    return encode_frame(KIND_HEADER, b"".join(parts))


def decode_header(body: bytes) -> SnapshotMeta:
    """Decode the body of the header frame, leaving `image_hash` empty.

    Raises:
        SnapshotFormatError: The body is malformed.
        UnknownVersionError: The file has a later format version.
    """
    version = int.from_bytes(body[:2], "little")
    if version > _VERSION_WITHOUT_ROLES and version != VERSION:
        raise UnknownVersionError(version)
    try:
        fields = _HEADER.unpack_from(body)
        count = fields[9]
        cluster_id, position = _decode_string(body, _HEADER.size)
        members = []
        for _ in range(count):
            role, joining = ROLE_CODES[body[position]]
            position += 1
            texts = []
            for _ in range(4):
                text, position = _decode_string(body, position)
                texts.append(text)
            members.append(
                Member(
                    id=NodeId(texts[0]),
                    client=texts[1],
                    peer=texts[2],
                    disk_id=texts[3],
                    role=role,
                    joining=joining,
                )
            )
    except (struct.error, LookupError, UnicodeDecodeError) as error:
        raise SnapshotFormatError(HEADER_SIZE, "the header is malformed") from error
    if position != len(body):
        raise SnapshotFormatError(HEADER_SIZE + position, "the header has trailing bytes")
    return SnapshotMeta(
        index=Index(fields[2]),
        term=Term(fields[3]),
        configuration=Configuration(cluster_id, tuple(members)),
        state_hash=fields[8],
        image_hash=b"",
        log_time_ms=fields[4],
        lease_time_ms=fields[5],
        revision=fields[6],
        keys=fields[7],
    )


def encode_chunk(ordinal: int, pieces: list[bytes]) -> bytes:
    """Compress `pieces` into one chunk frame."""
    parts = []
    for piece in pieces:
        parts.append(_PIECE.pack(len(piece)))
        parts.append(piece)
    unpacked = b"".join(parts)
    if len(unpacked) > CHUNK_BYTES_MAX:
        raise ValueError(
            f"a snapshot chunk of {len(unpacked)} bytes exceeds the maximum of {CHUNK_BYTES_MAX}"
        )
    packed = deflate.compress(unpacked, _COMPRESSION_LEVEL)
    head = _CHUNK.pack(ordinal, len(unpacked))
    return b"".join((encode_frame_header(KIND_CHUNK, (head, packed)), head, packed))


def decode_chunk(body: bytes, ordinal: int, position: int) -> list[bytes]:
    """Decompress the body of the chunk frame at file offset `position`.

    Raises:
        SnapshotFormatError: The chunk is out of order or malformed.
    """
    if len(body) < _CHUNK.size:
        raise SnapshotFormatError(position, "the chunk is too short")
    found, size = _CHUNK.unpack_from(body)
    if found != ordinal:
        raise SnapshotFormatError(position, f"expected chunk {ordinal}, found {found}")
    if size > CHUNK_BYTES_MAX:
        raise SnapshotFormatError(position, f"the chunk is too large: {size} bytes")
    unpacker = deflate.decompressobj()
    try:
        # Bound the output by the declared size, whatever the compressed data contains.
        unpacked = unpacker.decompress(memoryview(body)[_CHUNK.size :], size + 1)
    except deflate.error as error:  # type: ignore[misc]  # isal's stubs call it an instance
        raise SnapshotFormatError(position, f"cannot decompress the chunk: {error}") from error
    if len(unpacked) != size or not unpacker.eof or unpacker.unused_data:
        raise SnapshotFormatError(position, "the chunk decompresses to the wrong size")
    pieces = []
    start = 0
    while start < size:
        if start + _PIECE.size > size:
            raise SnapshotFormatError(position, "invalid piece length in the chunk")
        (length,) = _PIECE.unpack_from(unpacked, start)
        start += _PIECE.size + length
        if start > size:
            raise SnapshotFormatError(position, "invalid piece length in the chunk")
        pieces.append(unpacked[start - length : start])
    return pieces


def encode_footer(footer: Footer) -> bytes:
    if len(footer.image_hash) != HASH_SIZE:
        raise ValueError(f"data hash must be {HASH_SIZE} bytes, not {len(footer.image_hash)}")
    body = _FOOTER.pack(
        footer.chunks, footer.pieces, footer.data_bytes, footer.image_hash, footer.digest
    )
    return encode_frame(KIND_FOOTER, body)


def decode_footer(body: bytes, position: int) -> Footer:
    """Decode the body of the footer frame at file offset `position`.

    Raises:
        SnapshotFormatError: The body is malformed.
    """
    if len(body) != _FOOTER.size:
        raise SnapshotFormatError(position, "the footer is malformed")
    chunks, pieces, data_bytes, image_hash, digest = _FOOTER.unpack(body)
    return Footer(
        chunks=chunks,
        pieces=pieces,
        data_bytes=data_bytes,
        image_hash=image_hash,
        digest=digest,
    )


def encode_file(meta: SnapshotMeta, pieces: list[bytes]) -> bytes:
    """Return a whole snapshot file with one chunk per piece, for data that fits in memory."""
    pieces = [piece for piece in pieces if piece]
    chunks = (encode_chunk(ordinal, [piece]) for ordinal, piece in enumerate(pieces))
    frames = b"".join((encode_header(meta), *chunks))
    footer = Footer(
        chunks=len(pieces),
        pieces=len(pieces),
        data_bytes=sum(map(len, pieces)),
        image_hash=meta.image_hash,
        digest=hashlib.blake2b(frames, digest_size=DIGEST_SIZE).digest(),
    )
    return frames + encode_footer(footer)


def content_id(footer_frame: bytes) -> str:
    """Return 32 hex digits that identify the content of a whole file.

    The footer contains the digest of everything before it, so hashing the footer covers the file
    without another pass.
    """
    return hashlib.blake2b(footer_frame, digest_size=16).hexdigest()


# ------------------------------------------------------------------ reading


def read_frame(file: DiskFile, position: int, size: int) -> tuple[FrameHeader, bytes, bytes]:
    """Read and verify the frame at `position` of a file of `size` bytes.

    Returns:
        The decoded header, the raw header and the body.

    Raises:
        SnapshotFormatError: There is no intact frame.
    """
    head = file.read(position, HEADER_SIZE)
    header = decode_frame_header(head)
    if header is None:
        raise SnapshotFormatError(position, "invalid frame header")
    if position + HEADER_SIZE + header.length > size:
        raise SnapshotFormatError(position, "the frame extends past the end of the file")
    body = file.read(position + HEADER_SIZE, header.length)
    if not verify_frame(header, body):
        raise SnapshotFormatError(position, "the frame is damaged")
    return header, head, body


def read_header(file: DiskFile, size: int) -> SnapshotMeta:
    """Read the header frame, leaving `image_hash` empty.

    Raises:
        SnapshotFormatError: The header is damaged.
        UnknownVersionError: The file has a later format version.
    """
    header, _, body = read_frame(file, 0, size)
    if header.kind != KIND_HEADER:
        raise SnapshotFormatError(0, "the first frame is not a snapshot header")
    return decode_header(body)


def read_footer(file: DiskFile, size: int) -> tuple[Footer, bytes]:
    """Return the decoded footer and its raw frame.

    Raises:
        SnapshotFormatError: The footer is damaged or missing.
    """
    position = size - FOOTER_SIZE
    if position < HEADER_SIZE:
        raise SnapshotFormatError(0, "the file is too short to be a snapshot")
    header, head, body = read_frame(file, position, size)
    if header.kind != KIND_FOOTER:
        raise SnapshotFormatError(position, "the file does not end with a footer")
    return decode_footer(body, position), head + body


def walk(file: DiskFile, size: int) -> Iterator[list[bytes]]:
    """Yield the decompressed data of each chunk, in order, verifying every checksum.

    The final checks run after the last chunk, so the snapshot is known to be intact only once the
    generator is exhausted.

    Raises:
        SnapshotFormatError: Part of the file is damaged or missing.
        UnknownVersionError: The file has a later format version.
    """
    digest = hashlib.blake2b(digest_size=DIGEST_SIZE)
    position = 0
    chunks = pieces = data_bytes = 0
    while True:
        header, head, body = read_frame(file, position, size)
        if position == 0:
            if header.kind != KIND_HEADER:
                raise SnapshotFormatError(0, "the first frame is not a snapshot header")
            decode_header(body)
        elif header.kind == KIND_CHUNK:
            found = decode_chunk(body, chunks, position)
            chunks += 1
            pieces += len(found)
            data_bytes += sum(len(piece) for piece in found)
            yield found
        elif header.kind == KIND_FOOTER:
            break
        else:
            raise SnapshotFormatError(position, f"unexpected frame kind {header.kind}")
        digest.update(head)
        digest.update(body)
        position += HEADER_SIZE + header.length
    footer = decode_footer(body, position)
    if position + FOOTER_SIZE != size:
        raise SnapshotFormatError(position + FOOTER_SIZE, "bytes follow the footer")
    if footer.digest != digest.digest():
        raise SnapshotFormatError(position, "the file digest does not match")
    if (footer.chunks, footer.pieces, footer.data_bytes) != (chunks, pieces, data_bytes):
        raise SnapshotFormatError(position, "the footer's counts do not match the chunks")


def verify_frames(file: DiskFile, size: int) -> Iterator[int]:
    """Yield the size of each frame. Like `walk`, for a file whose chunks were decoded before."""
    footer, _ = read_footer(file, size)
    digest = hashlib.blake2b(digest_size=DIGEST_SIZE)
    position = 0
    while position < size - FOOTER_SIZE:
        header, head, body = read_frame(file, position, size)
        digest.update(head)
        digest.update(body)
        position += HEADER_SIZE + header.length
        yield HEADER_SIZE + header.length
    if footer.digest != digest.digest():
        raise SnapshotFormatError(position, "the file digest does not match")


def intact_bytes(file: DiskFile, size: int) -> int:
    """Return the offset after the last intact frame of a possibly incomplete file."""
    position = 0
    while position < size:
        try:
            header, _, _ = read_frame(file, position, size)
        except SnapshotFormatError:
            break
        position += HEADER_SIZE + header.length
    return position


def _encode_string(text: str) -> bytes:
    data = text.encode()
    return _STRING.pack(len(data)) + data


def _decode_string(body: bytes, position: int) -> tuple[str, int]:
    (length,) = _STRING.unpack_from(body, position)
    first = position + _STRING.size
    end = first + length
    if end > len(body):
        raise IndexError(end)
    return body[first:end].decode(), end
