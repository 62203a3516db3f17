"""Skips over RDB values without decoding them.

This lets cli.migrate.rdb_file split a file into values, including those that it cannot decode, such
as module values.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.errors import ProtocolError
from raftkv.kv.rdb.reader import (
    COMPRESSED,
    HASH,
    INTEGERS,
    LIST,
    MODULE,
    PACKED,
    QUICKLIST,
    QUICKLIST_2,
    SET,
    STREAM_1,
    STREAM_2,
    STREAM_3,
    STRING,
    ZSET,
    ZSET_OF_TEXT,
    Reader,
    read_head,
    read_length,
)

# Type codes of hashes with field TTLs, including release candidates. Source: src/rdb.h of Redis
# 7.4.
FIELD_TTL_TYPES: Final = (22, 23, 24, 25)
# Redis 8.6: a stream followed by its idempotent-producer state.
STREAM_4: Final = 26
_ID_BYTES: Final = 16
_TIME_BYTES: Final = 8
_DOUBLE_BYTES: Final = 8
# Lengths from here on encode the score itself (NaN or an infinity).
_SCORE_CODES: Final = 253


def skip_string(reader: Reader) -> None:
    length, is_special = read_head(reader)
    if not is_special:
        reader.take(length)
    elif length in INTEGERS:
        reader.take(INTEGERS[length])
    elif length == COMPRESSED:
        packed_size = read_length(reader)
        read_length(reader)
        reader.take(packed_size)
    else:
        raise ProtocolError("unknown string encoding")


def _skip_double(reader: Reader) -> None:
    reader.take(_DOUBLE_BYTES)


def _skip_score(reader: Reader) -> None:
    size = reader.take(1)[0]
    reader.take(size if size < _SCORE_CODES else 0)


def _skip_length(reader: Reader) -> None:
    read_length(reader)


# Layout of one element, for the encodings that start with an element count.
_ELEMENTS: Final[dict[int, tuple[Callable[[Reader], None], ...]]] = {
    LIST: (skip_string,),
    SET: (skip_string,),
    HASH: (skip_string, skip_string),
    ZSET: (skip_string, _skip_double),
    ZSET_OF_TEXT: (skip_string, _skip_score),
    QUICKLIST: (skip_string,),
    QUICKLIST_2: (_skip_length, skip_string),
    22: (_skip_length, skip_string, skip_string),
    24: (_skip_length, skip_string, skip_string),
}
# Valkey 9 assigns its own meaning to the type codes that were added after Redis 7.2.
_ELEMENTS_OF_VALKEY: Final = {**_ELEMENTS, 22: (skip_string, skip_string, _skip_double)}


def skip_value(code: int, reader: Reader, *, of_valkey: bool = False) -> None:
    """Skip a value.

    Args:
        code: Its RDB type code.
        reader: Positioned after the code.
        of_valkey: The value was written by Valkey 9 or later.

    Raises:
        ProtocolError: The type is unknown, or the data is truncated.
    """
    if code in (24, 25):
        reader.take(_TIME_BYTES)
    if code in PACKED or code in (STRING, 23, 25):
        skip_string(reader)
    elif code in _ELEMENTS:
        parts = (_ELEMENTS_OF_VALKEY if of_valkey else _ELEMENTS)[code]
        for _ in range(read_length(reader)):
            for skip_part in parts:
                skip_part(reader)
    elif code in (STREAM_1, STREAM_2, STREAM_3):
        _skip_stream(code, reader)
    elif code == STREAM_4:
        _skip_stream(STREAM_3, reader)
        _skip_producers(reader)
    elif code == MODULE:
        read_length(reader)
        skip_module_data(reader)
    else:
        raise ProtocolError(f"unknown RDB value type {code}")


def _skip_stream(code: int, reader: Reader) -> None:
    for _ in range(read_length(reader)):
        skip_string(reader)
        skip_string(reader)
    # Number of entries and last id; then first and highest removed id, and entries ever added.
    for _ in range(3 if code == STREAM_1 else 8):
        read_length(reader)
    for _ in range(read_length(reader)):
        skip_string(reader)
        for _ in range(2 if code == STREAM_1 else 3):
            read_length(reader)
        for _ in range(read_length(reader)):
            reader.take(_ID_BYTES + _TIME_BYTES)
            read_length(reader)
        for _ in range(read_length(reader)):
            skip_string(reader)
            reader.take(2 * _TIME_BYTES if code == STREAM_3 else _TIME_BYTES)
            for _ in range(read_length(reader)):
                reader.take(_ID_BYTES)


def _skip_producers(reader: Reader) -> None:
    read_length(reader)
    read_length(reader)
    for _ in range(read_length(reader)):
        skip_string(reader)
        for _ in range(read_length(reader)):
            skip_string(reader)
            read_length(reader)
            read_length(reader)
    read_length(reader)
    read_length(reader)


def skip_module_data(reader: Reader) -> None:
    """Skip module data up to its end marker."""
    skippers = {1: _skip_length, 2: _skip_length, 4: _skip_double, 5: skip_string}
    while kind := read_length(reader):
        if kind == 3:
            reader.take(4)
        elif kind in skippers:
            skippers[kind](reader)
        else:
            raise ProtocolError("malformed module data")
