"""Converts RDB encodings that the store cannot read to equivalent ones that it can.

For hashes with field TTLs, Redis 7.4 has two encodings, its release candidates had two others, and
Valkey 9 reuses one of those type codes for its own. Redis 8.6 appends extra data to streams.
"""

from __future__ import annotations

from typing import Final

from raftkv.cli.migrate.rdb_values import FIELD_TTL_TYPES, STREAM_4, skip_string, skip_value
from raftkv.kv.rdb.hash_expire import (
    EXPIRING_HASH,
    EXPIRING_HASHES,
    PACKED_EXPIRING_HASH,
    TIME_BYTES,
)
from raftkv.kv.rdb.reader import STREAM_3, VERY_LONG, Reader, read_length

# Valkey's RDB version numbers start here.
VERSION_OF_VALKEY_MIN: Final = 80

_RC_HASH, _RC_PACKED_HASH = sorted(set(FIELD_TTL_TYPES) - EXPIRING_HASHES)
_HEAD: Final = bytes((EXPIRING_HASH,))
# Base time of a converted hash. Deadlines are stored as deadline - base + 1.
_BASE_MS: Final = (1).to_bytes(TIME_BYTES, "little")


def to_supported_encoding(value: bytes, *, of_valkey: bool) -> bytes:
    """Convert a value to an encoding that the store reads; return other values unchanged.

    Args:
        value: The type code followed by the complete value.
        of_valkey: The value was written by Valkey 9 or later.

    Raises:
        ProtocolError: The value is malformed.
    """
    code = value[0]
    if code == STREAM_4:
        # Drop the idempotent-producer state, which raftkv does not support.
        reader = Reader(value, bytes_max=0, items_max=0)
        reader.take(1)
        skip_value(STREAM_3, reader)
        return bytes((STREAM_3,)) + value[1 : reader.position]
    if code == _RC_PACKED_HASH:
        return bytes((PACKED_EXPIRING_HASH,)) + bytes(TIME_BYTES) + value[1:]
    if code != _RC_HASH:
        return value
    # Release candidates stored absolute times, which equal relative ones for a base of 1.
    return _HEAD + _BASE_MS + (_fields_of_valkey(value) if of_valkey else value[1:])


def _fields_of_valkey(value: bytes) -> bytes:
    """Move each field's deadline in front of the field."""
    reader = Reader(value, bytes_max=0, items_max=0)
    reader.take(1)
    count = read_length(reader)
    parts = [value[1 : reader.position]]
    for _ in range(count):
        begin = reader.position
        skip_string(reader)
        skip_string(reader)
        field = value[begin : reader.position]
        deadline_ms = int.from_bytes(reader.take(TIME_BYTES), "little", signed=True)
        parts += (_length(max(deadline_ms, 0)), field)
    return b"".join(parts)


def _length(number: int) -> bytes:
    return bytes((VERY_LONG,)) + number.to_bytes(8, "big") if number else b"\0"
