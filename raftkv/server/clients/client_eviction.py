"""What the clients of a node take of its memory together, and who goes when it is too much.

Redis' `maxmemory-clients`: one client may hold a request that is not complete, or leave
replies unread, up to limits of its own; many of them could take all that the process has.
Then those that hold the most are disconnected until the rest fits. One that is just sending or
reading gives its memory back by itself, and is counted with a part of it.

Only clients that hold something are looked at. They report themselves when a request
does not end with what was read, or when they take no more replies, so that all others
cost nothing.

Owner: server.service. Called only on the thread that owns the state.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Protocol

# Below this a client is not looked at again before it reports itself.
_SMALL_BYTES = 16 * 1024
# Clients whose memory is added up in one tick, on average: a tenth of a millisecond.
_TICK_CLIENTS = 256
# What somebody who is busy holds counts as one part in so many of it.
_BUSY_SHARE = 4
# Of what the process may have, clients get one part in so many: the data, its history and
# the log need the rest.
_PROCESS_SHARE = 4
_CGROUP_LIMITS = (
    "/sys/fs/cgroup/memory.max",
    "/sys/fs/cgroup/memory/memory.limit_in_bytes",
)


class Holder(Protocol):
    """A client that holds memory."""

    @property
    def is_busy(self) -> bool:
        """Whether it takes its replies, and has sent something in the last second."""
        ...

    def held_bytes(self) -> int:
        """How much it holds at present."""
        ...

    def evict(self) -> None:
        """Let go of it, and disconnect."""
        ...


class ClientMemory:
    """Bounds what clients hold.

    Attributes:
        bytes_max: What all of them may hold; 0 for no limit.
        held_bytes: What they held when it was last added up.
        holders: Those that may hold more than a little.
    """

    def __init__(self, bytes_max: int, evicted: Callable[[int], None]) -> None:
        """Start without clients.

        Args:
            bytes_max: See the attributes.
            evicted: Hears how many clients had to go.
        """
        self.bytes_max = bytes_max
        self.held_bytes = 0
        self.holders: set[Holder] = set()
        self._evicted = evicted
        self._pause = 0

    def tick(self) -> None:
        """Add up what is held, now and then, and disconnect who holds the most if need be."""
        if self._pause > 0:
            self._pause -= 1
            return
        self._pause = len(self.holders) // _TICK_CLIENTS
        if not self.holders:
            self.held_bytes = 0
            return
        sizes = [(holder.held_bytes(), holder) for holder in self.holders]
        self.held_bytes = sum(size for size, _ in sizes)
        self.holders = {holder for size, holder in sizes if size > _SMALL_BYTES}
        if self.bytes_max and self.held_bytes > self.bytes_max:
            self._evict(sizes)

    def _evict(self, sizes: list[tuple[int, Holder]]) -> None:
        sizes.sort(key=_weight, reverse=True)
        count = 0
        for size, holder in sizes:
            if self.held_bytes <= self.bytes_max:
                break
            self.holders.discard(holder)
            holder.evict()
            self.held_bytes -= size
            count += 1
        self._evicted(count)


def _weight(one: tuple[int, Holder]) -> int:
    size, holder = one
    return size // _BUSY_SHARE if holder.is_busy else size


def clients_memory_possible() -> int:
    """Return how much of the memory that this process may have is for clients, in bytes."""
    if sys.platform == "win32":
        return 1 << 62
    import os
    import resource

    bounds = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA):
        soft, _ = resource.getrlimit(kind)
        if soft != resource.RLIM_INFINITY:
            bounds.append(soft)
    for path in _CGROUP_LIMITS:
        try:
            with open(path, encoding="ascii") as file:
                bounds.append(int(file.read()))
        except (OSError, ValueError):
            continue  # Not this kind of system, or "max".
    return min(bounds) // _PROCESS_SHARE
