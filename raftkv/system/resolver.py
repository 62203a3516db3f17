"""DNS cache whose lookups run in background threads.

A lookup can take seconds or hang, and cannot be cancelled. A caller therefore waits only until its
own deadline; the lookup continues and serves the next caller. A cached result is used until a
refresh replaces it. Refreshes start after `FRESH_S` and after a failed connection. Numeric
addresses bypass the cache.

The clients and a node's peer links share `HOST_CACHE`. Like the clients' other shared state, it
takes no lock.
"""

from __future__ import annotations

import os
import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from raftkv.system.threads import PerProcess, for_this_thread, start_thread, unpatched

# Age at which a cached result is refreshed in the background.
FRESH_S: Final = 30.0
# How long a failed lookup is cached.
REFUSED_S: Final = 0.5
# A lookup that takes longer no longer prevents another. The system resolver has its own timeouts,
# usually 5 s per server and attempt.
LOOKUP_S_MAX: Final = 30.0

Resolver = Callable[..., list[tuple[Any, ...]]]


class SocketAddress(NamedTuple):
    """A resolved socket address.

    Attributes:
        family: Address family.
        address: Argument for `socket.connect`.
    """

    family: int
    address: tuple[Any, ...]

    @property
    def host(self) -> str:
        """The numeric host, with its IPv6 scope if it has one."""
        scope = self.address[3] if self.family == socket.AF_INET6 else 0
        return f"{self.address[0]}%{scope}" if scope else str(self.address[0])

    async def connect(self) -> socket.socket:
        """Return a non-blocking socket that is connected to this address."""
        import asyncio  # The blocking client starts faster without it.

        connected = socket.socket(self.family, socket.SOCK_STREAM)
        try:
            connected.setblocking(False)
            await asyncio.get_running_loop().sock_connect(connected, self.address)
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except BaseException as error:
            connected.close()
            if isinstance(error, OSError) and error.errno:
                # asyncio's message gives the address instead of the reason.
                raise OSError(error.errno, os.strerror(error.errno)) from None
            raise
        return connected


class _Lookup:
    """Counts as running until `end_s`."""

    def __init__(self, end_s: float) -> None:
        self.end_s = end_s


class _CacheEntry:
    """Cache entry for one host name."""

    def __init__(self) -> None:
        self.found: list[tuple[Any, ...]] = []
        self.error: OSError | None = None
        self.resolved_s = float("-inf")
        self.waiting: deque[Callable[[], object]] = deque()
        self.lookup = _Lookup(float("-inf"))


def _system_lookup(*arguments: Any, **options: Any) -> list[tuple[Any, ...]]:
    resolve: Resolver = for_this_thread(socket, "getaddrinfo")
    return resolve(*arguments, **options)


class HostCache:
    """Cache of resolved host names.

    Attributes:
        resolve: Lookup function with the signature of `socket.getaddrinfo`.
    """

    def __init__(self, resolve: Resolver = _system_lookup) -> None:
        self.resolve = resolve
        self.begin()

    def begin(self) -> None:
        """Clear the cache."""
        # A parent's lookup threads do not survive a fork.
        self._names: PerProcess[dict[str, _CacheEntry]] = PerProcess(dict)

    def addresses(self, host: str, port: int, notify: Callable[[], object]) -> list[SocketAddress]:
        """Return the socket addresses of a node, or an empty list while the lookup is pending.

        `notify` is called, in any thread, when a pending lookup ends.

        Raises:
            OSError: The host name does not resolve.
        """
        with suppress(OSError):
            return _socket_addresses(_numeric(host), port)
        name = self._names.get().setdefault(host, _CacheEntry())
        age_s = time.monotonic() - name.resolved_s
        if name.error is not None and not name.found and age_s < REFUSED_S:
            raise type(name.error)(*name.error.args)
        if not name.found:
            name.waiting.append(notify)
        if age_s >= (FRESH_S if name.found else 0.0):
            self._start_lookup(host, name)
        return _socket_addresses(name.found, port)

    async def wait_for(self, host: str, port: int) -> list[SocketAddress]:
        """Like `addresses`, but wait for a pending lookup."""
        import asyncio

        loop, known = asyncio.get_running_loop(), asyncio.Event()

        def notify() -> None:
            # The loop may be closed by now.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(known.set)

        while not (addresses := self.addresses(host, port, notify)):
            await known.wait()
            known.clear()
        return addresses

    def invalidate(self, host: str) -> None:
        """Refresh a host name at its next use, because connecting to it failed."""
        if name := self._names.get().get(host):
            name.resolved_s = float("-inf")

    def refresh(self, host: str) -> None:
        """Refresh a host name now, so that its next use finds the result."""
        if name := self._names.get().get(host):
            self._start_lookup(host, name)

    def _start_lookup(self, host: str, name: _CacheEntry) -> None:
        now_s = time.monotonic()
        if now_s >= name.lookup.end_s:
            lookup = _Lookup(now_s + LOOKUP_S_MAX)
            try:
                start_thread(partial(self._run_lookup, host, name, lookup), f"raftkv name {host}")
            except RuntimeError as error:
                # A process that is out of threads goes on with the cached addresses.
                if "new thread" not in str(error):
                    raise
            else:
                name.lookup = lookup

    def _run_lookup(self, host: str, name: _CacheEntry, lookup: _Lookup) -> None:
        try:
            name.found = self.resolve(host, None, type=socket.SOCK_STREAM) or name.found
            name.error = None
        except (OSError, UnicodeError) as error:
            name.error = error if isinstance(error, OSError) else OSError(str(error))
        name.resolved_s = time.monotonic()
        lookup.end_s = float("-inf")
        with suppress(IndexError):
            while True:
                name.waiting.popleft()()


def _numeric(host: str) -> list[tuple[Any, ...]]:
    # This never blocks, so it needs none of gevent's threads.
    parse: Resolver = unpatched(socket, "getaddrinfo")
    return parse(host, None, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)


def _socket_addresses(found: list[tuple[Any, ...]], port: int) -> list[SocketAddress]:
    every = [SocketAddress(family, (where[0], port, *where[2:])) for family, *_, where in found]
    return list(dict.fromkeys(every))


HOST_CACHE: Final = HostCache()
