"""MessagePack of values that hold a long byte string, without a copy of that.

To copy some megabytes into fresh memory takes longer than other clients should wait. So the
encoding is given as a list of byte strings: what is around the long one, and itself. Joined they
are what the encoder of `msgspec` makes. Pure. Used by `image`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any, Final

import msgspec

# Containers with more items hold none: what is long is alone in its piece of an image.
_ITEMS_MAX: Final = 8
_BIN_32: Final = struct.Struct(">BI")
_ENCODER: Final = msgspec.msgpack.Encoder()


def holds_long(value: Any, bytes_min: int) -> bool:
    """Whether a byte string of more than so many bytes is in a value."""
    kind = type(value)
    if kind is bytes:
        return len(value) > bytes_min
    if (kind is list or kind is tuple) and len(value) <= _ITEMS_MAX:
        return any(holds_long(item, bytes_min) for item in value)
    return kind is dict and len(value) == 1 and holds_long([*value.values()], bytes_min)


def encode_around(value: Any, bytes_min: int) -> list[bytes]:
    """Return the encoding in byte strings, of which those that are long are not copied.

    Args:
        value: Holds some, each with more bytes than fit two bytes of length.
        bytes_min: See `holds_long`.
    """
    parts: list[bytes] = []
    around = b""
    for part in _encoded(value, bytes_min):
        if len(part) > bytes_min:
            parts += [around, part]
            around = b""
        else:
            around += part
    return [*parts, around]


def _encoded(value: Any, bytes_min: int) -> Iterator[bytes]:
    if not holds_long(value, bytes_min):
        yield _ENCODER.encode(value)
    elif type(value) is bytes:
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
