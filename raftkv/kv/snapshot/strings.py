"""Encodes the strings of a snapshot: short ones a block at a time, long ones without a copy.

The keys of a bucket are scattered over the whole heap. In a large store, every pass over a thousand
of them misses the processor's caches again, so each small block is measured and encoded before the
next one is touched. Blocks do not show in the output.

Copying several megabytes would delay other clients. So the encoding is returned as a list of byte
strings, with each long string as an item of its own. Joined, they equal the output of `msgspec`.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate, islice
from operator import add
from typing import Any, Final

import msgspec

from raftkv.kv.algorithms.long_string import LongString, String
from raftkv.kv.state.entries import Bucket

# Keys per block. At three million keys, blocks of 1,024 take a quarter longer.
BLOCK_KEYS: Final = 128

# Entries in key order, and the length of each value.
type Block = tuple[Bucket, list[int]]
# A section's map of entries, which may be encoded already; its number of keys; and its bytes.
type Content = tuple[Bucket | msgspec.Raw, int, int]

# MessagePack's map header is one byte up to this many entries, and three bytes up to 65,535.
_SHORT_MAP_MAX: Final = 15

# Larger containers are not searched: a long string is alone in its snapshot piece.
_ITEMS_MAX: Final = 8
_BIN_32: Final = struct.Struct(">BI")
_ENCODER: Final = msgspec.msgpack.Encoder()


def string_sections(
    blocks: Iterable[Block], encoder: msgspec.msgpack.Encoder, keys_max: int, bytes_max: int
) -> Iterator[Content]:
    """Join and cut blocks into sections that are as long as the limits allow.

    An entry above `bytes_max` gets a section of its own, which is not encoded.
    """
    section = _Section(encoder)
    for entries, lengths in blocks:
        size = sum(map(len, entries)) + sum(lengths)
        while section.count + len(entries) > keys_max or section.size + size > bytes_max:
            totals = list(accumulate(map(add, map(len, entries), lengths, strict=False)))
            count = min(keys_max - section.count, bisect_right(totals, bytes_max - section.size))
            if count or not section.count:
                count = max(1, count)
                items = iter(entries.items())
                section.add(dict(islice(items, count)), totals[count - 1])
                entries, lengths, size = dict(items), lengths[count:], size - totals[count - 1]
            yield section.content()
            section = _Section(encoder)
        if entries:
            section.add(entries, size)
    if section.count:
        yield section.content()


class _Section:
    """The blocks of one section; all but the last are encoded.

    Attributes:
        count: Number of keys.
        size: Bytes of the keys and values.
    """

    __slots__ = ("_encoded", "_encoder", "_last", "count", "size")

    def __init__(self, encoder: msgspec.msgpack.Encoder) -> None:
        self._encoder = encoder
        self._encoded: list[memoryview] = []
        self._last: Bucket = {}
        self.count = self.size = 0

    def add(self, entries: Bucket, size: int) -> None:
        if self._last:
            self._encode_last()
        self._last = entries
        self.count += len(entries)
        self.size += size

    def content(self) -> Content:
        if not self._encoded:
            return self._last, self.count, self.size
        self._encode_last()
        return msgspec.Raw(b"".join((_header(self.count), *self._encoded))), self.count, self.size

    def _encode_last(self) -> None:
        encoded = memoryview(self._encoder.encode(self._last))
        self._encoded.append(encoded[len(_header(len(self._last))) :])


def _header(count: int) -> bytes:
    return bytes((0x80 + count,)) if count <= _SHORT_MAP_MAX else b"\xde" + count.to_bytes(2)


def holds_long(value: Any, bytes_min: int) -> bool:
    """Whether the value contains a byte string longer than `bytes_min`."""
    kind = type(value)
    if kind is bytes or kind is LongString:
        return len(value) > bytes_min
    if (kind is list or kind is tuple) and len(value) <= _ITEMS_MAX:
        return any(holds_long(item, bytes_min) for item in value)
    return kind is dict and len(value) == 1 and holds_long([*value.values()], bytes_min)


def encode_around(value: Any, bytes_min: int) -> list[String]:
    """Return the encoding as a list in which strings longer than `bytes_min` are not copied.

    `bytes_min` must be at least 65535, because these strings get a 32-bit length.
    """
    parts: list[String] = []
    around = b""
    for part in _encoded(value, bytes_min):
        if len(part) > bytes_min:
            parts += [around, part]
            around = b""
        else:
            around += bytes(part)
    return [*parts, around]


def _encoded(value: Any, bytes_min: int) -> Iterator[String]:
    if not holds_long(value, bytes_min):
        yield _ENCODER.encode(value)
    elif type(value) is bytes or type(value) is LongString:
        yield _BIN_32.pack(0xC6, len(value))
        yield value
    elif type(value) is dict:
        yield b"\x81"
        for key, item in value.items():
            yield _ENCODER.encode(key)
            yield from _encoded(item, bytes_min)
    else:
        yield bytes((0x90 + len(value),))
        for item in value:
            yield from _encoded(item, bytes_min)
