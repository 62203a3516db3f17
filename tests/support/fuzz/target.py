"""The definition of a fuzz target, and helpers that turn bytes into structured input.

A target is a function of bytes that feeds one parser. It asserts that only documented errors are
raised, that limits hold, and that accepted input survives a round trip. It runs both under
Hypothesis (test_targets) and under coverage guidance (`guided`).
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from raftkv.encoding.framing import HEADER_SIZE, MAGIC

_LENGTH = struct.Struct("<I")


@dataclass(frozen=True)
class Target:
    """One parser under test.

    Attributes:
        run: Raises if and only if a guarantee is violated.
        seeds: Builds the valid inputs to start from.
    """

    run: Callable[[bytes], None]
    seeds: Callable[[], list[bytes]]


class Script:
    """Reads choices from the input; past its end, every choice is 0 or empty."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def __bool__(self) -> bool:
        return self._position < len(self._data)

    def number(self, size: int = 1) -> int:
        return int.from_bytes(self._take(size), "little")

    def some(self) -> bytes:
        """Read a byte string with a two-byte length prefix."""
        return self._take(self.number(2))

    def rest(self) -> bytes:
        return self._take(len(self._data))

    def _take(self, size: int) -> bytes:
        first, self._position = self._position, self._position + size
        return self._data[first : self._position]


def some(data: bytes) -> bytes:
    """Write what `Script.some` reads."""
    return len(data).to_bytes(2, "little") + data


def chunks(data: bytes, size: int) -> Iterator[bytes]:
    """Split into chunks of `size` bytes; 0 means one chunk."""
    if size == 0:
        if data:
            yield data
        return
    for position in range(0, len(data), size):
        yield data[position : position + size]


def frame_ends(data: bytes | bytearray) -> Iterator[tuple[int, int]]:
    """Yield the start and end of every apparent frame that fits in the data."""
    position = data.find(MAGIC)
    while position >= 0 and position + HEADER_SIZE <= len(data):
        (length,) = _LENGTH.unpack_from(data, position + 8)
        end = position + HEADER_SIZE + length
        if end <= len(data):
            yield position, end
            position = data.find(MAGIC, end)
        else:
            position = data.find(MAGIC, position + 1)


def sign(data: bytearray, first: int, end: int) -> None:
    """Give one frame a valid checksum, so that its contents get parsed."""
    crc = zlib.crc32(data[first + HEADER_SIZE : end], zlib.crc32(data[first : first + 12]))
    _LENGTH.pack_into(data, first + 12, crc)


def signed(data: bytes) -> bytes:
    """Give every frame a valid checksum."""
    buffer = bytearray(data)
    for first, end in frame_ends(buffer):
        sign(buffer, first, end)
    return bytes(buffer)
