"""A long byte string that comes bit by bit, and is put together on the way.

To join the bits of some megabytes in the end takes tens of milliseconds, in which nobody else is
served: most of that is the system finding fresh memory. So each byte that comes pays for two of
those before it. Memory for all is taken when half has come: whoever only announces much takes
nothing. Pure: the buffer is in memory.
"""

from __future__ import annotations

import io
from collections import deque
from typing import cast

# What is smaller is put together when it comes, or it would take more memory than it is.
_CRUMB_BYTES = 16 * 1024
_CLEARED_BYTES_MAX = 1024 * 1024


class GrowingBytes:
    """One byte string of a known length.

    Attributes:
        missing: Bytes still to come.
    """

    __slots__ = ("_bits", "_buffer", "_size", "missing")

    def __init__(self, size: int) -> None:
        """Begin.

        Args:
            size: Of all of it.
        """
        self._size = self.missing = size
        self._bits: deque[bytes | bytearray] = deque()
        self._buffer: io.BytesIO | None = None

    def add(self, bit: bytes) -> None:
        """Take the next bit, which does not reach beyond the end."""
        bits, size = self._bits, len(bit)
        self.missing -= size
        if size >= _CRUMB_BYTES or not bits:
            bits.append(bit)
        elif type(bits[-1]) is bytearray and len(bits[-1]) < _CRUMB_BYTES:
            bits[-1] += bit
        else:
            bits.append(bytearray(bit))
        if self._buffer is None:
            if self.missing > self._size // 2 or self._size < _CRUMB_BYTES:
                return
            # Fresh memory is given when it is written to. Nobody else holds these bytes, so
            # that the buffer writes into them, and hands them out in the end, without a copy.
            self._buffer = io.BytesIO(_untouched(self._size))
        while bits and self._buffer.tell() < self._size - 2 * self.missing:
            self._buffer.write(bits.popleft())

    def finish(self) -> bytes:
        """Return it, once nothing is missing; any number of times."""
        if self._buffer is None:
            return b"".join(self._bits)
        while self._bits:
            self._buffer.write(self._bits.popleft())
        # Never hand out memory that was not written to.
        self._buffer.truncate()
        return self._buffer.getvalue()


def _untouched(size: int) -> bytes:
    """Return so many bytes, of any content.

    `bytes(size)` clears memory that was used before, all at once: a millisecond a megabyte.
    """
    if size <= _CLEARED_BYTES_MAX:
        return bytes(size)
    try:
        from ctypes import PYFUNCTYPE, c_char_p, c_ssize_t, py_object, pythonapi
    except ImportError:  # Python can be built without it.
        return bytes(size)
    allocate = PYFUNCTYPE(py_object, c_char_p, c_ssize_t)(("PyBytes_FromStringAndSize", pythonapi))
    return cast(bytes, allocate(None, size))
