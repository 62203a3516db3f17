"""Skips over RDB values without decoding them.

This lets an import split a file into values, including those that it cannot decode, such as module
values. Elements count against the `RdbReader`'s limit on items.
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
    STREAM_4,
    STREAM_5,
    STRING,
    TIME_BYTES,
    ZSET,
    ZSET_OF_TEXT,
    RdbReader,
    read_head,
    read_length,
)

# Type codes of hashes with field TTLs, including release candidates. Source: src/rdb.h of Redis
# 7.4.
FIELD_TTL_TYPES: Final = (22, 23, 24, 25)
# Redis 8.8: a sparse array.
ARRAY: Final = 28
# Valkey 9 shares the type codes up to Redis 7.2, and has one of its own.
VALKEY_HASH: Final = 22
UNKNOWN_TYPE: Final = "unknown RDB value type"
_ID_BYTES: Final = 16
_DOUBLE_BYTES: Final = 8
# Lengths from here on encode the score itself (NaN or an infinity).
_SCORE_CODES: Final = 253


def counted(reader: RdbReader) -> range:
    """Read the number of elements, and count them against the reader's item limit."""
    count = read_length(reader)
    reader.claim(count, 0)
    return range(count)


def skip_string(reader: RdbReader) -> None:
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
        raise ProtocolError(f"unknown string encoding {length:#x}")


def _skip_double(reader: RdbReader) -> None:
    reader.take(_DOUBLE_BYTES)


def _skip_score(reader: RdbReader) -> None:
    size = reader.take(1)[0]
    reader.take(size if size < _SCORE_CODES else 0)


# Layout of one element, for the encodings that start with an element count.
_ELEMENTS: Final[dict[int, tuple[Callable[[RdbReader], object], ...]]] = {
    LIST: (skip_string,),
    SET: (skip_string,),
    HASH: (skip_string, skip_string),
    ZSET: (skip_string, _skip_double),
    ZSET_OF_TEXT: (skip_string, _skip_score),
    QUICKLIST: (skip_string,),
    QUICKLIST_2: (read_length, skip_string),
    22: (read_length, skip_string, skip_string),
    24: (read_length, skip_string, skip_string),
}
_ELEMENTS_OF_VALKEY: Final = {**_ELEMENTS, VALKEY_HASH: (skip_string, skip_string, _skip_double)}
# The elements of an array by their tag: string, integer, float and short string.
_ARRAY_ELEMENTS: Final = {0: skip_string, 1: _skip_double, 2: _skip_double, 3: skip_string}


def check_dialect(code: int, *, of_valkey: bool) -> None:
    """Raise `ProtocolError` for a type code of Valkey that must not be read as one of Redis."""
    if of_valkey and code > VALKEY_HASH:
        raise ProtocolError(f"{UNKNOWN_TYPE} {code} of Valkey")


def skip_value(code: int, reader: RdbReader, *, of_valkey: bool = False) -> None:
    """Skip a value.

    Args:
        code: Its RDB type code.
        reader: Positioned after the code.
        of_valkey: The value was written by Valkey 9 or later.

    Raises:
        ProtocolError: The type is unknown, or the data is truncated.
    """
    check_dialect(code, of_valkey=of_valkey)
    if code in (24, 25):
        reader.take(TIME_BYTES)
    if code in PACKED or code in (STRING, 23, 25):
        skip_string(reader)
    elif code in _ELEMENTS:
        parts = (_ELEMENTS_OF_VALKEY if of_valkey else _ELEMENTS)[code]
        for _ in range(read_length(reader)):
            for skip_part in parts:
                skip_part(reader)
    elif code in (STREAM_1, STREAM_2, STREAM_3):
        skip_stream(code, reader)
    elif code in (STREAM_4, STREAM_5):
        skip_stream(code, reader)
        skip_producers(reader)
    elif code == ARRAY:
        _skip_array(reader)
    elif code == MODULE:
        read_length(reader)
        skip_module_data(reader)
    else:
        raise ProtocolError(f"{UNKNOWN_TYPE} {code}")


def skip_stream(code: int, reader: RdbReader) -> None:
    """Skip the entries and groups of a stream."""
    for _ in counted(reader):
        skip_string(reader)
        skip_string(reader)
    # Number of entries and last id; then first and highest removed id, and entries ever added.
    for _ in range(3 if code == STREAM_1 else 8):
        read_length(reader)
    for _ in counted(reader):
        _skip_group(code, reader)


def _skip_group(code: int, reader: RdbReader) -> None:
    skip_string(reader)
    for _ in range(2 if code == STREAM_1 else 3):
        read_length(reader)
    for _ in counted(reader):
        reader.take(_ID_BYTES + TIME_BYTES)
        read_length(reader)
    for _ in counted(reader):
        skip_string(reader)
        reader.take(2 * TIME_BYTES if code >= STREAM_3 else TIME_BYTES)
        reader.take(read_length(reader) * _ID_BYTES)
    if code == STREAM_5:
        reader.take(read_length(reader) * _ID_BYTES)


def skip_producers(reader: RdbReader) -> int:
    """Skip the state of a stream's idempotent producers; return their number."""
    read_length(reader)
    read_length(reader)
    producers = counted(reader)
    for _ in producers:
        skip_string(reader)
        for _ in counted(reader):
            skip_string(reader)
            read_length(reader)
            read_length(reader)
    read_length(reader)
    read_length(reader)
    return len(producers)


def _skip_array(reader: RdbReader) -> None:
    count = read_length(reader)
    if read_length(reader):
        read_length(reader)  # the position of the next insertion
    for _ in range(count):
        read_length(reader)
        tag = read_length(reader)
        if tag not in _ARRAY_ELEMENTS:
            raise ProtocolError(f"unknown array element type {tag}")
        _ARRAY_ELEMENTS[tag](reader)


def skip_module_data(reader: RdbReader) -> None:
    """Skip module data up to its end marker."""
    skippers = {1: read_length, 2: read_length, 4: _skip_double, 5: skip_string}
    while kind := read_length(reader):
        if kind == 3:
            reader.take(4)
        elif kind in skippers:
            skippers[kind](reader)
        else:
            raise ProtocolError("malformed module data")
