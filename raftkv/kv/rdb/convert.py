"""Converts RDB encodings that the store cannot read to equivalent ones that it can.

For hashes with field TTLs, Redis 7.4 has two encodings, its release candidates had two others, and
Valkey 9 reuses one of those type codes for its own. Redis 8.6 and 8.8 add data to streams.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import ProtocolError
from raftkv.kv.rdb.hash_expire import (
    EXPIRING_HASH,
    EXPIRING_HASHES,
    PACKED_EXPIRING_HASH,
    TIME_BYTES,
)
from raftkv.kv.rdb.reader import STREAM_3, VERY_LONG, Reader, read_length
from raftkv.kv.rdb.skip import (
    FIELD_TTL_TYPES,
    STREAM_4,
    STREAM_5,
    VALKEY_HASH,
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
# A consumer with an empty name that was never seen, without its pending entries.
_NOBODY: Final = bytes(1 + 2 * TIME_BYTES)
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
    reader = Reader(value, bytes_max=0, items_max=items_max)
    code = reader.take(1)[0]
    if of_valkey and code > VALKEY_HASH:
        raise ProtocolError(f"unknown RDB value type {code}")
    if code in (STREAM_4, STREAM_5):
        return _older_stream(value, reader)
    if code == _RC_PACKED_HASH:
        return bytes((PACKED_EXPIRING_HASH,)) + bytes(TIME_BYTES) + value[1:]
    if code != _RC_HASH:
        return value
    # Release candidates stored absolute times, which equal relative ones for a base of 1.
    return _HEAD + _BASE_MS + (_fields_of_valkey(value, reader) if of_valkey else value[1:])


def has_producers(value: bytes) -> bool:
    """Whether a valid value is a stream with idempotent producers, which the conversion drops."""
    if value[0] not in (STREAM_4, STREAM_5):
        return False
    reader = Reader(value, bytes_max=0, items_max=_ANY)
    skip_stream(reader.take(1)[0], reader)
    return skip_producers(reader) > 0


def _older_stream(value: bytes, reader: Reader) -> bytes:
    """Convert a Redis 8.6 or 8.8 stream to the older encoding, dropping idempotent producers.

    Pending entries without a consumer (after XNACK) go to a consumer with an empty name. Redis'
    XPENDING shows the same name for them, and any consumer can claim them at once.
    """
    parts = [bytes((STREAM_3,))]
    position = 1
    for start, released, end in skip_stream(value[0], reader):
        if end - released > 1:
            consumers = Reader(value[start:released], bytes_max=0, items_max=0)
            count = _length(read_length(consumers) + 1)
            parts += (value[position:start], count, value[start + consumers.position : released])
            parts += (_NOBODY, value[released:end])
        else:
            parts.append(value[position:released])
        position = end
    parts.append(value[position : reader.position])
    skip_producers(reader)
    if reader.position != len(value):
        raise ProtocolError("trailing bytes after the value")
    return b"".join(parts)


def _fields_of_valkey(value: bytes, reader: Reader) -> bytes:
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
