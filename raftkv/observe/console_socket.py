"""Pages that act: each of them is a client of the node, over a WebSocket.

Owns who may open such a channel, and how many there are. What comes through is the protocol of
Redis, and goes to a client connection like any other; so users, rights, limits and the audit trail
are those of the client port, and nothing here knows a command.

    /api/client   binary frames with the bytes of both directions

Invariants: no foreign page gets a channel, nor does anybody who would need a certificate at the
client port. While whoever connects may do everything, only this machine gets one: the port may be
open to more people than the client port. A refusal that concerns the user of a page of this cluster
reaches the page.

Who calls: `observe.admin_http` adds the route. Tests: tests/unit/observe/test_console_socket.py.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from aiohttp import WSCloseCode, web

from raftkv.observe.origin_check import is_acting_origin, is_from_browser, is_here, is_own_host
from raftkv.observe.socket_transport import FRAME_BYTES_MAX, Parting, SocketTransport
from raftkv.seams import Observer

# Limit: channels at once. One whose client has not logged in makes room for another.
CHANNELS_MAX: Final = 32
_HANDSHAKE_S: Final = 1.0
# What tells that the connection comes from a proxy, and the request from somewhere else.
_OF_PROXIES: Final = frozenset(("forwarded", "via", "x-forwarded-for", "x-real-ip"))

OPEN_CLUSTER: Final = (
    "The cluster has no password, so a page may act only at localhost, on the node's own machine."
)
NO_CERTIFICATE: Final = "Clients of this cluster need a certificate, which a page cannot show."
NO_PLACE: Final = f"{CHANNELS_MAX} pages act through this node already. Close some, or use another."
MADE_ROOM: Final = "This page had not logged in, and another one needed its place."
STOPPING: Final = "This node stops."


class Entrance(Protocol):
    """Lets pages in as clients; the server has the real one."""

    def connect(self) -> asyncio.Protocol:
        """Return the protocol of one more client."""
        ...

    def is_stranger(self, client: asyncio.Protocol) -> bool:
        """Whether a client has to log in before it may do anything."""
        ...

    def reason(self, client: asyncio.Protocol) -> str:
        """Return why a client was cut off, in at most 123 bytes; empty if it was not."""
        ...

    @property
    def is_open(self) -> bool:
        """Whether everybody is somebody without a password."""
        ...

    @property
    def is_draining(self) -> bool:
        """Whether the node is about to stop."""
        ...

    def needs_certificate(self, *, is_local: bool) -> bool:
        """Whether a client would need one at every client port that it can reach."""
        ...


class Channels:
    """All channels of one node."""

    def __init__(
        self,
        entrance: Entrance,
        *,
        names: Callable[[], Iterable[str]],
        pages: Callable[[], Iterable[str]],
        observer: Observer,
    ) -> None:
        """Prepare.

        Args:
            entrance: Lets clients in.
            names: `host:port` of the members and of this node, by which browsers may come.
            pages: `host:port` of pages that other nodes have served.
            observer: Hears of refusals.
        """
        self._entrance = entrance
        self._names = names
        self._pages = pages
        self._observer = observer
        # In the order in which they came.
        self._open: dict[SocketTransport, asyncio.Protocol] = {}

    @property
    def count(self) -> int:
        """How many there are."""
        return len(self._open)

    def keeps(self, below: asyncio.BaseTransport | None) -> bool:
        """Whether a connection carries a client that has logged in: others may go first."""
        return any(
            transport.below is below and not self._entrance.is_stranger(client)
            for transport, client in self._open.items()
        )

    def add_routes(self, application: web.Application) -> None:
        """Add the path."""
        application.router.add_get("/api/client", self._handle)
        application.on_shutdown.append(self._close_all)

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        self._check_page(request)
        socket = web.WebSocketResponse(
            # The first size that is too much.
            compress=False, max_msg_size=FRAME_BYTES_MAX + 1, timeout=_HANDSHAKE_S
        )  # fmt: skip
        await socket.prepare(request)
        host = request.headers.get("Host", "")
        is_local = is_here(request.remote or "", host) and not _is_by_proxy(request)
        try:
            self._check_user(is_local=is_local)
            await self._make_room()
        except Parting as parting:
            self._observer.event(
                "admin_refused",
                path=request.path,
                address=request.remote or "",
                reason=parting.reason,
            )
            await socket.close(code=parting.code, message=parting.reason.encode())
            return socket
        below = request.transport
        if below is not None:
            await self._carry(socket, below, is_local=is_local)
        return socket

    async def _carry(
        self, socket: web.WebSocketResponse, below: asyncio.Transport, *, is_local: bool
    ) -> None:
        client = self._entrance.connect()
        transport = SocketTransport(
            socket,
            below,
            client,
            # Users may have changed since.
            check=lambda: self._check_user(is_local=is_local),
            parting=lambda: self._parting(client),
        )
        self._open[transport] = client
        try:
            await transport.run()
        finally:
            del self._open[transport]

    # ------------------------------------------------------------------- who may

    def _check_page(self, request: web.Request) -> None:
        """Refuse foreign pages without a word that they could read.

        Raises:
            web.HTTPForbidden: It is one.
        """
        headers = request.headers
        host, origin = headers.get("Host", ""), headers.get("Origin")
        is_hidden = origin is None and is_from_browser(headers)
        if (
            is_hidden
            or not is_own_host(host, self._names())
            or not is_acting_origin(origin, host, self._pages(), is_secure=request.secure)
        ):
            raise web.HTTPForbidden(reason="Only pages of this cluster may act through this node")

    def _check_user(self, *, is_local: bool) -> None:
        """Refuse who may not be a client here.

        Args:
            is_local: He is on the node's own machine.

        Raises:
            Parting: With the reason.
        """
        entrance = self._entrance
        if entrance.needs_certificate(is_local=is_local):
            raise Parting(WSCloseCode.POLICY_VIOLATION, NO_CERTIFICATE)
        if entrance.is_open and not is_local:
            raise Parting(WSCloseCode.POLICY_VIOLATION, OPEN_CLUSTER)

    async def _make_room(self) -> None:
        """End the oldest channel whose client has not logged in, if there are too many.

        Raises:
            Parting: All have.
        """
        if len(self._open) < CHANNELS_MAX:
            return
        for transport, client in self._open.items():
            if not transport.is_closing() and self._entrance.is_stranger(client):
                await transport.part(Parting(WSCloseCode.POLICY_VIOLATION, MADE_ROOM))
                return
        raise Parting(WSCloseCode.POLICY_VIOLATION, NO_PLACE)

    # ------------------------------------------------------------------- the end

    def _parting(self, client: asyncio.Protocol) -> Parting:
        """Return what a page is told whose client connection was ended by the node."""
        if self._entrance.is_draining:
            return Parting(WSCloseCode.GOING_AWAY, STOPPING)
        reason = self._entrance.reason(client)
        return Parting(WSCloseCode.POLICY_VIOLATION if reason else WSCloseCode.OK, reason)

    async def _close_all(self, _application: web.Application) -> None:
        for transport in list(self._open):
            with contextlib.suppress(ConnectionError):
                await transport.part(Parting(WSCloseCode.GOING_AWAY, STOPPING))


def _is_by_proxy(request: web.Request) -> bool:
    """Whether a request was handed on by somebody who says so."""
    return not _OF_PROXIES.isdisjoint(map(str.lower, request.headers))
