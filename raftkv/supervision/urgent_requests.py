"""Serves one kind of request on a port while a long command blocks the event loop.

Open connections belong to the loop, and may use TLS. So an urgent request is the first bytes of a
new connection, without TLS. To find it, all waiting connections are accepted.

Invariant: nothing is read from any other connection, and the loop gets it as soon as it runs again.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
from collections.abc import Callable, Iterable
from typing import Final

from raftkv.config.schema import split_address
from raftkv.supervision.accept_backlog import waiting_connections
from raftkv.transport.fd_limit import Port, is_reserved

# Limit: connections that are kept for the loop; as many as a listen backlog holds.
HELD_MAX: Final = 4096


class UrgentRequests:
    """The connections of one port that arrive during a long command."""

    def __init__(
        self,
        port: Port,
        listening: Callable[[], Iterable[int]],
        adopt: Callable[[socket.socket], None],
    ) -> None:
        """Watch the `listening` descriptors; `adopt` hands a connection to the loop."""
        self._port = port
        self._listening = listening
        self._adopt = adopt
        self._held: dict[int, socket.socket] = {}
        self._undecided: set[int] = set()
        self._is_full = False

    def serve(self, request: bytes, reply: bytes = b"") -> bool:
        """Answer and close the connections that have sent `request`; return whether any has."""
        self._accept()
        poll = select.poll()
        for descriptor in self._undecided:
            poll.register(descriptor, select.POLLIN)
        return sum(self._serve_one(one, request, reply) for one, _ in poll.poll(0)) > 0

    def _accept(self) -> None:
        for connection in () if self._is_full else waiting_connections(self._listening()):
            descriptor = connection.fileno()
            self._held[descriptor] = connection
            self._undecided.add(descriptor)
            if len(self._held) >= HELD_MAX or is_reserved(descriptor, self._port):
                self._is_full = True
                break

    def _serve_one(self, descriptor: int, request: bytes, reply: bytes) -> bool:
        connection, seen = self._held[descriptor], b""
        with contextlib.suppress(OSError):
            seen = connection.recv(len(request), socket.MSG_PEEK)
        if seen == request:
            self._undecided.remove(descriptor)
            with contextlib.suppress(OSError), self._held.pop(descriptor):
                # Closing with unread input would reset the connection.
                connection.recv(len(request))
                connection.send(reply)
        elif not seen or not request.startswith(seen):
            self._undecided.remove(descriptor)
        return seen == request

    def release(self) -> None:
        """Hand the other connections to the loop, in the order of their arrival."""
        held, self._held, self._undecided, self._is_full = self._held, {}, set(), False
        for connection in held.values():
            self._adopt(connection)


class UrgentSender:
    """Sends urgent requests to other nodes. The caller learns the outcome in another way."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._tasks: set[asyncio.Task[None]] = set()

    def send(self, address: str, request: bytes) -> None:
        task = asyncio.get_running_loop().create_task(self._send(address, request))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _send(self, address: str, request: bytes) -> None:
        loop, (host, port) = asyncio.get_running_loop(), split_address(address)
        with contextlib.suppress(OSError):
            async with asyncio.timeout(self._timeout_s):
                transport, _ = await loop.create_connection(asyncio.Protocol, host, port)
            transport.write(request)
            transport.close()
