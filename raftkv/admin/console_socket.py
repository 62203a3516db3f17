"""Lets the live page send commands over a WebSocket, which is called a *channel* here.

This module decides who may open a channel, and limits their number. A channel carries the Redis
protocol to an ordinary client connection. Users, permissions, limits and the audit trail are
therefore those of the client port, and nothing here interprets a command.

    /api/client   binary frames with the bytes of both directions

Invariants:
* Pages of other sites get no channel, nor do users who lack a required client certificate.
* While the cluster has no password, only the local machine gets a channel, because the admin port
  may be exposed more widely than the client port.
* A page of this cluster is told why its user was rejected.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, Protocol

from aiohttp import WSCloseCode, web

from raftkv.admin.origin_check import (
    is_acting_origin,
    is_by_proxy,
    is_from_browser,
    is_here,
    is_own_host,
)
from raftkv.admin.socket_transport import FRAME_BYTES_MAX, SocketClosing, SocketTransport
from raftkv.seams import Observer

# Limit: concurrent channels. An unauthenticated one is evicted to make room.
CHANNELS_MAX: Final = 32
_HANDSHAKE_S: Final = 1.0

OPEN_CLUSTER: Final = "The cluster has no password, so commands are accepted only from localhost."
NO_CERTIFICATE: Final = "This cluster requires a client certificate. Install one, and use HTTPS."
NO_PLACE: Final = f"The limit of {CHANNELS_MAX} pages is reached. Close some, or use another node."
MADE_ROOM: Final = "This page had not logged in, and was disconnected to make room for another."
STOPPING: Final = "This node is shutting down."


class ClientAcceptor(Protocol):
    """Accepts browser connections as Redis clients; implemented by the server."""

    def connect(self) -> asyncio.Protocol:
        """Return the asyncio protocol for a new client connection."""
        ...

    def is_unauthenticated(self, client: asyncio.Protocol) -> bool:
        """Whether a client must log in before it can run commands."""
        ...

    def reason(self, client: asyncio.Protocol) -> str:
        """Return why a client was disconnected, in at most 123 bytes; empty if it was not."""
        ...

    @property
    def is_open(self) -> bool:
        """Whether clients can run commands without a password."""
        ...

    @property
    def is_draining(self) -> bool:
        """Whether the node is shutting down."""
        ...

    def needs_certificate(self, *, is_local: bool) -> bool:
        """Whether every client port that this client can reach requires a certificate."""
        ...


class Channels:
    """The WebSocket client connections (channels) that browsers have open to one node."""

    def __init__(
        self,
        entrance: ClientAcceptor,
        *,
        names: Callable[[], Iterable[str]],
        pages: Callable[[], Iterable[str]],
        observer: Observer,
    ) -> None:
        """Configure the endpoint.

        Args:
            entrance: Creates the client connections.
            names: Returns the `host:port` of this node and the members, accepted as `Host`.
            pages: Returns the `host:port` of pages served by other nodes, accepted as `Origin`.
            observer: Receives an event for each rejection.
        """
        self._entrance = entrance
        self._names = names
        self._pages = pages
        self._observer = observer
        # In the order opened.
        self._open: dict[SocketTransport, asyncio.Protocol] = {}

    @property
    def count(self) -> int:
        """Number of open WebSocket client connections."""
        return len(self._open)

    def keeps(self, below: asyncio.BaseTransport | None) -> bool:
        """Whether a connection belongs to a logged-in client, and so must not be evicted."""
        return any(
            transport.below is below and not self._entrance.is_unauthenticated(client)
            for transport, client in self._open.items()
        )

    def add_routes(self, application: web.Application) -> None:
        """Register `/api/client`."""
        application.router.add_get("/api/client", self._handle)
        application.on_shutdown.append(self._close_all)

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        self._check_page(request)
        socket = web.WebSocketResponse(
            # aiohttp's limit is exclusive.
            compress=False, max_msg_size=FRAME_BYTES_MAX + 1, timeout=_HANDSHAKE_S
        )  # fmt: skip
        await socket.prepare(request)
        host = request.headers.get("Host", "")
        is_local = is_here(request.remote or "", host) and not is_by_proxy(request.headers)
        is_certified = bool(request.get_extra_info("peercert"))
        check = partial(self._check_user, is_local=is_local, is_certified=is_certified)
        try:
            check()
            await self._make_room()
        except SocketClosing as closing:
            self._observer.event(
                "admin_refused",
                path=request.path,
                address=request.remote or "",
                reason=closing.reason,
            )
            await socket.close(code=closing.code, message=closing.reason.encode())
            return socket
        below = request.transport
        if below is not None:
            await self._carry(socket, below, check)
        return socket

    async def _carry(
        self, socket: web.WebSocketResponse, below: asyncio.Transport, check: Callable[[], None]
    ) -> None:
        client = self._entrance.connect()
        transport = SocketTransport(
            socket,
            below,
            client,
            # Checked again for each frame, because the users may have changed.
            check=check,
            closing=lambda: self._closing_reason(client),
        )
        self._open[transport] = client
        try:
            await transport.run()
        finally:
            del self._open[transport]

    # ------------------------------------------------------------- authorization

    def _check_page(self, request: web.Request) -> None:
        """Reject a page from another site before the WebSocket handshake, so it learns nothing.

        Raises:
            web.HTTPForbidden: The page does not belong to this cluster.
        """
        headers = request.headers
        host, origin = headers.get("Host", ""), headers.get("Origin")
        is_hidden = origin is None and is_from_browser(headers)
        if (
            is_hidden
            or not is_own_host(host, self._names())
            or not is_acting_origin(origin, host, self._pages(), is_secure=request.secure)
        ):
            raise web.HTTPForbidden(reason="Only pages of this cluster may send commands")

    def _check_user(self, *, is_local: bool, is_certified: bool) -> None:
        """Check that the browser's user may open a client connection.

        Args:
            is_local: The browser runs on the node's own machine.
            is_certified: It has presented a certificate from a trusted CA.

        Raises:
            SocketClosing: Access is denied; the exception carries the reason.
        """
        entrance = self._entrance
        if not is_certified and entrance.needs_certificate(is_local=is_local):
            raise SocketClosing(WSCloseCode.POLICY_VIOLATION, NO_CERTIFICATE)
        if entrance.is_open and not is_local:
            raise SocketClosing(WSCloseCode.POLICY_VIOLATION, OPEN_CLUSTER)

    async def _make_room(self) -> None:
        """At the connection limit, close the oldest unauthenticated WebSocket.

        Raises:
            SocketClosing: All connections are authenticated.
        """
        if len(self._open) < CHANNELS_MAX:
            return
        for transport, client in self._open.items():
            if not transport.is_closing() and self._entrance.is_unauthenticated(client):
                await transport.close_with(SocketClosing(WSCloseCode.POLICY_VIOLATION, MADE_ROOM))
                return
        raise SocketClosing(WSCloseCode.POLICY_VIOLATION, NO_PLACE)

    # ------------------------------------------------------------------- closing

    def _closing_reason(self, client: asyncio.Protocol) -> SocketClosing:
        """Return the close code and reason for a connection that the node has ended."""
        if self._entrance.is_draining:
            return SocketClosing(WSCloseCode.GOING_AWAY, STOPPING)
        reason = self._entrance.reason(client)
        return SocketClosing(WSCloseCode.POLICY_VIOLATION if reason else WSCloseCode.OK, reason)

    async def _close_all(self, _application: web.Application) -> None:
        for transport in list(self._open):
            with contextlib.suppress(ConnectionError):
                await transport.close_with(SocketClosing(WSCloseCode.GOING_AWAY, STOPPING))
