"""The limit on the memory that the clients of a gateway hold together. Does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol

from raftkv.gateway.resume.long_pushes import LongPushes
from raftkv.transport.read_ahead import leaves_room
from raftkv.transport.shared_parts import SharedParts


class MemoryHolder(Protocol):
    """A client, as the limit sees it."""

    def held_bytes(self) -> int: ...

    def abort(self) -> None: ...


class MemoryLimit:
    """Measures the clients whenever `step_bytes` have been received."""

    def __init__(
        self,
        clients: Iterable[MemoryHolder],
        bytes_max: int,
        step_bytes: int,
        note_closing: Callable[[], None],
    ) -> None:
        self.shared_parts = SharedParts()
        self.long_pushes = LongPushes(self.shared_parts)
        self._clients = clients
        self._bytes_max = bytes_max
        self._step_bytes = step_bytes
        self._note_closing = note_closing
        self._held_bytes = self._growth = 0  # at the last measurement, and input since

    @property
    def has_room(self) -> bool:
        """Whether clients may be read ahead, without risk that one is closed for its memory."""
        return leaves_room(self._held_bytes + self._growth, self._bytes_max)

    def note_growth(self, size: int) -> None:
        """Count received bytes, and enforce the limit."""
        self._growth += size
        if self._growth >= self._step_bytes:
            self.measure()

    def measure(self) -> None:
        """Close the clients that hold the most, until the rest fit the limit."""
        self._growth = 0
        held = {client: client.held_bytes() for client in self._clients}
        total = sum(held.values())
        for client in sorted(held, key=held.__getitem__, reverse=True):
            if total <= self._bytes_max:
                break
            total -= held[client]
            self._note_closing()
            client.abort()
        self._held_bytes = total
