"""Serves the live page: static files, and one WebSocket per open page.

All pages share one view of the cluster (`admin.feed`), which is built and encoded once per update
interval.

    /             the page, for browsers
    /page/...     its scripts and styles
    /api/live     the WebSocket

Invariants:
* No view is computed while no page is open.
* A page has at most one message in flight. A slow page gets a fresh snapshot instead of the updates
  it missed, so its memory is bounded.
* A page whose user loses permission is closed at the next update.
* A user that is bound to databases gets only their part of each message.
* Nothing that a page sends here changes any state.
"""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import hashlib
import struct
from collections.abc import Callable, Iterable, Sequence
from importlib import resources
from typing import Final, NamedTuple, Protocol

from aiohttp import WSCloseCode, WSMsgType, web

from raftkv.admin.feed import MISSED_BEATS_MAX
from raftkv.admin.login import AdminAccess, AdminAuthenticator, let_in
from raftkv.admin.origin_check import CONTENT_POLICY, is_own_host, is_own_origin, is_served_at
from raftkv.admin.peer_reports import ORIGINS_MAX
from raftkv.types.own_databases import Databases

# Update interval, and how long each update waits for the other nodes' reports.
BEAT_S: Final = 0.25
_ANSWERS_S: Final = 0.1
_ANSWERS_STEP_S: Final = 0.005
# A page that reads nothing for this long is closed; a suspended browser reconnects.
SEND_S_MAX: Final = 20.0
# Limit: a page sends only its login; a frame of this size closes the connection.
_MESSAGE_BYTES_MAX: Final = 8 * 1024
PERMISSIONS_CHANGED: Final = "Your user or password has changed. Log in again."
_PING_S: Final = 10.0
# Maximum wait for a page to read its close frame.
_CLOSE_TIMEOUT_S: Final = 1.0
_BUNDLE: Final = "bundle"
_TYPES: Final = {
    ".html": "text/html",
    ".js": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
}


class ClusterView(Protocol):
    """The view that the pages show; implemented by `admin.feed.Feed`.

    Attributes:
        beat: Number of the latest view.
        change: The message that updates the previous view to the latest.
    """

    beat: int
    change: bytes

    def ask(self, origins: Sequence[str]) -> None:
        """Start collecting status reports from all nodes."""

    def is_waiting(self, patience_s: float) -> bool:
        """Whether a request sent within the last `patience_s` seconds is still unanswered."""

    def advance(self) -> None:
        """Build the next cluster view from the latest status reports."""

    def snapshot(self) -> bytes:
        """Return the latest cluster view in full, as one message."""

    def opening(self) -> bytes:
        """Return the same as `snapshot`, and whatever else a page needs to know of the past."""

    def within(self, message: bytes, databases: Databases) -> bytes:
        """Return one of these messages as a user of these databases sees it."""

    def clear(self) -> None:
        """Drop all state; called when the last browser disconnects."""


class Bundle(NamedTuple):
    """The files that make up a page.

    Attributes:
        front: The HTML file that browsers open.
        parts: The files that it loads.
    """

    front: str
    parts: frozenset[str]


NODE_PAGE: Final = Bundle("index.html", frozenset(("page.js", "page.css", "work.js", "work.css")))


class _File(NamedTuple):
    """One static file, plain and gzipped."""

    content_type: str
    etag: str
    plain: bytes
    packed: bytes


class _Page:
    """One browser tab that is connected to the live page.

    Attributes:
        origin: The page's `host:port` in the browser.
        is_served: This node has verifiably served the page.
        visit: The viewing user's access; None if no authorization is configured.
        beat: Number of the latest view sent.
    """

    __slots__ = ("beat", "is_served", "origin", "socket", "visit")

    def __init__(
        self,
        socket: web.WebSocketResponse,
        origin: str,
        *,
        is_served: bool,
        visit: AdminAccess | None,
    ) -> None:
        self.socket = socket
        self.visit = visit
        self.origin = origin
        self.is_served = is_served
        self.beat = -1


class LivePages:
    """Serves the live page, and sends cluster updates to all connected browsers."""

    def __init__(
        self,
        feed: ClusterView,
        *,
        names: Callable[[], Iterable[str]],
        origins: Callable[[], Iterable[str]],
        bundle: Bundle = NODE_PAGE,
        authenticator: AdminAuthenticator | None = None,
    ) -> None:
        """Configure the page server.

        Args:
            feed: The view to show.
            names: Returns the `host:port` of this node and the members, accepted as `Host`.
            origins: Returns the `host:port` of pages at other nodes, which may fail over here.
            bundle: The page's files; by default those of the node page.
            authenticator: Authorizes viewers; without it, the page is public.
        """
        self._feed = feed
        self._names = names
        self._origins = origins
        self._bundle = bundle
        self._is_steady = False
        self._authenticator = authenticator
        self._pages: set[_Page] = set()
        # Includes sockets that have not logged in yet.
        self._sockets: dict[web.WebSocketResponse, asyncio.Transport] = {}
        self._updated = asyncio.Condition()
        self._beating: asyncio.Task[None] | None = None
        self._files: dict[str, _File] = {}

    @property
    def count(self) -> int:
        """Number of connected browser pages."""
        return len(self._pages)

    @property
    def served(self) -> dict[str, None]:
        """The origins of the open live pages that are known to come from this node."""
        return dict.fromkeys(page.origin for page in self._pages if page.is_served)

    async def beat_always(self) -> None:
        """Keep updating the cluster view until cancelled, even if no browser is connected."""
        self._is_steady = True
        self._beating = asyncio.current_task()
        await self._beat()

    def add_routes(self, application: web.Application) -> None:
        """Register all routes except `/`, which also serves non-browser clients."""
        application.router.add_get("/page/{name}", self._handle_file)
        application.router.add_get("/api/live", self._handle_socket)
        application.on_shutdown.append(self._close_all)

    # ------------------------------------------------------------------- files

    async def index(self, request: web.Request) -> web.StreamResponse:
        """Serve the page's HTML."""
        self.check_host(request)
        response = await self._file(request, self._bundle.front)
        response.headers["Content-Security-Policy"] = CONTENT_POLICY
        return response

    async def _handle_file(self, request: web.Request) -> web.StreamResponse:
        name = request.match_info["name"]
        if name not in self._bundle.parts:
            raise web.HTTPNotFound
        return await self._file(request, name)

    async def _file(self, request: web.Request, name: str) -> web.StreamResponse:
        file = self._files.get(name)
        if file is None:
            # Compression takes about 10 ms, which must not block this node's clients.
            loop = asyncio.get_running_loop()
            try:
                file = await loop.run_in_executor(None, _load, name)
            except FileNotFoundError:
                raise web.HTTPNotFound from None
            self._files[name] = file
        headers = {
            "Cache-Control": "no-cache",
            "ETag": file.etag,
            "Referrer-Policy": "no-referrer",
            "Vary": "Accept, Accept-Encoding",
            "X-Content-Type-Options": "nosniff",
        }
        if request.headers.get("If-None-Match") == file.etag:
            return web.Response(status=304, headers=headers)
        body = file.plain
        if "gzip" in request.headers.get("Accept-Encoding", ""):
            headers["Content-Encoding"] = "gzip"
            body = file.packed
        return web.Response(
            body=body, content_type=file.content_type, charset="utf-8", headers=headers
        )

    def check_host(self, request: web.Request) -> None:
        """Reject a browser that used a host name which is not the cluster's.

        Raises:
            web.HTTPForbidden: The name is unknown.
        """
        if not is_own_host(_host(request), self._names()):
            raise web.HTTPForbidden(
                reason="Unknown host name. Open the page at the node's IP address, or at a host "
                "name from the cluster's member addresses."
            )

    # ------------------------------------------------------------------ sockets

    async def _handle_socket(self, request: web.Request) -> web.StreamResponse:
        self.check_host(request)
        origin = request.headers.get("Origin")
        if not is_own_origin(origin, _host(request), self._origins()):
            raise web.HTTPForbidden(reason="Only pages of this cluster may read the live feed")
        socket = web.WebSocketResponse(
            heartbeat=_PING_S, compress=False, max_msg_size=_MESSAGE_BYTES_MAX
        )
        await socket.prepare(request)
        below = request.transport
        if below is None:
            return socket
        self._sockets[socket] = below
        try:
            visit = None
            if self._authenticator is None or (
                visit := await let_in(request, socket, self._authenticator)
            ):
                await self._serve(request, socket, visit)
        except ConnectionError:
            pass  # A browser that disconnects during a send is not an error.
        finally:
            del self._sockets[socket]
            _abort_if_unsent(below)
        return socket

    async def _serve(
        self, request: web.Request, socket: web.WebSocketResponse, visit: AdminAccess | None
    ) -> None:
        """Send cluster updates to a browser until it disconnects."""
        origin = request.headers.get("Origin", "").lower().partition("://")[2]
        local = None if request.transport is None else request.transport.get_extra_info("sockname")
        is_served = is_served_at(origin, local, self._names())
        page = _Page(socket, origin, is_served=is_served, visit=visit)
        self._pages.add(page)
        if self._beating is None or self._beating.done():
            self._beating = asyncio.create_task(self._beat())
        writing = asyncio.create_task(self._write(page))
        try:
            async for message in socket:
                if message.type in (WSMsgType.TEXT, WSMsgType.BINARY):
                    await self._close_socket(
                        socket, WSCloseCode.POLICY_VIOLATION, "unexpected message"
                    )
        finally:
            self._pages.discard(page)
            writing.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await writing
            self._stop_if_alone()

    async def _write(self, page: _Page) -> None:
        """Send each new cluster view once the browser has read the previous message."""
        feed = self._feed
        shown: Databases = None
        # A browser that disconnects during a send is not an error.
        with contextlib.suppress(ConnectionError, TimeoutError):
            while not page.socket.closed:
                async with self._updated:
                    await self._updated.wait_for(lambda: feed.beat > max(page.beat, 0))
                if page.visit is not None and not page.visit.may_see:
                    await self._close_socket(
                        page.socket, WSCloseCode.POLICY_VIOLATION, PERMISSIONS_CHANGED
                    )
                    return
                missed = feed.beat - page.beat - 1
                databases = None if page.visit is None else page.visit.databases
                if page.beat < 0 or missed > MISSED_BEATS_MAX or databases != shown:
                    message = feed.opening()
                else:
                    message = feed.snapshot() if missed else feed.change
                page.beat, shown = feed.beat, databases
                async with asyncio.timeout(SEND_S_MAX):
                    await page.socket.send_str(feed.within(message, databases).decode())
        await self._close_socket(page.socket, WSCloseCode.TRY_AGAIN_LATER)

    def interject(self, message: bytes) -> None:
        """Send a short message while the event loop is blocked; the next view comes in full."""
        size = len(message)
        # The header of a text frame (RFC 6455), because aiohttp sends only from a coroutine.
        head = bytes((0x81, size)) if size < 126 else struct.pack("!BBH", 0x81, 126, size)
        for page in self._pages:
            below = self._sockets[page.socket]
            is_ready = not (
                page.socket.closed or below.is_closing() or below.get_write_buffer_size()
            )
            if is_ready and page.beat >= 0 and (page.visit is None or page.visit.may_see):
                page.beat = min(page.beat, self._feed.beat - 1)
                below.write(head + message)

    async def _close_socket(
        self, socket: web.WebSocketResponse, code: int, reason: str = ""
    ) -> None:
        """Close a browser's WebSocket, and abort it if the browser is not reading."""
        below = self._sockets.get(socket)
        if below is None:
            return
        asyncio.get_running_loop().call_later(_CLOSE_TIMEOUT_S, _abort_if_unsent, below)
        with contextlib.suppress(ConnectionError):
            await socket.close(code=code, message=reason.encode())

    async def _beat(self) -> None:
        """Update the cluster view periodically while a browser is connected."""
        loop = asyncio.get_running_loop()
        while self._pages or self._is_steady:
            next_s = loop.time() + BEAT_S
            origins = dict.fromkeys(page.origin for page in self._pages if page.origin)
            self._feed.ask(list(origins)[:ORIGINS_MAX])
            while self._feed.is_waiting(_ANSWERS_S):
                await asyncio.sleep(_ANSWERS_STEP_S)
            self._feed.advance()
            async with self._updated:
                self._updated.notify_all()
            await asyncio.sleep(max(0.0, next_s - loop.time()))

    def _stop_if_alone(self) -> None:
        if not self._pages and not self._is_steady and self._beating is not None:
            self._beating.cancel()
            self._beating = None
            self._feed.clear()

    async def _close_all(self, _application: web.Application) -> None:
        """Close all WebSockets at shutdown, so that the browsers fail over to another node."""
        await asyncio.gather(
            *(
                self._close_socket(one, WSCloseCode.GOING_AWAY, "shutting down")
                for one in self._sockets
            ),
            return_exceptions=True,
        )


def _abort_if_unsent(below: asyncio.Transport) -> None:
    """Abort a connection with unsent bytes; a normal close would wait until they are read."""
    if below.get_write_buffer_size():
        below.abort()


def _host(request: web.Request) -> str:
    """Return the `Host` header; without one, `request.host` may block on a name lookup."""
    return request.headers.get("Host", "")


def _load(name: str) -> _File:
    """Read and compress one file of the bundle; runs on a worker thread."""
    plain = resources.files("raftkv.admin").joinpath(_BUNDLE, name).read_bytes()
    digest = hashlib.sha256(plain).hexdigest()[:20]
    content_type = _TYPES["." + name.rpartition(".")[2]]
    return _File(content_type, f'"{digest}"', plain, gzip.compress(plain, 6, mtime=0))
