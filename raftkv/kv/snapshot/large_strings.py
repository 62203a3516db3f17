"""MessagePack encoding that does not copy long byte strings.

Copying several megabytes would delay other clients. So the encoding is returned as a list of byte
strings, with each long string as an item of its own. Joined, they equal the output of `msgspec`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from raftkv.kv.algorithms.long_string import LongString, String

# Larger containers are not searched: a long string is alone in its snapshot piece.
_ITEMS_MAX: Final = 8
_BIN_32: Final = struct.Struct(">BI")
_ENCODER: Final = msgspec.msgpack.Encoder()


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
