"""An admin port on a node without consensus, and three kinds of clients for it."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import hiredis
import uvloop

from raftkv.admin.console_socket import Channels
from raftkv.admin.feed import Feed
from raftkv.admin.pages import LivePages
from raftkv.admin.server import AdminServer
from raftkv.server.admin_auth import AdminLogins
from raftkv.server.net.websocket_connection import WebSocketAcceptor
from tests.support.cluster.wire import encode
from tests.support.free_ports import free_port
from tests.support.observe.exchanges import Network
from tests.support.observe.statuses import LEADER
from tests.support.server.harness import Node

LOGIN_NEEDED = {"login": "needed", "cluster_id": "cccccccccccccccccccccccccccccccc"}
# The header that a local proxy adds when it forwards a remote browser's request.
ELSEWHERE = {"X-Forwarded-For": "10.0.0.9"}


def admin_server(port: int, **parts: Any) -> AdminServer:
    """Return the admin server of a healthy leader without metrics."""
    healthy = {"status": lambda: LEADER, "is_draining": lambda: False, "failure": lambda: ""}
    return AdminServer(
        address=f"127.0.0.1:{port}", version="1.2.3", metrics=bytes, **healthy, **parts
    )


class AdminPort:
    """The admin port of one node; `login` is a user and a password, if any."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.port = free_port()
        self.links = links = Network("n1", "n2", "n3")
        feed = Feed(
            links.nodes["n1"].exchange,
            links.nodes["n1"].samples,
            wall_ms=lambda: 5,
            monotonic_s=lambda: links.now_s,
        )
        authenticator = AdminLogins(node.service)
        self.pages = LivePages(feed, names=tuple, origins=tuple, authenticator=authenticator)
        self.server = admin_server(
            self.port,
            observer=node.observer,
            pages=self.pages,
            channels=Channels(
                WebSocketAcceptor(node.service), names=tuple, pages=tuple, observer=node.observer
            ),
            authenticator=authenticator,
        )
        self.session: aiohttp.ClientSession

    async def answer_soon(self) -> None:
        """Simulate the node's replica, links and timers."""
        while True:
            self.links.deliver(after_s=0.001)
            self.node.replica.turn()
            self.node.replica.answer_indexed()
            self.node.service.tick()
            await asyncio.sleep(0.002)

    def connect(self, path: str, **headers: str) -> Any:
        """Open a WebSocket as a browser does."""
        own = {"Origin": f"http://127.0.0.1:{self.port}", "Sec-Fetch-Mode": "websocket"}
        return self.session.ws_connect(
            f"http://127.0.0.1:{self.port}{path}", headers={**own, **headers}
        )

    async def see_status(self, *login: str, **headers: str) -> str:
        """Return the response's HTTP status, followed by the error or the node id."""
        if login:
            packed = base64.b64encode(":".join(login).encode()).decode()
            headers["Authorization"] = f"Basic {packed}"
        url = f"http://127.0.0.1:{self.port}/api/status"
        async with self.session.get(url, headers=headers) as reply:
            document = await reply.json()
            assert ("WWW-Authenticate" in reply.headers) is (reply.status == 401)
            return f"{reply.status} {document.get('error', document.get('node_id'))}"

    async def see_live(self, *login: str, **headers: str) -> str:
        """Open the live feed; return the node id, or why access was denied."""
        try:
            async with self.connect("/api/live", **headers) as socket:
                told = await hear(socket)
                if told == LOGIN_NEEDED and login:
                    await socket.send_json({"user": login[0], "password": login[1]})
                    told = await hear(socket)
                return str(told.get("reason") or told.get("login") or told["node"])
        except aiohttp.WSServerHandshakeError as error:
            return str(error.status)

    async def act(self, *login: str, **headers: str) -> str:
        """Send RAFT STATUS through the page's client socket; return "seen" or the error."""
        requests = [[b"AUTH", *(word.encode() for word in login)]] if login else []
        reader = hiredis.Reader(replyError=str)
        try:
            async with self.connect("/api/client", **headers) as socket:
                for words in [*requests, [b"RAFT", b"STATUS"]]:
                    await socket.send_bytes(encode(*words))
                    while (reply := reader.gets()) is False:
                        message = await socket.receive(timeout=10)
                        if message.type is aiohttp.WSMsgType.CLOSE:
                            return f"{message.data} {message.extra}"
                        reader.feed(message.data)
                    if isinstance(reply, str):
                        return reply
                return "seen"
        except aiohttp.WSServerHandshakeError as error:
            return str(error.status)


async def hear(socket: aiohttp.ClientWebSocketResponse) -> dict[str, Any]:
    told = json.loads(await socket.receive_str(timeout=10))
    assert isinstance(told, dict)
    return told


def run(node: Node, scenario: Callable[[AdminPort], Awaitable[None]]) -> None:
    """Run a scenario against the admin port of a node."""

    async def main() -> None:
        flush_queue, loop = node.service.flush_queue, asyncio.get_running_loop()
        before = flush_queue.call_soon, flush_queue.call_later
        flush_queue.call_soon, flush_queue.call_later = loop.call_soon, loop.call_later
        port = AdminPort(node)
        await port.server.start()
        answering = asyncio.create_task(port.answer_soon())
        try:
            async with aiohttp.ClientSession() as port.session:
                await asyncio.wait_for(scenario(port), 30)
        finally:
            await port.server.stop()
            answering.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await answering
            flush_queue.call_soon, flush_queue.call_later = before

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())


async def raw_reply(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(request)
        with contextlib.suppress(ConnectionError):
            return await reader.read()
        return b""
    finally:
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()
