"""Converts a document that Redis has saved as CBOR (RFC 8949) to JSON text.

Redis writes only definite lengths, and packs arrays of numbers as the little-endian typed arrays of
RFC 8746. The text is written directly, since a tree of objects would take far more memory.
"""

from __future__ import annotations

import codecs
import struct
from collections.abc import Callable
from math import frexp, isfinite, ldexp, nextafter
from typing import Final

import msgspec

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.json.limits import DEPTH_MAX, DOCUMENT_BYTES_MAX, TOO_DEEP, TOO_LARGE, WINDOW_BYTES

_UNSIGNED, _NEGATIVE, _BYTES, _TEXT, _ARRAY, _MAP, _TAG = range(7)
# By the first byte of an item.
_LITERALS: Final = {0xF4: b"false", 0xF5: b"true", 0xF6: b"null"}
_FLOATS: Final = {0xF9: struct.Struct(">e"), 0xFA: struct.Struct(">f"), 0xFB: struct.Struct(">d")}
# The last tag is Redis' own. Source: src/cbor.rs of RedisJSON/ijson.
_FLOAT_16, _FLOAT_32, _BFLOAT_16 = 84, 85, 0x10000
# The `struct` format of an element, by the tag of its array.
_ELEMENTS: Final = {
    64: "B", 69: "H", 70: "I", 71: "Q", 72: "b", 77: "h", 78: "i", 79: "q", 86: "d",
    _FLOAT_16: "e", _FLOAT_32: "f", _BFLOAT_16: "H",
}  # fmt: skip
# The significant bits of the floats below doubles, and the exponent of their smallest value.
_PRECISIONS: Final = {_FLOAT_16: (11, -24), _FLOAT_32: (24, -149), _BFLOAT_16: (8, -133)}
# Such a float, and a typed array itself, take about as long to convert as this many other items.
_SLOW_ITEMS: Final = 8

_encode: Final = msgspec.json.Encoder().encode


def json_of(data: bytes, claim: Callable[[int, int], None]) -> bytes:
    """Return the text, which may not be canonical; `claim` is that of an `RdbReader`.

    Raises:
        ProtocolError: The data is malformed, or has an item that JSON lacks.
        CommandError: A limit is exceeded.
    """
    converter = _Converter(data, claim)
    try:
        converter.write_item(0)
    except UnicodeDecodeError:
        raise ProtocolError("a CBOR string is not UTF-8") from None
    if converter.position != len(data):
        raise ProtocolError("trailing bytes after the CBOR item")
    return bytes(converter.output)


class _Converter:
    def __init__(self, data: bytes, claim: Callable[[int, int], None]) -> None:
        self._data = data
        self._claim = claim
        self.position = 0
        self.output = bytearray()

    def _take(self, size: int) -> bytes:
        self.position += size
        if self.position > len(self._data):
            raise ProtocolError("unexpected end of CBOR data")
        return self._data[self.position - size : self.position]

    def _argument(self, first: int) -> int:
        if (short := first & 31) > 27:
            raise ProtocolError("a CBOR item has no definite length")
        return short if short < 24 else int.from_bytes(self._take(1 << short - 24), "big")

    def _content(self, major: int) -> bytes:
        """Read a string that must have this major type."""
        first = self._take(1)[0]
        if first >> 5 != major:
            raise ProtocolError("expected a CBOR string")
        return self._take(self._argument(first))

    def _write(self, text: bytes) -> None:
        self.output += text
        if len(self.output) > DOCUMENT_BYTES_MAX:
            raise CommandError(TOO_LARGE)

    def write_item(self, level: int) -> None:
        first = self._take(1)[0]
        if first in _FLOATS:
            # As in Redis, infinities and NaN become null.
            self._write(_encode(_FLOATS[first].unpack(self._take(_FLOATS[first].size))[0]))
            return
        major, argument = first >> 5, self._argument(first)
        if major <= _NEGATIVE:
            self._write(b"%d" % (argument if major == _UNSIGNED else ~argument))
        elif major == _TEXT:
            self._write_string(self._take(argument))
        elif major in (_ARRAY, _MAP):
            self._write_container(argument, level + 1, is_map=major == _MAP)
        elif major == _TAG and argument in _ELEMENTS:
            self._write_typed_array(argument, self._content(_BYTES))
        elif first in _LITERALS:
            self._write(_LITERALS[first])
        else:
            raise ProtocolError(f"unsupported CBOR item {first:#x}")

    def _write_string(self, content: bytes) -> None:
        if len(content) <= WINDOW_BYTES:
            self._write(_encode(content.decode()))
            return
        windows = (content[at : at + WINDOW_BYTES] for at in range(0, len(content), WINDOW_BYTES))
        self.output += b'"'
        for characters in codecs.iterdecode(windows, "utf-8"):
            self._write(_encode(characters)[1:-1])
        self.output += b'"'

    def _write_container(self, count: int, level: int, *, is_map: bool) -> None:
        if level > DEPTH_MAX:
            raise CommandError(TOO_DEEP)
        self._claim(2 * count if is_map else count, 0)
        self.output += b"{" if is_map else b"["
        for index in range(count):
            if index:
                self.output += b","
            if is_map:
                self._write_string(self._content(_TEXT))
                self.output += b":"
            self.write_item(level)
        self._write(b"}" if is_map else b"]")

    def _write_typed_array(self, tag: int, content: bytes) -> None:
        size = struct.calcsize("<" + _ELEMENTS[tag])
        if len(content) % size:
            raise ProtocolError("a typed array ends within an element")
        element_items = _SLOW_ITEMS if tag in _PRECISIONS else 1
        self._claim(_SLOW_ITEMS + len(content) // size * element_items, 0)
        self.output += b"["
        for start in range(0, len(content), WINDOW_BYTES):
            count = min(len(content) - start, WINDOW_BYTES) // size
            numbers = struct.unpack_from(f"<{count}{_ELEMENTS[tag]}", content, start)
            if tag == _BFLOAT_16:  # the upper half of a 32-bit float
                widened = struct.pack(f"<{count}I", *[one << 16 for one in numbers])
                numbers = struct.unpack(f"<{count}f", widened)
            if tag in _PRECISIONS:
                numbers = tuple([_shortest(one, tag) for one in numbers])
            self._write(b"," * (start > 0) + _encode(numbers)[1:-1])
        self._write(b"]")


def _shortest(number: float, tag: int) -> float:
    """Return what JSON.GET shows in Redis: the fewest digits that identify the float in its type.

    Of 16-bit floats, it shows whole numbers exactly, and rounds ties away from zero.
    """
    if not isfinite(number) or (tag != _FLOAT_32 and number.is_integer()):
        return number
    bits, lowest = _PRECISIONS[tag]
    shown = number if tag == _FLOAT_32 else nextafter(number, 2 * number)
    # A normal 32-bit float keeps any six digits, so fewer need not be tried.
    for digits in range(6 if tag == _FLOAT_32 and abs(number) > 1e-37 else 1, 10):
        rounded = float(f"{shown:.{digits}g}")
        step = ldexp(1, max(frexp(rounded)[1] - bits, lowest))
        if round(rounded / step) * step == number:
            return rounded
    return number
