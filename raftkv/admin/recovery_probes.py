"""Answers health checks on the admin port while a node loads its data.

Recovery blocks the node's event loop, for minutes in a large store. Without an answer to `/livez`,
a supervisor would restart the node before it ever finishes. A thread therefore serves the port
until recovery ends. It reads nothing of the node but a count of its progress, by which `/livez`
tells a long recovery from one that hangs.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raftkv.admin.plain_http import REQUEST_BYTES_MAX, HttpExchange, json_response, request_line
from raftkv.seams import Observer
from raftkv.supervision.systemd import STALL_S
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import SocketListener

# Most recoveries end sooner, and a closed port is what clients expect of a node that starts.
DELAY_S: Final = 3.0
REASON: Final = "recovering: this node is loading its data"
_BUSY_REASON: Final = "busy: this node is executing long commands"
_ANSWERING_S: Final = 0.2
_POLL_S: Final = 0.02


def response_to(request: bytes, stalled_s: float = 0.0, reason: str = REASON) -> bytes:
    """Return the HTTP response to a request: 503, except for `/livez` while recovery progresses."""
    method, path = request_line(request)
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
    return json_response(method, status, document)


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
            request = connection.recv(REQUEST_BYTES_MAX)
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
            lambda: HttpExchange(connections, lambda head: response_to(head, progress.stalled_s())),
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
