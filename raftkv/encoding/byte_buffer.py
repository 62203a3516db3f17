"""Incremental assembly of a large byte string that arrives in pieces.

Joining several megabytes at the end would block the event loop for tens of milliseconds, mostly on
page faults. Instead, the buffer is allocated once half of the data has arrived, and two bytes
are copied for each further byte received. Merely announcing a large size causes no allocation.

At that moment a string takes three times the bytes received, which is all that the limits on
clients count. So only a few strings have a buffer at once; the others stay in pieces meanwhile.
"""

from __future__ import annotations

import io
from collections import deque
from typing import cast
from weakref import WeakSet

# Smaller pieces are merged on arrival, since their per-object overhead could exceed their size.
_SMALL_PIECE_BYTES = 16 * 1024
_CLEARED_BYTES_MAX = 1024 * 1024
# Limit: unfinished strings in this process that have a buffer.
_BUFFERS_MAX = 2
_with_buffer: WeakSet[ByteAssembler] = WeakSet()


class ByteAssembler:
    """Assembles one byte string of known length.

    Attributes:
        missing: Number of bytes still to arrive.
    """

    __slots__ = ("__weakref__", "_buffer", "_pieces", "_size", "missing")

    def __init__(self, size: int) -> None:
        self._size = self.missing = size
        self._pieces: deque[bytes | bytearray] = deque()
        self._buffer: io.BytesIO | None = None

    def add(self, piece: bytes) -> None:
        """Append the next piece, which must not be longer than `missing`."""
        pieces, size = self._pieces, len(piece)
        self.missing -= size
        if size >= _SMALL_PIECE_BYTES or not pieces:
            pieces.append(piece)
        elif type(pieces[-1]) is bytearray and len(pieces[-1]) < _SMALL_PIECE_BYTES:
            pieces[-1] += piece
        else:
            pieces.append(bytearray(piece))
        if self._buffer is None:
            if self.missing > self._size // 2 or self._size < _SMALL_PIECE_BYTES:
                return
            if len(_with_buffer) >= _BUFFERS_MAX:
                return
            _with_buffer.add(self)
            # Pages are mapped on first write. `BytesIO` holds the only reference to these bytes, so
            # it writes to them in place and finally returns them without a copy.
            self._buffer = io.BytesIO(_uninitialized(self._size))
        while pieces and self._buffer.tell() < self._size - 2 * self.missing:
            self._buffer.write(pieces.popleft())

    def finish(self) -> bytes:
        """Return the bytes that have arrived; none may follow. May be called repeatedly."""
        if self._buffer is None:
            whole = b"".join(self._pieces)
            self._pieces = deque((whole,))
            return whole
        _with_buffer.discard(self)
        while self._pieces:
            self._buffer.write(self._pieces.popleft())
        # Never expose uninitialized memory.
        self._buffer.truncate()
        return self._buffer.getvalue()


def _uninitialized(size: int) -> bytes:
    """Return `size` bytes of arbitrary content.

    `bytes(size)` zeroes reused memory up front, which takes a millisecond per megabyte.
    """
    if size <= _CLEARED_BYTES_MAX:
        return bytes(size)
    try:
        from ctypes import PYFUNCTYPE, c_char_p, c_ssize_t, py_object, pythonapi
    except ImportError:  # Python can be built without ctypes.
        return bytes(size)
    allocate = PYFUNCTYPE(py_object, c_char_p, c_ssize_t)(("PyBytes_FromStringAndSize", pythonapi))
    return cast(bytes, allocate(None, size))
