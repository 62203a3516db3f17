"""Client eviction: bounds the total memory of all clients (Redis' `maxmemory-clients`).

Each client may buffer an incomplete request or unread replies up to its own limits, so many clients
together could exhaust the process. Over the limit, the user who holds the most loses its largest
client, until the rest fit. An active client will free its memory soon, so only a fraction of it
counts in the ranking of a user's clients.

Only clients that buffer something are inspected. A client registers itself when a read leaves an
incomplete request or when it stops reading replies; other clients cost nothing. They are measured
periodically, and also after much input: a fast network delivers 100 MB between two ticks.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Protocol

from raftkv.server.clients.settings import ConnectionSettings
from raftkv.system.fair_share import Budget
from raftkv.transport.read_ahead import BLOCK_BYTES

# A client below this size is not inspected again until it registers anew.
_SMALL_BYTES = 16 * 1024
# Average number of clients measured per tick; this takes about 0.1 ms.
_TICK_CLIENTS = 256
# Clients are also measured after input of the limit divided by this, but at least this many bytes.
_INPUT_SHARE = 16
_INPUT_BYTES_MIN = 4 * 1024 * 1024
# An active client's memory is divided by this when clients are ranked for eviction.
_BUSY_SHARE = 4
# Clients get the process' memory limit divided by this; data, history and log need the rest.
_PROCESS_SHARE = 4
# One user's reading ahead leaves the limit divided by this free.
_SPARE_SHARE = 4
_UNLIMITED = 1 << 60


class BufferedClient(Protocol):
    """A client with buffered requests or replies."""

    settings: ConnectionSettings

    @property
    def is_busy(self) -> bool:
        """Whether the client reads its replies and has sent data in the last second."""
        ...

    def held_bytes(self) -> int:
        """Return the client's current buffer size."""
        ...

    def evict(self) -> None:
        """Free the client's buffers and disconnect it."""
        ...


class ClientMemory:
    """Enforces the limit on the total memory of all clients.

    Attributes:
        budget: What each user held at the last measurement.
        holders: Clients that may hold more than `_SMALL_BYTES`.
    """

    def __init__(self, bytes_max: int, evicted: Callable[[int], None]) -> None:
        """Set the limit; `evicted` is called with the number of clients after each eviction."""
        self.budget: Budget[bytes] = Budget("memory for the buffers of clients", 0)
        self.bytes_max = bytes_max
        self.holders: set[BufferedClient] = set()
        self._evicted = evicted
        self._pause = self._input_bytes = 0

    @property
    def bytes_max(self) -> int:
        """The limit; 0 for none."""
        return self._bytes_max

    @bytes_max.setter
    def bytes_max(self, size: int) -> None:
        self._bytes_max = size
        limit = self.budget.limit = size or _UNLIMITED
        self.budget.user_max = limit - limit // _SPARE_SHARE

    @property
    def held_bytes(self) -> int:
        """The total at the last measurement."""
        return self.budget.used

    def has_room(self, user: bytes) -> bool:
        """Whether a user may buffer more than it has to, without risk of an eviction."""
        return self.budget.allows(user, self._input_bytes + BLOCK_BYTES)

    def note_input(self, client: BufferedClient, size: int) -> None:
        """Register a client that has buffered up to `size` more bytes; it may be evicted here."""
        self.holders.add(client)
        self._input_bytes += size
        if self._input_bytes > max(_INPUT_BYTES_MIN, self.bytes_max // _INPUT_SHARE):
            self.measure()

    def tick(self) -> None:
        """Periodically measure the clients, and evict the largest if the total is too high."""
        if self._pause > 0:
            self._pause -= 1
        else:
            self.measure()

    def measure(self) -> None:
        """Update `budget`, and evict clients while it is exceeded."""
        self._input_bytes = 0
        self._pause = len(self.holders) // _TICK_CLIENTS
        self.budget.clear()
        if not self.holders:
            return
        sizes = [(holder.held_bytes(), holder) for holder in self.holders]
        for size, holder in sizes:
            self.budget.add(holder.settings.user, size)
        self.holders = {holder for size, holder in sizes if size > _SMALL_BYTES}
        if self.budget.is_exceeded:
            self._evict(sizes)

    def _evict(self, sizes: list[tuple[int, BufferedClient]]) -> None:
        by_user: defaultdict[bytes, list[tuple[int, BufferedClient]]] = defaultdict(list)
        for one in sorted(sizes, key=_weight):
            by_user[one[1].settings.user].append(one)
        self.budget.blame_largest()
        count = 0
        while self.budget.is_exceeded:
            user = self.budget.largest()
            size, holder = by_user[user].pop()
            self.holders.discard(holder)
            holder.evict()
            self.budget.add(user, -size)
            count += 1
        self._evicted(count)


def _weight(one: tuple[int, BufferedClient]) -> int:
    size, holder = one
    return size // _BUSY_SHARE if holder.is_busy else size


def clients_memory_possible(process_bytes_max: int) -> int:
    """Return the clients' share of the process' memory limit, in bytes."""
    return process_bytes_max // _PROCESS_SHARE
