"""Values in encodings that the store does not read, in others that say the same.

For hashes whose fields have times to live, Redis 7.4 has two encodings, its release candidates had
two others, and Valkey 9 has one with a code of those. Streams of Redis 8.6 have more behind them.
Used by what reads keys of a Redis.
"""

from __future__ import annotations

from typing import Final

from raftkv.cli.migrate.rdb_values import MORTAL_FIELDS, STREAM_4, pass_string, pass_value
from raftkv.kv.rdb.hash_expire import MORTAL_HASH, MORTAL_HASHES, PACKED_MORTAL_HASH, TIME_BYTES
from raftkv.kv.rdb.reader import STREAM_3, VERY_LONG, Reader, read_length

# Valkey counts its versions of files and dumps from here on.
VERSION_OF_VALKEY_MIN: Final = 80

_OF_CANDIDATE, _PACKED_OF_CANDIDATE = sorted(set(MORTAL_FIELDS) - MORTAL_HASHES)
_HEAD: Final = bytes((MORTAL_HASH,))
# Deadlines are told by how much later than this they are, and one more.
_FIRST_MS: Final = (1).to_bytes(TIME_BYTES, "little")


def in_known_form(value: bytes, *, of_valkey: bool) -> bytes:
    """Return a value in an encoding that the store reads, or as it is where there is none.

    Args:
        value: Whole, behind the code of its encoding.
        of_valkey: Valkey 9 or later has written it.

    Raises:
        ProtocolError: It is not readable.
    """
    code = value[0]
    if code == STREAM_4:
        # What producers have sent, so that they may send it again, has no place here.
        reader = Reader(value, bytes_max=0, items_max=0)
        reader.take(1)
        pass_value(STREAM_3, reader)
        return bytes((STREAM_3,)) + value[1 : reader.position]
    if code == _PACKED_OF_CANDIDATE:
        return bytes((PACKED_MORTAL_HASH,)) + bytes(TIME_BYTES) + value[1:]
    if code != _OF_CANDIDATE:
        return value
    # Candidates had whole times, which are as much later than the first, and one more.
    return _HEAD + _FIRST_MS + (_fields_of_valkey(value) if of_valkey else value[1:])


def _fields_of_valkey(value: bytes) -> bytes:
    """Put the deadlines of fields in front of them."""
    reader = Reader(value, bytes_max=0, items_max=0)
    reader.take(1)
    count = read_length(reader)
    parts = [value[1 : reader.position]]
    for _ in range(count):
        begin = reader.position
        pass_string(reader)
        pass_string(reader)
        field = value[begin : reader.position]
        deadline_ms = int.from_bytes(reader.take(TIME_BYTES), "little", signed=True)
        parts += (_length(max(deadline_ms, 0)), field)
    return b"".join(parts)


def _length(number: int) -> bytes:
    return bytes((VERY_LONG,)) + number.to_bytes(8, "big") if number else b"\0"
