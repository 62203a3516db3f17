"""Reads values in Redis' RDB format, as in DUMP payloads and RDB files.

This module handles lengths, strings and value type codes. `listpack` decodes the compact encodings,
and `streams` the streams. Items are decoded in groups, so that the caller need not hold a whole
value.

The input is untrusted: memory and time are bounded by its size and by the `RdbReader`'s limits.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from itertools import chain
from math import isnan
from typing import Any, Final

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.algorithms.numbers import INT64_MAX, parse_double, parse_integer
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.commands.json.value import Document
from raftkv.kv.commands.lists import List
from raftkv.kv.commands.sets import Set
from raftkv.kv.commands.sorted_set_value import SortedSet
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb.cbor import json_of
from raftkv.kv.rdb.listpack import (
    GROUP_ITEMS_MAX,
    decompress,
    intset,
    listpack,
    ziplist,
    zipmap,
)
from raftkv.kv.state.collection import Collection

TOO_LARGE: Final = "ERR value exceeds limits.request_bytes_max when unpacked"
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
# Redis 8.6: a stream followed by its idempotent-producer state.
STREAM_4: Final = 26
# Redis 8.8: each group also lists the pending entries that XNACK took from their consumers.
STREAM_5: Final = 27
# Redis 7.4: hashes with field deadlines.
EXPIRING_HASH: Final = 24
PACKED_EXPIRING_HASH: Final = 25
EXPIRING_HASHES: Final = frozenset((EXPIRING_HASH, PACKED_EXPIRING_HASH))
# Size of the earliest deadline, which precedes the fields.
TIME_BYTES: Final = 8
# The first bytes of a JSON document: `MODULE`, and a 64-bit id of the name ReJSON-RL. The id's last
# byte follows, which is the encoding.
DOCUMENT_HEAD: Final = bytes.fromhex("07 81 45e25238df912c")
# Source: redisjson.rs of RedisJSON. Valkey writes JSON_TEXT, as Redis did before 8.8.
_JSON_TEXT_AND_INDEX, JSON_TEXT, _JSON_CBOR = 2, 3, 4
_READABLE_DOCUMENTS: Final = tuple(
    DOCUMENT_HEAD + bytes((one,)) for one in (_JSON_TEXT_AND_INDEX, JSON_TEXT, _JSON_CBOR)
)
# What precedes each field of a module's value.
MODULE_END, _MODULE_UNSIGNED, MODULE_STRING = 0, 2, 5
# Of a compressed document, this many bytes count as an item, both packed and unpacked. Otherwise a
# small payload could take longer to decode than the largest JSON.SET.
_COMPRESSED_ITEM_BYTES: Final = 8

# The codes of each type of collection. The first is its plain encoding, which `writer` prefers.
CODES: Final[dict[type[Collection], tuple[int, ...]]] = {
    List: (LIST, 10, QUICKLIST, QUICKLIST_2),
    Set: (SET, 11, 20),
    Hash: (HASH, 9, 13, 16, *EXPIRING_HASHES),
    SortedSet: (ZSET, ZSET_OF_TEXT, 12, 17),
    Stream: (STREAM_2, STREAM_1, STREAM_3, STREAM_4, STREAM_5),
    Document: (MODULE,),
}
_KINDS: Final = {STRING: "string"} | {code: one.type_name for one in CODES for code in CODES[one]}
# Encodings that pack the whole value into one string, and their decoders.
PACKED: Final[dict[int, Callable[[bytes], Iterator[list[bytes]]]]] = {
    9: zipmap, 10: ziplist, 11: intset, 12: ziplist, 13: ziplist, 16: listpack, 17: listpack,
    20: listpack,
}  # fmt: skip

# The first byte of a 32-bit length, of a 64-bit length and of an LZF-compressed string.
LONG: Final = 0x80
VERY_LONG: Final = 0x81
COMPRESSED: Final = 0xC3
# Size in bytes of an integer-encoded string, by its first byte.
INTEGERS: Final = {0xC0: 1, 0xC1: 2, 0xC2: 4}
_DOUBLE: Final = struct.Struct("<d")
# Length bytes of a text score that stand for special values.
_SCORES: Final = {253: float("nan"), 254: float("inf"), 255: float("-inf")}
_PLAIN_NODE: Final = 1
_PACKED_NODE: Final = 2


class RdbReader:
    """Reads a byte string sequentially, with limits on what it may expand to.

    Attributes:
        position: Number of bytes consumed.
    """

    __slots__ = ("_bytes_left", "_data", "_items_left", "position")

    def __init__(self, data: bytes, *, bytes_max: int, items_max: int) -> None:
        """Start at the beginning of `data`.

        Args:
            data: The serialized value.
            bytes_max: Maximum bytes produced by decompression and by expanding shared fields.
            items_max: Maximum number of strings in the value.
        """
        self._data = data
        self._bytes_left = bytes_max
        self._items_left = items_max
        self.position = 0

    def take(self, size: int) -> bytes:
        """Consume and return the next `size` bytes.

        Raises:
            ProtocolError: The data is truncated.
        """
        end = self.position + size
        data = self._data[self.position : end]
        if len(data) != size:
            raise ProtocolError("unexpected end of data")
        self.position = end
        return data

    def claim(self, items: int, size: int) -> None:
        """Count decoded items and bytes against the reader's limits.

        Raises:
            CommandError: A limit is exceeded.
        """
        self._items_left -= items
        self._bytes_left -= size
        if self._bytes_left < 0:
            raise CommandError(TOO_LARGE)
        if self._items_left < 0:
            raise CommandError(TOO_MANY)


def read_length(reader: RdbReader) -> int:
    """Read a length or other unsigned number, or raise `ProtocolError`."""
    length, is_special = read_head(reader)
    if is_special:
        raise ProtocolError("expected a length, found a string encoding")
    return length


def read_head(reader: RdbReader) -> tuple[int, bool]:
    """Read a length, or the marker of a specially encoded string.

    Returns:
        The number, and whether it is a marker, such as one of `INTEGERS` or `COMPRESSED`.

    Raises:
        ProtocolError: The data is truncated.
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


def read_string(reader: RdbReader) -> bytes:
    """Read a plain, integer-encoded or compressed string, or raise `ProtocolError`."""
    length, is_special = read_head(reader)
    if not is_special:
        return reader.take(length)
    if length in INTEGERS:
        return b"%d" % int.from_bytes(reader.take(INTEGERS[length]), "little", signed=True)
    if length != COMPRESSED:
        raise ProtocolError(f"unknown string encoding {length:#x}")
    packed_size, size = read_length(reader), read_length(reader)
    data = reader.take(packed_size)
    reader.claim(0, size)
    return decompress(data, size)


def kind_of(value: bytes) -> str:
    """Return the TYPE name of a value that begins with its code; empty if the store lacks it."""
    if value[0] == MODULE and not value.startswith(_READABLE_DOCUMENTS):
        return ""
    return _KINDS.get(value[0], "")


def open_value(value: bytes) -> tuple[int, RdbReader]:
    """Return a value's type code, and a reader without limits for the rest; not for requests."""
    reader = RdbReader(value, bytes_max=1 << 62, items_max=1 << 62)
    return reader.take(1)[0], reader


def read_items(code: int, reader: RdbReader) -> Iterator[Any]:
    """Read the value that follows a type code, of any of the store's types except stream.

    Returns:
        The string; elements of a list or set; alternating fields and values; alternating members
        and scores; or for `EXPIRING_HASHES` each field, its value and its deadline (0 for none).
        For a document, its text, which is neither validated nor canonical.

    Raises:
        ProtocolError: The value is malformed.
    """
    if code in EXPIRING_HASHES:
        return iter(_expiring_hash(code, reader))
    if code == MODULE:
        return iter([_document(reader)])
    return chain.from_iterable(_groups(code, reader))


def _groups(code: int, reader: RdbReader) -> Iterator[list[Any]]:
    groups = _packed_groups(code, reader) if code in PACKED else _plain_groups(code, reader)
    is_ranked = _KINDS[code] == "zset"
    for group in groups:
        reader.claim(len(group), 0)
        if is_ranked:
            group[1::2] = map(_checked_score, group[1::2])
        yield group


def _packed_groups(code: int, reader: RdbReader) -> Iterator[list[Any]]:
    is_paired = _KINDS[code] in ("hash", "zset")
    for group in PACKED[code](read_string(reader)):
        if is_paired and len(group) % 2:
            raise ProtocolError("the last field or member has no value")
        yield group


def _plain_groups(code: int, reader: RdbReader) -> Iterator[list[Any]]:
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
        group_size = min(count, GROUP_ITEMS_MAX // 2)
        count -= group_size
        if read_second is None:
            yield [read_string(reader) for _ in range(group_size)]
        else:
            reads = (read_string, read_second)
            yield [read(reader) for _ in range(group_size) for read in reads]


def _node(code: int, reader: RdbReader) -> Iterator[list[bytes]]:
    """Read one node of a quicklist."""
    if code == QUICKLIST:
        yield from ziplist(read_string(reader))
        return
    container = read_length(reader)
    if container == _PLAIN_NODE:
        yield [read_string(reader)]
    elif container == _PACKED_NODE:
        yield from listpack(read_string(reader))
    else:
        raise ProtocolError(f"unknown quicklist container type {container}")


def _read_double(reader: RdbReader) -> float:
    number: float = _DOUBLE.unpack(reader.take(8))[0]
    return number


def _read_score(reader: RdbReader) -> float | bytes:
    size = reader.take(1)[0]
    return _SCORES[size] if size in _SCORES else reader.take(size)


def _checked_score(score: float | bytes) -> float:
    """Convert a score, which may be text, to a float; reject NaN."""
    number = parse_double(score) if isinstance(score, bytes) else score
    if number is None or isnan(number):
        raise ProtocolError("a score is not a number")
    # Negative zero becomes zero, as in Redis' small sorted sets.
    return number + 0.0


def _expiring_hash(code: int, reader: RdbReader) -> list[Any]:
    first_ms = int.from_bytes(reader.take(TIME_BYTES), "little")
    items: list[Any] = []
    if code == PACKED_EXPIRING_HASH:
        items += chain.from_iterable(listpack(read_string(reader)))
        reader.claim(len(items), 0)
        if len(items) % 3:
            raise ProtocolError("the last hash field lacks its value or expire time")
        items[2::3] = map(parse_integer, items[2::3])
    else:
        for _ in range(read_length(reader)):
            reader.claim(3, 0)
            # The offset from the earliest deadline, plus one; 0 for none.
            later_ms = read_length(reader)
            deadline_ms = first_ms + later_ms - 1 if later_ms else 0
            items += (read_string(reader), read_string(reader), deadline_ms)
    if not all(one is not None and 0 <= one <= INT64_MAX for one in items[2::3]):
        raise ProtocolError("invalid expire time of a hash field")
    return items


def _document(reader: RdbReader) -> bytes:
    encoding = read_length(reader) & 0xFF
    data = _module_string(reader)
    if encoding == _JSON_TEXT_AND_INDEX:
        _expect_field(_MODULE_UNSIGNED, reader)
        # The key and the name of an index, which Redis also discards.
        for _ in range(2 if read_length(reader) else 0):
            _module_string(reader)
    _expect_field(MODULE_END, reader)
    return json_of(data, reader.claim) if encoding == _JSON_CBOR else data


def _module_string(reader: RdbReader) -> bytes:
    _expect_field(MODULE_STRING, reader)
    start = reader.position
    if reader.take(1)[0] == COMPRESSED:
        reader.claim((read_length(reader) + read_length(reader)) // _COMPRESSED_ITEM_BYTES, 0)
    reader.position = start
    return read_string(reader)


def _expect_field(kind: int, reader: RdbReader) -> None:
    if read_length(reader) != kind:
        raise ProtocolError("malformed module data")
