"""Answers health checks on the admin port while a node loads its data.

Recovery blocks the node's event loop, for minutes in a large store. Without an answer to `/livez`,
a supervisor would restart the node before it ever finishes. A thread therefore serves the port
until recovery ends. It reads nothing of the node but a count of its progress, by which `/livez`
tells a long recovery from one that hangs.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raftkv.observe.systemd import STALL_S
from raftkv.seams import Observer
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import SocketListener

# Most recoveries end sooner, and a closed port is what clients expect of a node that starts.
DELAY_S: Final = 3.0
REASON: Final = "recovering: this node is loading its data"
# Limit: concurrent connections. A new one evicts the oldest.
CONNECTIONS_MAX: Final = 16
# Limit: the request line and headers.
_REQUEST_BYTES_MAX: Final = 16 * 1024
_BUSY_REASON: Final = "busy: this node is executing long commands"
_ANSWERING_S: Final = 0.2
_POLL_S: Final = 0.02


def response_to(request: bytes, stalled_s: float = 0.0, reason: str = REASON) -> bytes:
    """Return the HTTP response to a request: 503, except for `/livez` while recovery progresses."""
    method, _, rest = request.partition(b" ")
    path = rest.partition(b" ")[0].partition(b"?")[0]
    document: dict[str, object]
    if path == b"/livez" and stalled_s > STALL_S:
        status = "503 Service Unavailable"
        reason = f"recovery has made no progress for {stalled_s:.0f} s"
        document = {"live": False, "reasons": [reason]}
    elif path == b"/livez":
        status, document = "200 OK", {"live": True, "reasons": []}
    elif path == b"/readyz":
        status = "503 Service Unavailable"
        document = {"ready": False, "reasons": [reason], "warnings": [], "leader": None}
    else:
        status, document = "503 Service Unavailable", {"error": reason}
    body = json.dumps(document, indent=2) + "\n"
    head = (
        f"HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\nConnection: close\r\nServer: raftkv\r\n\r\n"
    )
    return (head if method == b"HEAD" else head + body).encode()


def answer_waiting(
    connections: Iterable[socket.socket], tls: Callable[[], ssl.SSLContext] | None
) -> None:
    """Answer probes in place of a busy event loop, for a bounded time."""
    ends_s = time.monotonic() + _ANSWERING_S
    for plain in connections:
        plain.settimeout(_ANSWERING_S)
        with (
            contextlib.suppress(OSError),
            plain if tls is None else tls().wrap_socket(plain, server_side=True) as connection,
        ):
            request = connection.recv(_REQUEST_BYTES_MAX)
            connection.sendall(response_to(request, reason=_BUSY_REASON))
        if time.monotonic() > ends_s:
            return


class _Progress:
    """Measures for how long a count has not changed."""

    def __init__(self, count: Callable[[], int]) -> None:
        self._count = count
        self._seen = count()
        self._changed_s = time.monotonic()

    def stalled_s(self) -> float:
        now_s = time.monotonic()
        if (count := self._count()) != self._seen:
            self._seen, self._changed_s = count, now_s
        return now_s - self._changed_s


class _Probe(asyncio.Protocol):
    """One connection, which gets one response."""

    _transport: asyncio.Transport

    def __init__(self, connections: list[asyncio.Transport], progress: _Progress) -> None:
        self._progress = progress
        self._connections = connections
        self._request = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._connections.append(transport)
        if len(self._connections) > CONNECTIONS_MAX:
            self._connections.pop(0).abort()

    def connection_lost(self, _error: Exception | None) -> None:
        # After a failed TLS handshake, no connection was made.
        if getattr(self, "_transport", None) in self._connections:
            self._connections.remove(self._transport)

    def data_received(self, data: bytes) -> None:
        self._request += data
        if b"\r\n\r\n" in self._request:
            self._transport.write(response_to(self._request, self._progress.stalled_s()))
            self._transport.close()
        elif len(self._request) > _REQUEST_BYTES_MAX:
            self._transport.abort()


@contextlib.contextmanager
def answering_probes(
    address: str,
    tls: Callable[[], ssl.SSLContext] | None,
    observer: Observer,
    count_progress: Callable[[], int],
) -> Iterator[None]:
    """Serve `address` if the block takes longer than `DELAY_S`, and release it at the end."""
    done = threading.Event()
    progress = _Progress(count_progress)

    async def serve() -> None:
        connections: list[asyncio.Transport] = []
        listener = SocketListener(
            address,
            lambda: _Probe(connections, progress),
            observer,
            port=Port.ADMIN,
            tls=tls,
        )
        # If the address is taken, the node reports it when it opens its ports.
        with contextlib.suppress(OSError):
            await listener.start()
            while not done.is_set():
                await asyncio.sleep(_POLL_S)
        listener.stop()
        for transport in connections:
            transport.abort()

    def run() -> None:
        if not done.wait(DELAY_S):
            asyncio.run(serve())

    thread = threading.Thread(target=run, name="raftkv-probes", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
