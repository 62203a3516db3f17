"""Converts RDB encodings that the store cannot read to equivalent ones that it can.

For hashes with field TTLs, Redis 7.4 has two encodings, its release candidates had two others, and
Valkey 9 reuses one of those type codes for its own.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.rdb.reader import (
    EXPIRING_HASH,
    EXPIRING_HASHES,
    PACKED_EXPIRING_HASH,
    STREAM_4,
    STREAM_5,
    TIME_BYTES,
    VERY_LONG,
    RdbReader,
)
from raftkv.kv.rdb.skip import (
    FIELD_TTL_TYPES,
    check_dialect,
    counted,
    skip_producers,
    skip_stream,
    skip_string,
)

# Valkey's RDB version numbers start here.
VERSION_OF_VALKEY_MIN: Final = 80

_RC_HASH, _RC_PACKED_HASH = sorted(set(FIELD_TTL_TYPES) - EXPIRING_HASHES)
_HEAD: Final = bytes((EXPIRING_HASH,))
# Base time of a converted hash. Deadlines are stored as deadline - base + 1.
_BASE_MS: Final = (1).to_bytes(TIME_BYTES, "little")
_ANY: Final = 1 << 62


def to_supported_encoding(value: bytes, *, of_valkey: bool, items_max: int = _ANY) -> bytes:
    """Convert a value to an encoding that the store reads; return other values unchanged.

    Args:
        value: The type code followed by the complete value.
        of_valkey: The value was written by Valkey 9 or later.
        items_max: Maximum number of elements to convert.

    Raises:
        ProtocolError: The value is malformed.
        CommandError: The value has too many elements.
    """
    reader = RdbReader(value, bytes_max=0, items_max=items_max)
    code = reader.take(1)[0]
    check_dialect(code, of_valkey=of_valkey)
    if code == _RC_PACKED_HASH:
        return bytes((PACKED_EXPIRING_HASH,)) + bytes(TIME_BYTES) + value[1:]
    if code != _RC_HASH:
        return value
    # Release candidates stored absolute times, which equal relative ones for a base of 1.
    return _HEAD + _BASE_MS + (_fields_of_valkey(value, reader) if of_valkey else value[1:])


def has_producers(value: bytes) -> bool:
    """Whether a value is a stream with idempotent producers, which RESTORE drops.

    Raises:
        ProtocolError: The stream is malformed.
    """
    if value[0] not in (STREAM_4, STREAM_5):
        return False
    reader = RdbReader(value, bytes_max=0, items_max=_ANY)
    skip_stream(reader.take(1)[0], reader)
    return skip_producers(reader) > 0


def _fields_of_valkey(value: bytes, reader: RdbReader) -> bytes:
    """Convert a Valkey hash to Redis' layout, in which each deadline precedes its field."""
    fields = counted(reader)
    parts = [value[1 : reader.position]]
    for _ in fields:
        begin = reader.position
        skip_string(reader)
        skip_string(reader)
        field = value[begin : reader.position]
        deadline_ms = int.from_bytes(reader.take(TIME_BYTES), "little", signed=True)
        parts += (_length(max(deadline_ms, 0)), field)
    return b"".join((*parts, value[reader.position :]))


def _length(number: int) -> bytes:
    return bytes((VERY_LONG,)) + number.to_bytes(8, "big") if number else b"\0"
