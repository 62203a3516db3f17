"""Counts the memory of output that many connections share, such as a message. Does no I/O.

Transports keep a reference to what they are given, so a long message for a thousand subscribers
exists once. Each connection that has not sent it yet is charged an equal part of its size.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

# Shorter parts are charged to each connection.
SHARED_BYTES_MIN: Final = 8 * 1024


class SharedParts:
    """How many connections of a process hold each object. A holder keeps the object alive."""

    def __init__(self) -> None:
        self._holders: dict[int, int] = {}

    def hold(self, part: bytes) -> None:
        self._holders[id(part)] = self._holders.get(id(part), 0) + 1

    def release(self, part: bytes) -> None:
        if others := self._holders.pop(id(part)) - 1:
            self._holders[id(part)] = others

    def charge(self, part: bytes) -> int:
        """Return the bytes that each holder of a part is charged."""
        return len(part) // self._holders[id(part)]


class SharedOutput:
    """The shared parts in the output of one connection. Positions count its bytes of output."""

    def __init__(self, shared: SharedParts) -> None:
        self._shared = shared
        self._parts: deque[tuple[int, bytes]] = deque()  # each with the position of its end

    def add(self, parts: Iterable[bytes], position: int) -> None:
        """Record output that begins at a position."""
        for part in parts:
            position += len(part)
            if len(part) >= SHARED_BYTES_MIN:
                self._shared.hold(part)
                self._parts.append((position, part))

    def forget_sent(self, position: int) -> None:
        while self._parts and self._parts[0][0] <= position:
            self._shared.release(self._parts.popleft()[1])

    def saved_bytes(self, position: int) -> int:
        """Return how much of the output after a position is charged to other connections."""
        self.forget_sent(position)
        saved = 0
        for end, part in self._parts:
            saved += max(min(len(part), end - position) - self._shared.charge(part), 0)
        return saved

    def clear(self) -> None:
        while self._parts:
            self._shared.release(self._parts.popleft()[1])
