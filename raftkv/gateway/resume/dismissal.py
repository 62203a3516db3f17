"""Gives each unanswered request an error before the gateway closes a client.

Many libraries resend whatever a closed connection has left without a reply, and some a whole
pipeline. So a request that may have been executed gets UNKNOWN, and each later one a refusal.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import Final

from raftkv.gateway.clock import Clock
from raftkv.gateway.resume.client_socket import ClientSocket
from raftkv.gateway.resume.notices import Notices
from raftkv.gateway.resume.request_queue import RequestQueue
from raftkv.gateway.resume.saved_state import SavedClient
from raftkv.resp.encoder import encode_error

_TICK_S: Final = 0.25
# A client that goes on sending, or reads nothing, keeps its socket no longer.
TICKS_MAX: Final = 20
_BATCHES_PER_ITERATION: Final = 16
_ERRORS_PER_WRITE: Final = 1024
_UNREAD_BYTES_MAX: Final = 1024 * 1024
_AFTER_UNKNOWN: Final = encode_error("NOTAPPLIED earlier command unknown")


def errors_for(in_doubt: int, why: str, refusal: str = "") -> tuple[bytes, bytes]:
    """Return the replies to all requests in doubt, and the reply to each request behind them."""
    text = "the gateway closes the connection" + (f": {why}" if why else "")
    if in_doubt:
        return encode_error(f"UNKNOWN {text}") * in_doubt, _AFTER_UNKNOWN
    return b"", encode_error(refusal or f"NOTAPPLIED {text}")


class Dismissal:
    """Refuses the requests that a client has sent or is still sending, and closes its socket.

    It always reads, because the client may read nothing before it has sent all. After the last
    error it reads on for a moment: input for a closed socket would cause a reset, and a client that
    fails to write does not read its errors.
    """

    def __init__(
        self, client: ClientSocket, queue: RequestQueue, refusal: bytes, clock: Clock
    ) -> None:
        self._socket = client
        self._queue: RequestQueue | None = queue  # None after the last error
        self._refusal = refusal
        self._clock = clock
        self._owed = self._ticks = 0
        self._may_be_sending = not client.is_reading
        self._has_input = self._is_due = False
        self._parse()
        self._may_be_sending |= queue.has_partial_request
        client.set_reading(is_wanted=True)
        self.advance()
        self._clock.call_later(_TICK_S, self._tick)

    def held_bytes(self) -> int:
        return 0 if self._queue is None else self._queue.held_bytes()

    def receive(self, data: bytes) -> None:
        self._has_input = True
        if self._queue is not None:
            self._queue.ahead.add(data)
            self.advance()

    def advance(self) -> None:
        """Go on after input, its end, or when the socket takes more output."""
        client, queue = self._socket, self._queue
        if queue is not None and client.is_open:
            self._parse()
            while self._owed and client.is_writable:
                count = min(self._owed, _ERRORS_PER_WRITE)
                self._owed -= count
                client.write(self._refusal * count)
            if self._owed or self._is_due or (self._may_be_sending and not client.has_ended):
                return
            self._queue = None
            client.end_output()
        if client.has_ended:
            client.close(self._clock)

    def _parse(self) -> None:
        queue = self._queue
        if queue is None or self._is_due:
            return
        for _ in range(_BATCHES_PER_ITERATION):
            if not (count := queue.discard_some()):
                return
            self._owed += count
        self._is_due = self._may_be_sending = True
        asyncio.get_running_loop().call_soon(self._parse_on)

    def _parse_on(self) -> None:
        self._is_due = False
        self.advance()

    def _tick(self) -> None:
        client, had_input, self._has_input = self._socket, self._has_input, False
        if not client.is_open:
            return
        self._ticks += 1
        if self._ticks >= TICKS_MAX and had_input:
            client.abort()
        elif self._ticks >= TICKS_MAX or (self._queue is None and not client.unsent_bytes):
            client.close(self._clock)
        else:
            self._may_be_sending &= had_input
            self.advance()
            self._clock.call_later(_TICK_S, self._tick)


def dismiss_saved(connection: socket.socket, saved: SavedClient) -> None:
    """Close a client between two processes, after what its socket takes without waiting."""
    state, queue = saved.conversation, RequestQueue()
    in_doubt = state.batch.count if state.batch else 0
    unknown, refusal = errors_for(in_doubt, "it cannot continue after the restart")
    with connection, contextlib.suppress(OSError):
        connection.setblocking(False)
        for block in state.unparsed:
            queue.ahead.add(block)
        with contextlib.suppress(BlockingIOError):
            queue.ahead.add(connection.recv(_UNREAD_BYTES_MAX))
        connection.sendall(b"".join((*saved.unsent, Notices(saved.notices).failed_over(), unknown)))
        connection.sendall(refusal * (len(state.requests) - in_doubt))
        while count := queue.discard_some():
            connection.sendall(refusal * count)
