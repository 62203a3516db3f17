"""Splits and joins encoded RESP values without decoding them.

This lets a node edit replies that another node has encoded.
"""

from __future__ import annotations

from raftkv.errors import ProtocolError

_LINES = b"+-:_#,("
_BULKS = b"$=!"
_ARRAYS = b"*~>"


def split_values(data: bytes) -> list[bytes]:
    """Split a sequence of complete RESP2 or RESP3 replies into encoded values.

    Raises:
        ProtocolError: The data is malformed or truncated.
    """
    values = []
    position = 0
    while position < len(data):
        start, position = position, _end_of(data, position)
        values.append(data[start:position])
    if position != len(data):
        raise ProtocolError("truncated RESP value")
    return values


def split_array(data: bytes) -> list[bytes]:
    """Split one non-null array into its encoded elements.

    Raises:
        ProtocolError: The data is not exactly one array.
    """
    end = data.find(b"\r\n")
    if data[:1] != b"*" or end < 0:
        raise ProtocolError("expected a RESP array")
    elements = split_values(data[end + 2 :])
    if len(elements) != _number(data[1:end]):
        raise ProtocolError("RESP array does not have its declared length")
    return elements


def join_array(elements: list[bytes]) -> bytes:
    """Build an array from encoded elements."""
    return b"*%d\r\n%b" % (len(elements), b"".join(elements))


def _end_of(data: bytes, position: int) -> int:
    """Return the position after the value that starts at `position`."""
    left = 1
    while left:
        kind = data[position : position + 1]
        end = data.find(b"\r\n", position)
        if not kind or end < 0:
            raise ProtocolError("truncated RESP array")
        size = b"" if kind in _LINES else data[position + 1 : end]
        position = end + 2
        left -= 1
        if kind in _BULKS:
            length = _number(size)
            position += length + 2 if length >= 0 else 0
        elif kind in _ARRAYS:
            left += max(0, _number(size))
        elif kind == b"%":
            left += 2 * _number(size)
        elif kind not in _LINES:
            raise ProtocolError(f"unknown RESP type {kind!r}")
    return position


def _number(text: bytes) -> int:
    if not text.removeprefix(b"-").isdigit():
        raise ProtocolError("a RESP length is not an integer")
    return int(text)
