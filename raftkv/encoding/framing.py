"""The checksummed frame format shared by the WAL, snapshots and peer links.

Layout, little endian: magic (4 bytes), kind (1), three zero bytes, body length (4), CRC-32 over the
first twelve bytes and the body (4), body. The magic lets a reader find the next frame after a
damaged one, which is how WAL recovery distinguishes corruption from a torn tail.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from raftkv.encoding.deflate import crc32

MAGIC: Final = b"\xf5RkV"
_PREFIX: Final = struct.Struct("<4sB3xI")
_CRC: Final = struct.Struct("<I")
_HEADER: Final = struct.Struct("<4sB3sII")
_PADDING: Final = bytes(3)
_PREFIX_SIZE: Final = _PREFIX.size
HEADER_SIZE: Final = _HEADER.size


class FrameHeader(Struct, frozen=True, gc=False):
    """First sixteen bytes of a frame, not yet verified against a body."""

    kind: int
    length: int
    crc: int


def encode_frame_header(kind: int, body_parts: Sequence[bytes | bytearray | memoryview]) -> bytes:
    """Return the 16-byte header for a body given in parts, for vectored writes."""
    length = 0
    for part in body_parts:
        length += len(part)
    prefix = _PREFIX.pack(MAGIC, kind, length)
    crc = crc32(prefix)
    for part in body_parts:
        crc = crc32(part, crc)
    return prefix + _CRC.pack(crc)


def encode_frame(kind: int, body: bytes | bytearray | memoryview) -> bytes:
    """Return the header followed by the body."""
    return b"".join((encode_frame_header(kind, (body,)), body))


def decode_frame_header(
    buffer: bytes | bytearray | memoryview, position: int = 0
) -> FrameHeader | None:
    """Decode the header at `position`.

    Returns:
        None if the buffer is too short, or the magic or the zero padding is wrong.
    """
    if len(buffer) - position < HEADER_SIZE:
        return None
    magic, kind, padding, length, crc = _HEADER.unpack_from(buffer, position)
    if magic != MAGIC or padding != _PADDING:
        return None
    return FrameHeader(kind, length, crc)


def verify_frame(header: FrameHeader, body: bytes | bytearray | memoryview) -> bool:
    """Whether `body` matches the length and checksum in `header`."""
    prefix = _PREFIX.pack(MAGIC, header.kind, header.length)
    return len(body) == header.length and crc32(body, crc32(prefix)) == header.crc


def decode_whole_frame(data: bytes) -> tuple[int, bytes] | None:
    """Return the kind and body if `data` is exactly one intact frame, and None otherwise."""
    if len(data) < HEADER_SIZE:
        return None
    magic, kind, padding, length, crc = _HEADER.unpack_from(data)
    if length != len(data) - HEADER_SIZE or magic != MAGIC or padding != _PADDING:
        return None
    body = data[HEADER_SIZE:]
    return (kind, body) if crc32(body, crc32(data[:_PREFIX_SIZE])) == crc else None
