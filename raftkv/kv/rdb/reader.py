"""Values as Redis writes them into its dumps and files (RDB), of all versions up to 7.2.

Owns lengths, strings and which encoding a value has; `redis_packed` has the small collections in
one string, `redis_streams` the streams. A value comes in groups of items, so that whoever reads
one need not hold all of it.

Believes nothing: memory and time are bounded by the bytes that there are, and by what the reader
allows.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from math import isnan
from typing import Any, Final

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.rdb.listpack import (
    ITEMS_TOGETHER,
    decompress,
    intset,
    listpack,
    ziplist,
    zipmap,
)

TOO_LARGE: Final = "ERR value is larger than limits.request_bytes_max when it is unpacked"
TOO_MANY: Final = "ERR value has more elements than limits.request_arguments_max"

# Source: src/rdb.h of Redis.
STRING: Final = 0
LIST: Final = 1
SET: Final = 2
ZSET_OF_TEXT: Final = 3
HASH: Final = 4
ZSET: Final = 5
MODULE: Final = 7
QUICKLIST: Final = 14
QUICKLIST_2: Final = 18
STREAM_1: Final = 15
STREAM_2: Final = 19
STREAM_3: Final = 21

# What the codes of values stand for, as TYPE answers.
KINDS: Final = {
    STRING: "string", LIST: "list", SET: "set", ZSET_OF_TEXT: "zset", HASH: "hash", ZSET: "zset",
    9: "hash", 10: "list", 11: "set", 12: "zset", 13: "hash", QUICKLIST: "list",
    STREAM_1: "stream", 16: "hash", 17: "zset", QUICKLIST_2: "list", STREAM_2: "stream",
    20: "set", STREAM_3: "stream",
}  # fmt: skip
# Those that are one packed string.
PACKED: Final[dict[int, Callable[[bytes], Iterator[list[bytes]]]]] = {
    9: zipmap, 10: ziplist, 11: intset, 12: ziplist, 13: ziplist, 16: listpack, 17: listpack,
    20: listpack,
}  # fmt: skip

# First byte of a length of 32 or 64 bits, and of strings that are kept as something else.
LONG: Final = 0x80
VERY_LONG: Final = 0x81
COMPRESSED: Final = 0xC3
# Bytes of a string that is kept as an integer, by its code.
INTEGERS: Final = {0xC0: 1, 0xC1: 2, 0xC2: 4}
_DOUBLE: Final = struct.Struct("<d")
# Lengths of the text of a score that stand for these themselves.
_SCORES: Final = {253: float("nan"), 254: float("inf"), 255: float("-inf")}
_PLAIN_NODE: Final = 1
_PACKED_NODE: Final = 2


class Reader:
    """Bytes that are read once, from front to back.

    Attributes:
        position: How many were read.
    """

    __slots__ = ("_bytes_left", "_data", "_items_left", "position")

    def __init__(self, data: bytes, *, bytes_max: int, items_max: int) -> None:
        """Take all bytes.

        Args:
            data: Of a value.
            bytes_max: What may come of compressed and shared parts.
            items_max: Strings that the value may have.
        """
        self._data = data
        self._bytes_left = bytes_max
        self._items_left = items_max
        self.position = 0

    def take(self, size: int) -> bytes:
        """Return the next bytes.

        Raises:
            ProtocolError: There are not so many.
        """
        end = self.position + size
        data = self._data[self.position : end]
        if len(data) != size:
            raise ProtocolError("the data ends too early")
        self.position = end
        return data

    def claim(self, items: int, size: int) -> None:
        """Count what is made of the bytes.

        Raises:
            CommandError: It is more than the value may have.
        """
        self._items_left -= items
        self._bytes_left -= size
        if self._bytes_left < 0:
            raise CommandError(TOO_LARGE)
        if self._items_left < 0:
            raise CommandError(TOO_MANY)


def read_length(reader: Reader) -> int:
    """Read a length or another number that is not negative.

    Raises:
        ProtocolError: There is none.
    """
    length, is_special = read_head(reader)
    if is_special:
        raise ProtocolError("a length was expected")
    return length


def read_head(reader: Reader) -> tuple[int, bool]:
    """Read a length, or the code of a string that is kept as something else.

    Returns:
        The number, and whether it is such a code: one of `INTEGERS`, or `COMPRESSED`.

    Raises:
        ProtocolError: The data ends.
    """
    first = reader.take(1)[0]
    if first < 0x40:
        return first, False
    if first < 0x80:
        return (first & 63) << 8 | reader.take(1)[0], False
    if first == LONG:
        return int.from_bytes(reader.take(4), "big"), False
    if first == VERY_LONG:
        return int.from_bytes(reader.take(8), "big"), False
    return first, True


def read_string(reader: Reader) -> bytes:
    """Read a string.

    Raises:
        ProtocolError: There is none.
    """
    length, is_special = read_head(reader)
    if not is_special:
        return reader.take(length)
    if length in INTEGERS:
        return b"%d" % int.from_bytes(reader.take(INTEGERS[length]), "little", signed=True)
    if length != COMPRESSED:
        raise ProtocolError("a string is of no known kind")
    packed_size, size = read_length(reader), read_length(reader)
    data = reader.take(packed_size)
    reader.claim(0, size)
    return decompress(data, size)


def groups_of(code: int, reader: Reader) -> Iterator[list[Any]]:
    """Read a value that is no stream.

    Args:
        code: Of its encoding; one of `KINDS`.
        reader: Stands behind the code.

    Yields:
        Some items at a time: the string; the elements of a list or set; fields and values;
        members and scores.

    Raises:
        ProtocolError: It is not readable.
    """
    groups = _packed_groups(code, reader) if code in PACKED else _plain_groups(code, reader)
    is_ranked = KINDS[code] == "zset"
    for group in groups:
        reader.claim(len(group), 0)
        if is_ranked:
            group[1::2] = map(_checked_score, group[1::2])
        yield group


def _packed_groups(code: int, reader: Reader) -> Iterator[list[Any]]:
    is_paired = KINDS[code] in ("hash", "zset")
    for group in PACKED[code](read_string(reader)):
        if is_paired and len(group) % 2:
            raise ProtocolError("the last field or member has no value")
        yield group


def _plain_groups(code: int, reader: Reader) -> Iterator[list[Any]]:
    if code == STRING:
        yield [read_string(reader)]
        return
    count = read_length(reader)
    if code in (QUICKLIST, QUICKLIST_2):
        for _ in range(count):
            yield from _node(code, reader)
        return
    read_second = {HASH: read_string, ZSET: _read_double, ZSET_OF_TEXT: _read_score}.get(code)
    while count:
        together = min(count, ITEMS_TOGETHER // 2)
        count -= together
        if read_second is None:
            yield [read_string(reader) for _ in range(together)]
        else:
            reads = (read_string, read_second)
            yield [read(reader) for _ in range(together) for read in reads]


def _node(code: int, reader: Reader) -> Iterator[list[bytes]]:
    """Read a part of a long list."""
    if code == QUICKLIST:
        yield from ziplist(read_string(reader))
        return
    container = read_length(reader)
    if container == _PLAIN_NODE:
        yield [read_string(reader)]
    elif container == _PACKED_NODE:
        yield from listpack(read_string(reader))
    else:
        raise ProtocolError("a part of a list is of no known kind")


def _read_double(reader: Reader) -> float:
    number: float = _DOUBLE.unpack(reader.take(8))[0]
    return number


def _read_score(reader: Reader) -> float | bytes:
    size = reader.take(1)[0]
    return _SCORES[size] if size in _SCORES else reader.take(size)


def _checked_score(score: float | bytes) -> float:
    """Return a score that may come as text."""
    number = parse_double(score) if isinstance(score, bytes) else score
    if number is None or isnan(number):
        raise ProtocolError("a score is not a number")
    # A negative zero becomes a plain one, as in the small sorted sets of Redis.
    return number + 0.0
