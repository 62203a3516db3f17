"""Where a value of Redis ends, without reading what it is.

So a file can be cut into values that are read elsewhere, or not at all: those of modules, and
hashes whose fields have times to live. Used by cli.rdb_file.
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

# Source: src/rdb.h of Redis 7.4. Hashes whose fields have times to live, and their first forms.
MORTAL_FIELDS: Final = (22, 23, 24, 25)
# Of Redis 8.6: a stream with what its producers have sent behind it.
STREAM_4: Final = 26
_ID_BYTES: Final = 16
_TIME_BYTES: Final = 8
_DOUBLE_BYTES: Final = 8
# Lengths that stand for a score themselves begin here.
_SCORE_CODES: Final = 253


def pass_string(reader: Reader) -> None:
    """Pass over a string."""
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
        raise ProtocolError("a string is of no known kind")


def _pass_double(reader: Reader) -> None:
    reader.take(_DOUBLE_BYTES)


def _pass_score(reader: Reader) -> None:
    size = reader.take(1)[0]
    reader.take(size if size < _SCORE_CODES else 0)


def _pass_length(reader: Reader) -> None:
    read_length(reader)


# What one element has, of the encodings that begin with a number of elements.
_ELEMENTS: Final[dict[int, tuple[Callable[[Reader], None], ...]]] = {
    LIST: (pass_string,),
    SET: (pass_string,),
    HASH: (pass_string, pass_string),
    ZSET: (pass_string, _pass_double),
    ZSET_OF_TEXT: (pass_string, _pass_score),
    QUICKLIST: (pass_string,),
    QUICKLIST_2: (_pass_length, pass_string),
    22: (_pass_length, pass_string, pass_string),
    24: (_pass_length, pass_string, pass_string),
}
# In files of Valkey 9, which counts on from Redis 7.2 in its own way.
_ELEMENTS_OF_VALKEY: Final = {**_ELEMENTS, 22: (pass_string, pass_string, _pass_double)}


def pass_value(code: int, reader: Reader, *, of_valkey: bool = False) -> None:
    """Pass over a value.

    Args:
        code: Of its encoding.
        reader: Stands behind the code.
        of_valkey: Valkey 9 or later has written it.

    Raises:
        ProtocolError: The encoding is not known, or the data ends.
    """
    if code in (24, 25):
        reader.take(_TIME_BYTES)
    if code in PACKED or code in (STRING, 23, 25):
        pass_string(reader)
    elif code in _ELEMENTS:
        parts = (_ELEMENTS_OF_VALKEY if of_valkey else _ELEMENTS)[code]
        for _ in range(read_length(reader)):
            for pass_part in parts:
                pass_part(reader)
    elif code in (STREAM_1, STREAM_2, STREAM_3):
        _pass_stream(code, reader)
    elif code == STREAM_4:
        _pass_stream(STREAM_3, reader)
        _pass_producers(reader)
    elif code == MODULE:
        read_length(reader)
        pass_module_data(reader)
    else:
        raise ProtocolError(f"a value of the type {code}, which this version does not know")


def _pass_stream(code: int, reader: Reader) -> None:
    for _ in range(read_length(reader)):
        pass_string(reader)
        pass_string(reader)
    # Number of entries and last id; then first and highest removed id, and entries ever added.
    for _ in range(3 if code == STREAM_1 else 8):
        read_length(reader)
    for _ in range(read_length(reader)):
        pass_string(reader)
        for _ in range(2 if code == STREAM_1 else 3):
            read_length(reader)
        for _ in range(read_length(reader)):
            reader.take(_ID_BYTES + _TIME_BYTES)
            read_length(reader)
        for _ in range(read_length(reader)):
            pass_string(reader)
            reader.take(2 * _TIME_BYTES if code == STREAM_3 else _TIME_BYTES)
            for _ in range(read_length(reader)):
                reader.take(_ID_BYTES)


def _pass_producers(reader: Reader) -> None:
    read_length(reader)
    read_length(reader)
    for _ in range(read_length(reader)):
        pass_string(reader)
        for _ in range(read_length(reader)):
            pass_string(reader)
            read_length(reader)
            read_length(reader)
    read_length(reader)
    read_length(reader)


def pass_module_data(reader: Reader) -> None:
    """Pass over what a module has written, up to its end mark."""
    passes = {1: _pass_length, 2: _pass_length, 4: _pass_double, 5: pass_string}
    while kind := read_length(reader):
        if kind == 3:
            reader.take(4)
        elif kind in passes:
            passes[kind](reader)
        else:
            raise ProtocolError("the data of a module is not readable")
