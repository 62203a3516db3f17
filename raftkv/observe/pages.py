"""The live page: its files, and one WebSocket for each that is open.

Owns the open pages and the beat at which they get news. All of them share one picture
(`observe.feed`), made and encoded once. Invariants: nothing is computed while no page is
open; a page has at most one message on its way, and one that reads slowly gets a new
snapshot when it is ready instead of all it has missed, so its memory is bounded; a page whose
user may look no longer is closed with the next picture; nothing that a page sends changes anything.

    /             the page, for browsers
    /page/...     its script and its style
    /api/live     the WebSocket

Who calls: `observe.admin_http` adds the routes. Tests: tests/unit/observe/test_pages.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import hashlib
from collections.abc import Callable, Iterable, Sequence
from importlib import resources
from typing import Final, NamedTuple, Protocol

from aiohttp import WSCloseCode, WSMsgType, web

from raftkv.observe.login import Visit, Visitors, let_in
from raftkv.observe.origin_check import CONTENT_POLICY, is_own_host, is_own_origin, is_served_at
from raftkv.observe.peer_reports import ORIGINS_MAX

# How often the picture is made anew, and how long answers of the others are waited for.
BEAT_S: Final = 0.25
_ANSWERS_S: Final = 0.1
_ANSWERS_STEP_S: Final = 0.005
# A page that takes nothing for so long is closed; a browser asleep connects again.
SEND_S_MAX: Final = 20.0
# Limit: a page says who looks at it, at most; a frame as large as this ends the connection.
_MESSAGE_BYTES_MAX: Final = 8 * 1024
RIGHTS_CHANGED: Final = "Your user or password has changed. Log in again."
_PING_S: Final = 10.0
# Longest wait for a page to take the reason why it is closed.
_PARTING_S: Final = 1.0
_BUNDLE: Final = "bundle"
_TYPES: Final = {
    ".html": "text/html",
    ".js": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
}


class Picture(Protocol):
    """What the pages show, as `observe.feed.Feed` makes it.

    Attributes:
        beat: Number of the newest picture.
        change: The message that leads there from the one before.
    """

    beat: int
    change: bytes

    def ask(self, origins: Sequence[str]) -> None:
        """Begin to find out how things are."""

    def is_waiting(self, patience_s: float) -> bool:
        """Whether somebody who was asked less than so long ago has still to answer."""

    def advance(self) -> None:
        """Make the next picture of what is known now."""

    def snapshot(self) -> bytes:
        """Return the newest picture as one message."""

    def clear(self) -> None:
        """Keep nothing: no page is open."""


class Bundle(NamedTuple):
    """Which files make up a page.

    Attributes:
        front: The one that browsers open.
        parts: What it loads.
    """

    front: str
    parts: frozenset[str]


NODE_PAGE: Final = Bundle("index.html", frozenset(("page.js", "page.css", "work.js", "work.css")))


class _File(NamedTuple):
    """One file of the page, as it is sent."""

    content_type: str
    etag: str
    plain: bytes
    packed: bytes


class _Page:
    """One open page.

    Attributes:
        origin: `host:port` under which the browser has it.
        is_served: This node has certainly served it.
        visit: Whoever looks at it; None where everybody may.
        beat: Newest picture that was sent.
    """

    __slots__ = ("beat", "is_served", "origin", "socket", "visit")

    def __init__(
        self, socket: web.WebSocketResponse, origin: str, *, is_served: bool, visit: Visit | None
    ) -> None:
        self.socket = socket
        self.visit = visit
        self.origin = origin
        self.is_served = is_served
        self.beat = -1


class LivePages:
    """All open pages of one node."""

    def __init__(
        self,
        feed: Picture,
        *,
        names: Callable[[], Iterable[str]],
        origins: Callable[[], Iterable[str]],
        bundle: Bundle = NODE_PAGE,
        visitors: Visitors | None = None,
    ) -> None:
        """Prepare.

        Args:
            feed: What the pages show.
            names: `host:port` of the members and of this node, by which browsers may come.
            origins: `host:port` of pages at other nodes, which may go on here.
            bundle: The page; that of a node by default.
            visitors: Know who may look; without them everybody may.
        """
        self._feed = feed
        self._names = names
        self._origins = origins
        self._bundle = bundle
        self._is_steady = False
        self._visitors = visitors
        self._pages: set[_Page] = set()
        # Of pages, and of those who have still to log in.
        self._sockets: dict[web.WebSocketResponse, asyncio.Transport] = {}
        self._news = asyncio.Condition()
        self._beating: asyncio.Task[None] | None = None
        self._files: dict[str, _File] = {}

    @property
    def count(self) -> int:
        """How many pages are open."""
        return len(self._pages)

    @property
    def served(self) -> dict[str, None]:
        """Under which addresses this node has certainly served open pages."""
        return dict.fromkeys(page.origin for page in self._pages if page.is_served)

    async def beat_always(self) -> None:
        """Make pictures also while no page is open, until cancelled."""
        self._is_steady = True
        self._beating = asyncio.current_task()
        await self._beat()

    def add_routes(self, application: web.Application) -> None:
        """Add everything but `/`, which other programs ask, too."""
        application.router.add_get("/page/{name}", self._handle_file)
        application.router.add_get("/api/live", self._handle_socket)
        application.on_shutdown.append(self._close_all)

    # ------------------------------------------------------------------- files

    async def index(self, request: web.Request) -> web.StreamResponse:
        """Answer a browser that opens the page."""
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
            # Packing takes ten milliseconds, which the clients of this node should not wait for.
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
        """Refuse a browser that came by a name which is not the cluster's.

        Raises:
            web.HTTPForbidden: It did.
        """
        if not is_own_host(_host(request), self._names()):
            raise web.HTTPForbidden(
                reason="This node does not know the name in the address. Open the page by the "
                "IP address of the node, or by the name that the cluster's members have."
            )

    # ------------------------------------------------------------------ sockets

    async def _handle_socket(self, request: web.Request) -> web.StreamResponse:
        self.check_host(request)
        origin = request.headers.get("Origin")
        if not is_own_origin(origin, _host(request), self._origins()):
            raise web.HTTPForbidden(reason="Only pages of this cluster may read this")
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
            if self._visitors is None or (visit := await let_in(request, socket, self._visitors)):
                await self._serve(request, socket, visit)
        except ConnectionError:
            pass  # A browser that leaves while something is sent is no event.
        finally:
            del self._sockets[socket]
            _cut_off(below)
        return socket

    async def _serve(
        self, request: web.Request, socket: web.WebSocketResponse, visit: Visit | None
    ) -> None:
        """Send pictures for as long as the page is open."""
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
                    await self._part(socket, WSCloseCode.POLICY_VIOLATION, "say nothing")
        finally:
            self._pages.discard(page)
            writing.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await writing
            self._stop_if_alone()

    async def _write(self, page: _Page) -> None:
        """Send what is new whenever the page has taken what was sent before."""
        feed = self._feed
        # A browser that leaves while something is sent is no event.
        with contextlib.suppress(ConnectionError, TimeoutError):
            while not page.socket.closed:
                async with self._news:
                    await self._news.wait_for(lambda: feed.beat > max(page.beat, 0))
                if page.visit is not None and not page.visit.may_see:
                    await self._part(page.socket, WSCloseCode.POLICY_VIOLATION, RIGHTS_CHANGED)
                    return
                follows = page.beat == feed.beat - 1
                message = feed.change if follows else feed.snapshot()
                page.beat = feed.beat
                async with asyncio.timeout(SEND_S_MAX):
                    await page.socket.send_str(message.decode())
        await self._part(page.socket, WSCloseCode.TRY_AGAIN_LATER)

    async def _part(self, socket: web.WebSocketResponse, code: int, reason: str = "") -> None:
        """Close a page; cut off one that does not read."""
        below = self._sockets.get(socket)
        if below is None:
            return
        asyncio.get_running_loop().call_later(_PARTING_S, _cut_off, below)
        with contextlib.suppress(ConnectionError):
            await socket.close(code=code, message=reason.encode())

    async def _beat(self) -> None:
        """Make the next picture for as long as somebody looks."""
        loop = asyncio.get_running_loop()
        while self._pages or self._is_steady:
            next_s = loop.time() + BEAT_S
            origins = dict.fromkeys(page.origin for page in self._pages if page.origin)
            self._feed.ask(list(origins)[:ORIGINS_MAX])
            while self._feed.is_waiting(_ANSWERS_S):
                await asyncio.sleep(_ANSWERS_STEP_S)
            self._feed.advance()
            async with self._news:
                self._news.notify_all()
            await asyncio.sleep(max(0.0, next_s - loop.time()))

    def _stop_if_alone(self) -> None:
        if not self._pages and not self._is_steady and self._beating is not None:
            self._beating.cancel()
            self._beating = None
            self._feed.clear()

    async def _close_all(self, _application: web.Application) -> None:
        """Send the pages to another node: this one stops."""
        await asyncio.gather(
            *(self._part(one, WSCloseCode.GOING_AWAY, "this node stops") for one in self._sockets),
            return_exceptions=True,
        )


def _cut_off(below: asyncio.Transport) -> None:
    """End a connection with unsent bytes: merely closed, it would stay until they are read."""
    if below.get_write_buffer_size():
        below.abort()


def _host(request: web.Request) -> str:
    """Return the `Host` header; without one, `request.host` may look a name up and block."""
    return request.headers.get("Host", "")


def _load(name: str) -> _File:
    """Read one file of the bundle. Called on a thread."""
    plain = resources.files("raftkv.observe").joinpath(_BUNDLE, name).read_bytes()
    digest = hashlib.sha256(plain).hexdigest()[:20]
    content_type = _TYPES["." + name.rpartition(".")[2]]
    return _File(content_type, f'"{digest}"', plain, gzip.compress(plain, 6, mtime=0))
