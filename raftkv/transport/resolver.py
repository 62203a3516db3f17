"""Cached DNS resolution for peer addresses.

Only the first lookup delays a connection. After a failure the name is resolved again in the
background while attempts continue with the cached addresses, so a slow or unavailable name server
does not delay reconnects.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket

# The system resolver has its own timeouts, usually 5 s per server and attempt.
_LOOK_UP_S_MAX = 30.0


class CachedResolver:
    """Resolves one host and port, and caches the result."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._found: list[tuple[str, int]] = []
        with contextlib.suppress(ValueError):
            # An IP address needs no lookup.
            self._found = [(str(ipaddress.ip_address(host)), port)]
        self._is_address = bool(self._found)
        self._failure = ""
        self._task: asyncio.Task[None] | None = None

    async def addresses(self) -> list[tuple[str, int]]:
        """Return the cached (IP address, port) pairs, waiting for a lookup if there are none.

        Raises:
            OSError: The name could not be resolved.
        """
        if not self._found:
            await asyncio.shield(self._start_lookup())
        if not self._found:
            raise OSError(f"name not resolved: {self._host}: {self._failure}")
        return self._found

    def refresh(self) -> None:
        """Resolve the name again in the background, since the host may have moved."""
        if not self._is_address:
            self._start_lookup()

    def close(self) -> None:
        """Cancel any lookup in progress."""
        if self._task is not None:
            self._task.cancel()

    def _start_lookup(self) -> asyncio.Task[None]:
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._look_up())
        return self._task

    async def _look_up(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(_LOOK_UP_S_MAX):
                rows = await loop.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            self._failure = (
                "DNS lookup timed out"
                if isinstance(error, TimeoutError)
                else getattr(error, "strerror", None) or str(error)
            )
        else:
            self._found = list(dict.fromkeys((row[4][0], row[4][1]) for row in rows))  # type: ignore[misc]
