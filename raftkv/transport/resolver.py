"""The addresses that a host name stands for, remembered.

A name server that is slow or gone costs its time once, and never that of a
connection: after a failure the name is looked up again beside the attempts, which
go on with what was known. Owns no socket.

Who calls: `transport.dialer`.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket

# The resolver of the system has limits of its own, mostly of 5 s a server and attempt.
_LOOK_UP_S_MAX = 30.0


class KnownName:
    """One host and port."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._found: list[tuple[str, int]] = []
        with contextlib.suppress(ValueError):
            # An address stands for itself.
            self._found = [(str(ipaddress.ip_address(host)), port)]
        self._is_address = bool(self._found)
        self._failure = ""
        self._task: asyncio.Task[None] | None = None

    async def addresses(self) -> list[tuple[str, int]]:
        """Return address and port of each place, at the first time when they are found.

        Raises:
            OSError: The name stands for nothing, or nobody knows.
        """
        if not self._found:
            await asyncio.shield(self._begin())
        if not self._found:
            raise OSError(f"{self._host}: {self._failure}")
        return self._found

    def doubt(self) -> None:
        """Look again, in the background: the host may have moved."""
        if not self._is_address:
            self._begin()

    def close(self) -> None:
        """End a search that is under way."""
        if self._task is not None:
            self._task.cancel()

    def _begin(self) -> asyncio.Task[None]:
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
                "the name could not be looked up in time"
                if isinstance(error, TimeoutError)
                else getattr(error, "strerror", None) or str(error)
            )
        else:
            self._found = list(dict.fromkeys((row[4][0], row[4][1]) for row in rows))  # type: ignore[misc]
