"""Connection pool data structures shared by both clients; no I/O and no waiting.

`Permits` limits concurrent callers, `IdleConnections` holds idle connections, and `WeakRegistry`
tracks the objects to close with the client.

Invariant: each update is one operation on a dict, set or deque, so other threads and signal
handlers, which may call the same client or raise, never see or leave partial state. A permit
belongs to a caller: a nested call from a signal handler needs none and so cannot deadlock.
"""

from __future__ import annotations

import weakref
from collections import deque
from contextlib import suppress
from typing import Final, Protocol

# Connections that a pool opens to one node at a time. Hundreds of simultaneous TLS handshakes would
# all time out, and so would their retries.
CONNECTING_MAX: Final = 8


class _Notifiable(Protocol):
    def notify(self) -> None: ...


class _Connection(Protocol):
    @property
    def address(self) -> str: ...
    def is_usable(self) -> bool: ...
    def close(self) -> None: ...


class Permits[WakeupT: _Notifiable]:
    """Limits concurrent callers to `count`, admitting them in order of arrival.

    Attributes:
        callers: Active and waiting callers, each with the `Wakeup` that wakes it if it has to wait.
            A caller leaves by removing its entry.
    """

    def __init__(self, count: int) -> None:
        self.callers: dict[object, WakeupT | None] = {}
        self._count = count

    def has_turn(self, caller: object) -> bool:
        """Whether a caller is within the concurrency limit and may proceed."""
        callers = self.callers
        return len(callers) <= self._count or caller in tuple(callers)[: self._count]

    def wake_next(self) -> None:
        """Wake the waiting caller that obtained a permit when another caller left."""
        if len(self.callers) >= self._count:
            for wakeup in tuple(self.callers.values())[self._count - 1 : self._count]:
                if wakeup is not None:
                    wakeup.notify()


class ConnectPermits[WakeupT: _Notifiable](Permits[WakeupT]):
    """Limits the callers that are connecting to one node.

    Attributes:
        failure: The number of failed attempts, and the reason of the last.
    """

    def __init__(self) -> None:
        super().__init__(CONNECTING_MAX)
        self.failure = (0, "")


class IdleConnections[ConnectionT: _Connection]:
    """Idle connections by address; the most recently used is taken first."""

    def __init__(self) -> None:
        self._idle: dict[str, deque[ConnectionT]] = {}

    def at(self, address: str) -> deque[ConnectionT]:
        """Return a node's idle connections; callers append to this to release a connection."""
        return self._idle.setdefault(address, deque())

    def take(self, address: str) -> ConnectionT | None:
        """Remove and return a usable connection to a node, or None."""
        connections = self.at(address)
        while connections:
            try:
                connection = connections.pop()
            except IndexError:
                break  # Another thread took it.
            if connection.is_usable():
                return connection
            connection.close()
        return None

    def close(self) -> None:
        for connections in tuple(self._idle.values()):
            with suppress(IndexError):
                while True:
                    connections.pop().close()


class WeakRegistry[T]:
    """A set of weak references that is safe for threads and signal handlers."""

    def __init__(self) -> None:
        self._references: set[weakref.ref[T]] = set()

    def add(self, one: T) -> None:
        self._references.add(weakref.ref(one, self._references.discard))

    def all(self) -> list[T]:
        """Return the objects that are still alive."""
        found = [reference() for reference in tuple(self._references)]
        return [one for one in found if one is not None]
