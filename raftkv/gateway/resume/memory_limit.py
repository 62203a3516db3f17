"""The limit on the memory that the clients of a gateway hold together. Does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol

from raftkv.gateway.resume.long_pushes import LongPushes
from raftkv.system.fair_share import Budget
from raftkv.transport.read_ahead import leaves_room
from raftkv.transport.shared_parts import SharedParts


class MemoryHolder(Protocol):
    """A client, as the limit sees it."""

    user: bytes

    def held_bytes(self) -> int: ...

    def abort(self) -> None: ...


class MemoryLimit:
    """Measures the clients whenever `step_bytes` have been received.

    Attributes:
        budget: What each user held at the last measurement.
    """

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
        self.budget: Budget[bytes] = Budget("gateway's buffers", bytes_max)
        self._step_bytes = step_bytes
        self._note_closing = note_closing
        self._growth = 0  # input since the last measurement

    @property
    def has_room(self) -> bool:
        """Whether clients may be read ahead, without risk that one is closed for its memory."""
        return leaves_room(self.budget.used + self._growth, self.budget.limit)

    def has_room_for(self, user: bytes) -> bool:
        """Like `has_room`, but true if the clients of another user would be closed first."""
        return self.has_room or (bool(self.budget.held) and self.budget.largest() != user)

    def note_growth(self, size: int) -> None:
        """Count received bytes, and enforce the limit."""
        self._growth += size
        if self._growth >= self._step_bytes:
            self.measure()

    def measure(self) -> None:
        """Close the largest clients of the user who holds the most, until the rest fit."""
        self._growth, budget = 0, self.budget
        budget.clear()
        held = {client: client.held_bytes() for client in self._clients}
        for client, size in held.items():
            budget.add(client.user, size)
        if not budget.is_exceeded:
            return
        budget.blame_largest()
        by_user: dict[bytes, list[MemoryHolder]] = {}
        for client in sorted(held, key=held.__getitem__):
            by_user.setdefault(client.user, []).append(client)
        while budget.is_exceeded:
            user = budget.largest()
            client = by_user[user].pop()
            budget.add(user, -held[client])
            self._note_closing()
            client.abort()
