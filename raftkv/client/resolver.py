"""DNS cache whose lookups run in background threads.

A lookup can take seconds or hang, and cannot be cancelled. A caller therefore waits only until its
own deadline; the lookup continues and serves the next caller. A cached result is used until a
refresh replaces it. Refreshes start after `FRESH_S` and after a failed connection. Numeric
addresses bypass the cache.

Both clients share `HOST_CACHE`, which, like their other shared state, takes no lock.
"""

from __future__ import annotations

import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from raftkv.client.protocol import split_address
from raftkv.client.threads import reset_after_fork, start_thread

# Age at which a cached result is refreshed in the background.
FRESH_S: Final = 30.0
# How long a failed lookup is cached.
REFUSED_S: Final = 0.5

Resolver = Callable[..., list[tuple[Any, ...]]]


class SocketAddress(NamedTuple):
    """A resolved socket address.

    Attributes:
        family: Address family.
        address: Argument for `socket.connect`.
    """

    family: int
    address: tuple[Any, ...]


class _Lookup:
    """Tracks whether a lookup is still running."""

    has_ended = False


class _CacheEntry:
    """Cache entry for one host name."""

    def __init__(self) -> None:
        self.found: list[tuple[Any, ...]] = []
        self.error: OSError | None = None
        self.resolved_s = float("-inf")
        self.waiting: deque[Callable[[], object]] = deque()
        self.lookup = _Lookup()
        self.lookup.has_ended = True


class HostCache:
    """Cache of resolved host names.

    Attributes:
        resolve: Lookup function with the signature of `socket.getaddrinfo`.
    """

    def __init__(self, resolve: Resolver = socket.getaddrinfo) -> None:
        self.resolve = resolve
        self.begin()
        reset_after_fork(self)

    def begin(self) -> None:
        """Clear the cache: a parent's lookup threads do not survive a fork."""
        self._names: dict[str, _CacheEntry] = {}

    def addresses(self, address: str, notify: Callable[[], object]) -> list[SocketAddress]:
        """Return the socket addresses of a node, or an empty list while the lookup is pending.

        Args:
            address: `host:port`.
            notify: Called, in any thread, when a pending lookup ends.

        Raises:
            OSError: The host name does not resolve.
        """
        host, port = split_address(address)
        with suppress(OSError):
            return _socket_addresses(_numeric(host), port)
        name = self._names.setdefault(host, _CacheEntry())
        age_s = time.monotonic() - name.resolved_s
        if name.error is not None and not name.found and age_s < REFUSED_S:
            raise type(name.error)(*name.error.args)
        if not name.found:
            name.waiting.append(notify)
        if age_s >= (FRESH_S if name.found else 0.0) and name.lookup.has_ended:
            lookup = _Lookup()
            start_thread(partial(self._run_lookup, host, name, lookup), f"raftkv name {host}")
            name.lookup = lookup
        return _socket_addresses(name.found, port)

    def invalidate(self, address: str) -> None:
        """Refresh a host name at its next use, because connecting to it failed."""
        name = self._names.get(split_address(address)[0])
        if name is not None:
            name.resolved_s = float("-inf")

    def _run_lookup(self, host: str, name: _CacheEntry, lookup: _Lookup) -> None:
        try:
            name.found = self.resolve(host, None, type=socket.SOCK_STREAM) or name.found
            name.error = None
        except (OSError, UnicodeError) as error:
            name.error = error if isinstance(error, OSError) else OSError(str(error))
        name.resolved_s = time.monotonic()
        lookup.has_ended = True
        with suppress(IndexError):
            while True:
                name.waiting.popleft()()


def _numeric(host: str) -> list[tuple[Any, ...]]:
    return socket.getaddrinfo(
        host, None, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST
    )  # fmt: skip


def _socket_addresses(found: list[tuple[Any, ...]], port: int) -> list[SocketAddress]:
    return [SocketAddress(family, (where[0], port, *where[2:])) for family, *_, where in found]


HOST_CACHE: Final = HostCache()
