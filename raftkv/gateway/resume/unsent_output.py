"""Keeps the output that an asyncio transport has not sent, since asyncio reveals only its size.

uvloop keeps the same objects, so this takes no further memory. Does no I/O.
"""

from __future__ import annotations

from collections import deque


class UnsentOutput:
    """The latest writes to a transport that it could not finish at once."""

    __slots__ = ("_size", "_writes")

    def __init__(self) -> None:
        self._writes: deque[bytes] = deque()
        self._size = 0

    def add(self, data: bytes, buffered: int) -> None:
        """Record a write after which the transport holds `buffered` bytes."""
        self._writes.append(data)
        self._size += len(data)
        self.trim(buffered)

    def trim(self, buffered: int) -> None:
        """Forget the writes that have left the transport."""
        writes = self._writes
        while writes and self._size - len(writes[0]) >= buffered:
            self._size -= len(writes.popleft())

    def last(self, buffered: int) -> list[bytes]:
        """Return the `buffered` bytes that the transport holds."""
        self.trim(buffered)
        parts = list(self._writes)
        if parts:
            parts[0] = parts[0][self._size - buffered :]
        return parts
