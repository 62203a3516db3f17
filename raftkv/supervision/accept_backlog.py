"""Takes connections out of a listening socket's backlog, behind the event loop's back.

uvloop accepts one connection per pass. Under overload a pass takes tens of milliseconds, so a
thousand reconnecting clients would keep an operator's connection waiting for half a minute.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raftkv.transport.fd_limit import Port, is_reserved

# Limit: connections taken from one socket at a time; setting them up takes about 30 ms.
ACCEPTS_MAX: Final = 256


def borrow(descriptor: int) -> socket.socket:
    """Return a duplicate of a socket that the event loop owns; closing it leaves that one open.

    Raises:
        OSError: The descriptor is no socket, or the process has no free descriptor.
    """
    duplicate = os.dup(descriptor)
    try:
        return socket.socket(fileno=duplicate)
    except OSError:
        os.close(duplicate)
        raise


def waiting_connections(listening: Iterable[int]) -> Iterator[socket.socket]:
    """Accept and yield the connections that wait at these non-blocking sockets."""
    for descriptor in listening:
        # Usually the backlog is empty. The event loop meets any other error itself.
        with contextlib.suppress(OSError), borrow(descriptor) as listener:
            for _ in range(ACCEPTS_MAX):
                connection, _ = listener.accept()
                connection.setblocking(False)
                yield connection


class BacklogAcceptor:
    """Hands the waiting connections to the event loop in bulk."""

    def __init__(self, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        self._make_protocol = make_protocol
        self._tasks: set[asyncio.Task[None]] = set()

    def accept(self, listening: Iterable[int]) -> None:
        """Accept what waits at these sockets."""
        for connection in waiting_connections(listening):
            self.adopt(connection)
            if is_reserved(connection.fileno(), Port.CLIENT):
                # It will be rejected. The others need no descriptor while they wait.
                break

    def adopt(self, connection: socket.socket) -> None:
        """Hand an accepted connection to the event loop."""
        task = asyncio.get_running_loop().create_task(self._connect(connection))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _connect(self, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await loop.connect_accepted_socket(self._make_protocol, connection)
        except OSError:
            connection.close()  # The client has already gone.
