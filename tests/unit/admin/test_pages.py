"""The live page over a real socket: files, sockets, and readers that sleep."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import json
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import pytest
import uvloop
from aiohttp import web

from raftkv.admin import pages
from raftkv.admin.feed import Feed
from raftkv.admin.pages import LivePages
from raftkv.admin.server import CONNECTIONS_MAX
from raftkv.types import NodeId
from tests.support.free_ports import free_port
from tests.support.observe.exchanges import Network
from tests.support.server.admin_port import admin_server, raw_reply
from tests.support.waiting import until

HTML = {"Accept": "text/html,*/*"}


class Served:
    """The admin port of n1 with its page; the other nodes are fakes that answer at once."""

    def __init__(self) -> None:
        self.network = Network("n1", "n2", "n3")
        self.exchange = self.network.nodes["n1"].exchange
        self.feed = Feed(
            self.exchange,
            self.network.nodes["n1"].samples,
            wall_ms=lambda: 5,
            monotonic_s=lambda: self.network.now_s,
        )
        self.pages = LivePages(
            self.feed, names=lambda: ["node1:7001"], origins=lambda: self.exchange.origins
        )
        self.port = free_port()
        self.server = admin_server(self.port, observer=self.network, pages=self.pages)
        self.session: aiohttp.ClientSession

    def url(self, path: str) -> str:
        return f"http://127.0.0.1:{self.port}{path}"

    def connect(self, *, max_msg_size: int = 1 << 20, **headers: str) -> Any:
        return self.session.ws_connect(
            self.url("/api/live"), headers=headers, max_msg_size=max_msg_size
        )

    async def carry(self) -> None:
        """Bring frames to the other nodes and back, and let time pass."""
        while True:
            self.network.deliver(after_s=0.001)
            await asyncio.sleep(0.001)


def run(scenario: Callable[[Served], Awaitable[None]]) -> None:
    async def main() -> None:
        served = Served()
        await served.server.start()
        carrying = asyncio.create_task(served.carry())
        try:
            async with aiohttp.ClientSession(auto_decompress=False) as session:
                served.session = session
                await asyncio.wait_for(scenario(served), 30)
        finally:
            carrying.cancel()
            await served.server.stop()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())


async def hear(socket: aiohttp.ClientWebSocketResponse) -> dict[str, Any]:
    message = await socket.receive(timeout=10)
    assert message.type is aiohttp.WSMsgType.TEXT, message
    return json.loads(message.data)


def test_browsers_get_the_page_and_others_the_list_of_paths() -> None:
    async def scenario(served: Served) -> None:
        async with served.session.get(served.url("/"), headers=HTML) as reply:
            page = gzip.decompress(await reply.read()).decode()
            assert (reply.status, reply.content_type) == (200, "text/html")
            assert "default-src 'none'" in reply.headers["Content-Security-Policy"]
            etag = reply.headers["ETag"]
        for path in ("/page/page.js", "/page/page.css"):
            assert path in page
            async with served.session.get(served.url(path)) as reply:
                assert reply.status == 200
                assert len(await reply.read()) > 500
        unchanged = {**HTML, "If-None-Match": etag}
        async with served.session.get(served.url("/"), headers=unchanged) as reply:
            assert reply.status == 304
        async with served.session.get(served.url("/")) as reply:
            assert "/readyz" in (await reply.text()).split()
        async with served.session.get(served.url("/page/..%2fhttp.py")) as reply:
            assert reply.status == 404

    run(scenario)


def test_foreign_names_and_pages_are_refused_and_health_is_not() -> None:
    async def scenario(served: Served) -> None:
        foreign = {"Host": "evil.example.com"}
        async with served.session.get(served.url("/"), headers=HTML | foreign) as reply:
            assert reply.status == 403
        for path in ("/livez", "/metrics", "/api/status"):
            async with served.session.get(served.url(path), headers=foreign) as reply:
                assert reply.status == 200
        for headers in (foreign, {"Origin": "http://evil.example.com"}, {"Origin": "null"}):
            with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                await served.connect(**headers)
        assert served.pages.count == 0

    run(scenario)


@pytest.mark.parametrize("header", ["Origin", "accept-language", "Sec-Fetch-Site"])
def test_a_browser_reads_nothing_under_a_foreign_name(header: str) -> None:
    async def scenario(served: Served) -> None:
        for path in ("/metrics", "/api/status"):
            for host, code in (("evil.example.com", 403), ("node1:7201", 200)):
                headers = {"Host": host, header: "en"}
                async with served.session.get(served.url(path), headers=headers) as reply:
                    assert reply.status == code

    run(scenario)


def test_a_request_without_a_host_looks_no_name_up(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(served: Served) -> None:
        monkeypatch.setattr(web.BaseRequest, "host", property(lambda _: 1 / 0))
        for path in (b"/", b"/api/live", b"/api/status"):
            request = b"GET " + path + b" HTTP/1.0\r\nAccept: text/html\r\nOrigin: null\r\n\r\n"
            assert (await raw_reply(served.port, request)).startswith(b"HTTP/1.0 403")

    run(scenario)


def test_an_origin_that_a_peer_announced_may_connect() -> None:
    async def scenario(served: Served) -> None:
        origin = {"Origin": "http://127.0.0.1:7202"}
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await served.connect(**origin)
        served.network.nodes["n2"].exchange.ask([NodeId("n1")], ["127.0.0.1:7202"])
        await until(lambda: "127.0.0.1:7202" in served.exchange.origins)
        async with served.connect(**origin) as socket:
            assert (await hear(socket))["kind"] == "snapshot"

    run(scenario)


def test_pages_get_a_snapshot_and_then_changes() -> None:
    async def scenario(served: Served) -> None:
        async with served.connect() as first, served.connect() as second:
            assert [(await hear(one))["kind"] for one in (first, second)] == ["snapshot"] * 2
            served.network.nodes["n1"].changes["keys"] = 77
            heard = await hear(first)
            while not heard["nodes"].get("n1"):
                heard = await hear(first)
            assert (heard["kind"], heard["nodes"]["n1"]) == ("change", {"keys": 77})
        await until(lambda: served.pages.count == 0)
        reports = served.network.nodes["n1"].reports
        await asyncio.sleep(0.6)
        assert served.network.nodes["n1"].reports == reports

    run(scenario)


def test_a_page_that_sends_an_unexpected_message_is_closed() -> None:
    async def scenario(served: Served) -> None:
        for junk in ("x", "x" * 100_000):
            async with served.connect() as socket:
                await hear(socket)
                await socket.send_str(junk)
                async for _ in socket:
                    pass
                assert socket.close_code in (1008, 1009)
        await until(lambda: served.pages.count == 0)

    run(scenario)


def test_pages_are_told_when_the_node_stops() -> None:
    async def scenario(served: Served) -> None:
        async with served.connect() as socket:
            await hear(socket)
            stopping = asyncio.create_task(served.server.stop())
            async for _ in socket:
                pass
            assert socket.close_code == 1001
            await stopping

    run(scenario)


async def open_raw(served: Served) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a WebSocket by hand and read no further than its beginning."""
    reader, writer = await asyncio.open_connection("127.0.0.1", served.port, limit=1024)
    writer.write(
        b"GET /api/live HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade\r\n"
        b"Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
        b"Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n\r\n"
    )
    assert b" 101 " in await reader.readline()
    return reader, writer


async def hang_up(writer: asyncio.StreamWriter) -> None:
    writer.transport.abort()
    with contextlib.suppress(ConnectionError):
        await writer.wait_closed()


@pytest.mark.slow
def test_a_stalled_reader_has_a_bounded_buffer_and_is_closed(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(pages, "BEAT_S", 0.005)
    monkeypatch.setattr(pages, "SEND_S_MAX", 1.0)
    monkeypatch.setattr(pages, "_PING_S", 1.0)
    # aiohttp looks at the buffer after 256 KiB at the latest: here, after two messages.
    size = 140_000

    async def scenario(served: Served) -> None:
        _, writer = await open_raw(served)
        async with contextlib.AsyncExitStack() as opened:
            # Also after a failure: uvloop does not end while a closed socket has bytes to send.
            opened.push_async_callback(hang_up, writer)
            awake = await opened.enter_async_context(served.connect(max_msg_size=0))
            server = served.server._runner.server
            assert server is not None
            for one in server.connections:
                # With the usual 64 KiB, sending may stop at the rest of a single message.
                one.transport.set_write_buffer_limits(high=size)
            most = 0
            beat = 0
            # Only while it reads does the one that is awake answer pings.
            while beat < 150 or served.pages.count > 1:
                beat += 1
                served.network.nodes["n1"].changes["state_hash"] = f"{beat:{size}}"
                await hear(awake)
                transports = [one.transport for one in server.connections if one.transport]
                waiting = [one.get_write_buffer_size() for one in transports]
                most = max(most, *waiting)
            assert size < most < 4 * size
            assert served.pages.count == 1

    run(scenario)


def test_a_flood_of_sockets_keeps_no_health_check_out() -> None:
    async def scenario(served: Served) -> None:
        opened = [await open_raw(served) for _ in range(CONNECTIONS_MAX + 50)]
        await until(lambda: served.pages.count <= CONNECTIONS_MAX)
        async with served.session.get(served.url("/livez")) as reply:
            assert reply.status == 200
        for _, writer in opened:
            await hang_up(writer)
        await until(lambda: served.pages.count == 0)

    run(scenario)


def test_a_part_without_a_file_is_not_found() -> None:
    async def scenario(served: Served) -> None:
        served.pages._bundle = pages.Bundle("index.html", frozenset(("nothing.js",)))
        async with served.session.get(served.url("/page/nothing.js")) as answer:
            assert answer.status == 404

    run(scenario)


def test_a_node_has_nothing_of_the_lab() -> None:
    """What breaks clusters is served by `raftkv lab --web` alone."""

    async def scenario(served: Served) -> None:
        for path in ("/page/lab.js", "/page/lab.css", "/page/lab.html", "/api/lab", "/api/lab/run"):
            for method in ("GET", "POST"):
                async with served.session.request(method, served.url(path)) as answer:
                    assert answer.status in (404, 405), path
        async with served.session.post(served.url("/api/lab"), data=b'{"wish": "mend"}') as answer:
            assert answer.status == 404
        for path in ("/", "/page/page.js", "/page/page.css"):
            headers = {**HTML, "Accept-Encoding": "identity"}
            async with served.session.get(served.url(path), headers=headers) as answer:
                text = await answer.text()
                assert answer.status == 200
                assert "api/lab" not in text
                assert "lab.js" not in text

    run(scenario)


@pytest.mark.parametrize("end", ["ping", "word", "stop"])
def test_closing_does_not_wait_for_a_stalled_reader(end: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(pages, "_PING_S", 1.0 if end == "ping" else 100.0)
    monkeypatch.setattr(pages, "SEND_S_MAX", 100.0)

    async def scenario(served: Served) -> None:
        served.network.nodes["n1"].changes["state_hash"] = "x" * (16 << 20)
        server = served.server._runner.server
        assert server is not None
        _, writer = await open_raw(served)
        try:
            below = server.connections[0].transport
            await until(lambda: below.get_write_buffer_size() > 0 or below.is_closing())
            if end == "word":
                writer.write(b"\x81\x81\0\0\0\0x")
            elif end == "stop":
                await asyncio.wait_for(served.server.stop(), 10)
            await until(lambda: below.is_closing() and not below.get_write_buffer_size())
        finally:
            await hang_up(writer)

    run(scenario)
