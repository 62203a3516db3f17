"""Just enough HTTP for probes and scrapes, where the full admin port is not available."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from typing import Final, cast

# Limit: concurrent connections. A new one evicts the oldest.
CONNECTIONS_MAX: Final = 16
# Limit: the request line and headers.
REQUEST_BYTES_MAX: Final = 16 * 1024


def request_line(request: bytes) -> tuple[bytes, bytes]:
    """Return a request's method, and its path without the query."""
    method, _, rest = request.partition(b" ")
    return method, rest.partition(b" ")[0].partition(b"?")[0]


def response(method: bytes, status: str, content_type: str, body: bytes) -> bytes:
    head = (
        f"HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\nConnection: close\r\nServer: raftkv\r\n\r\n"
    ).encode()
    return head if method == b"HEAD" else head + body


def json_response(method: bytes, status: str, document: Mapping[str, object]) -> bytes:
    body = json.dumps(document, indent=2) + "\n"
    return response(method, status, "application/json", body.encode())


class HttpExchange(asyncio.Protocol):
    """One connection, which gets one response."""

    _transport: asyncio.Transport

    def __init__(
        self, connections: list[asyncio.Transport], respond: Callable[[bytes], bytes]
    ) -> None:
        self._respond = respond
        self._connections = connections
        self._request = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's is no subclass.
        self._connections.append(self._transport)
        if len(self._connections) > CONNECTIONS_MAX:
            self._connections.pop(0).abort()

    def connection_lost(self, _error: Exception | None) -> None:
        # After a failed TLS handshake, no connection was made.
        if getattr(self, "_transport", None) in self._connections:
            self._connections.remove(self._transport)

    def data_received(self, data: bytes) -> None:
        self._request += data
        if b"\r\n\r\n" in self._request:
            self._transport.write(self._respond(self._request))
            self._transport.close()
        elif len(self._request) > REQUEST_BYTES_MAX:
            self._transport.abort()
