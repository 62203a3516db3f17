"""Pages that act: who gets a channel, and how bytes flow through it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import pytest
import uvloop

from raftkv.admin import console_socket
from raftkv.admin.console_socket import CHANNELS_MAX, Channels
from raftkv.admin.server import CONNECTIONS_MAX
from raftkv.admin.socket_transport import FRAME_BYTES_MAX, SocketTransport
from raftkv.server.net import websocket_connection
from tests.support.free_ports import free_port
from tests.support.server.admin_port import admin_server
from tests.support.waiting import until

ELSEWHERE = {"X-Forwarded-For": "10.0.0.9"}


class Echo(asyncio.Protocol):
    """Sends back what it gets, and ends at a full stop."""

    def __init__(self) -> None:
        self.got = bytearray()
        self.lost = 0
        self.is_full = False
        self.is_unauthenticated = False
        self.reason = ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, SocketTransport)
        self.transport = transport
        transport.set_write_buffer_limits(high=1000)

    def data_received(self, data: bytes) -> None:
        assert not self.lost
        self.got += data
        self.transport.writelines([data[:1], data[1:]])
        if data.endswith(b"."):
            self.transport.close()

    def connection_lost(self, error: Exception | None) -> None:
        self.lost += 1

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False


class Served:
    """An admin port whose clients are echoes."""

    def __init__(self) -> None:
        self.clients: list[Echo] = []
        self.is_open = self.is_draining = self.wants_certificates = False
        self.told: list[dict[str, Any]] = []
        self.pages: list[str] = []
        self.port = free_port()
        self.channels = Channels(
            self, names=lambda: ["node1:7001"], pages=lambda: self.pages, observer=self
        )
        self.server = admin_server(self.port, observer=self, channels=self.channels)
        self.session: aiohttp.ClientSession
        self.sockets: list[aiohttp.ClientWebSocketResponse] = []

    def event(self, name: str, /, **fields: Any) -> None:
        self.told.append({"name": name, **fields})

    # What the server says about its clients.

    def connect(self) -> Echo:
        self.clients.append(Echo())
        return self.clients[-1]

    def is_unauthenticated(self, client: Any) -> bool:
        return bool(client.is_unauthenticated)

    def reason(self, client: Any) -> str:
        return str(client.reason)

    def needs_certificate(self, *, is_local: bool) -> bool:
        return self.wants_certificates

    # A browser.

    async def open(self, **headers: str) -> aiohttp.ClientWebSocketResponse:
        headers = {"Origin": f"http://127.0.0.1:{self.port}", **headers}
        url = f"http://127.0.0.1:{self.port}/api/client"
        self.sockets.append(await self.session.ws_connect(url, headers=headers, max_msg_size=0))
        return self.sockets[-1]


def run(scenario: Callable[[Served], Awaitable[None]]) -> None:
    async def main() -> None:
        served = Served()
        await served.server.start()
        try:
            async with aiohttp.ClientSession() as session:
                served.session = session
                await asyncio.wait_for(scenario(served), 30)
        finally:
            await served.server.stop()
            for socket in served.sockets:
                await socket.close()
        assert [client.lost for client in served.clients] == [1] * len(served.clients)
        assert served.channels.count == 0

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())


async def read(socket: aiohttp.ClientWebSocketResponse, count: int) -> bytes:
    data = bytearray()
    while len(data) < count:
        data += await socket.receive_bytes(timeout=10)
    return bytes(data)


async def ending(socket: aiohttp.ClientWebSocketResponse) -> tuple[int, str]:
    """What the browser is told at the end, after whatever comes before it."""
    while (message := await socket.receive(timeout=10)).type is aiohttp.WSMsgType.BINARY:
        pass
    assert message.type is aiohttp.WSMsgType.CLOSE, message
    return int(message.data), str(message.extra)


def test_the_socket_relays_frames_of_any_size_before_it_closes() -> None:
    async def scenario(served: Served) -> None:
        socket = await served.open()
        await socket.send_bytes(b"a")
        await socket.send_bytes(b"")
        large = bytes(range(256)) * 4000
        await socket.send_bytes(large)
        assert await read(socket, 1 + len(large)) == b"a" + large
        (client,) = served.clients
        assert client.transport.get_extra_info("peername")[0] == "127.0.0.1"
        await socket.send_bytes(large + b".")
        assert await read(socket, len(large) + 1) == large + b"."
        assert await ending(socket) == (1000, "")
        other = await served.open()
        await other.send_bytes(b"b")
        assert await read(other, 1) == b"b"
        await other.close()
        await until(lambda: served.channels.count == 0)

    run(scenario)


def test_reading_pauses_while_the_client_wants_no_more() -> None:
    async def scenario(served: Served) -> None:
        socket = await served.open()
        await socket.send_bytes(b"a")
        await read(socket, 1)
        (client,) = served.clients
        client.transport.pause_reading()
        assert not client.transport.is_reading()
        sending = asyncio.create_task(send_much(socket))
        # As much as the sockets and the server hold: then the browser has to wait.
        before = -1
        while before != (before := socket._writer.transport.get_write_buffer_size()) or not before:
            await asyncio.sleep(0.05)
        assert not sending.done()
        assert len(client.got) == 1
        client.transport.resume_reading()
        await read(socket, MUCH)
        await sending
        assert len(client.got) == 1 + MUCH

    run(scenario)


FRAMES = 32
MUCH = FRAMES * FRAME_BYTES_MAX


async def send_much(socket: aiohttp.ClientWebSocketResponse) -> None:
    for _ in range(FRAMES):
        await socket.send_bytes(bytes(FRAME_BYTES_MAX))


def test_a_page_that_does_not_read_is_noticed_and_cut_off() -> None:
    async def scenario(served: Served) -> None:
        socket = await served.open()
        await socket.send_bytes(b"a")
        await read(socket, 1)
        (client,) = served.clients
        socket._response.connection.transport.pause_reading()
        written = 0
        while not client.is_full:
            client.transport.write(bytes(100_000))
            written += 100_000
            await asyncio.sleep(0)
        await asyncio.sleep(0.01)
        assert client.is_full
        assert client.transport.get_write_buffer_size() > 1000
        socket._response.connection.transport.resume_reading()
        await read(socket, written)
        await until(lambda: not client.is_full)
        client.reason = "too slow"
        client.transport.write(bytes(1000))
        client.transport.abort()
        client.transport.abort()
        assert await ending(socket) == (1008, "too slow")

    run(scenario)


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "evil.example.com"},
        {"Origin": "http://evil.example.com"},
        {"Origin": "http://127.0.0.1:3000"},
        {"Origin": "null"},
        {"Origin": ""},
    ],
    ids=str,
)
def test_foreign_pages_get_nothing(headers: dict[str, str]) -> None:
    async def scenario(served: Served) -> None:
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await served.open(**headers)
        assert not served.clients
        assert served.told[0]["name"] == "admin_refused"

    run(scenario)


def test_pages_that_other_nodes_have_served_may_act() -> None:
    async def scenario(served: Served) -> None:
        served.pages.append("10.0.0.2:7201")
        socket = await served.open(Origin="http://10.0.0.2:7201")
        await socket.send_bytes(b"a")
        assert await read(socket, 1) == b"a"

    run(scenario)


def test_an_open_cluster_is_for_its_own_machine_only() -> None:
    async def scenario(served: Served) -> None:
        inside, outside = await served.open(), await served.open(**ELSEWHERE)
        for socket in (inside, outside):
            await socket.send_bytes(b"a")
            await read(socket, 1)
        served.is_open = True
        told = (1008, console_socket.OPEN_CLUSTER)
        assert await ending(await served.open(**ELSEWHERE)) == told
        await outside.send_bytes(b"b")
        assert await ending(outside) == told
        await inside.send_bytes(b"b")
        assert await read(inside, 1) == b"b"
        assert [len(client.got) for client in served.clients] == [2, 1]
        served.wants_certificates = True
        assert await ending(await served.open()) == (1008, console_socket.NO_CERTIFICATE)

    run(scenario)


def test_only_unauthenticated_sockets_are_evicted_at_the_limit() -> None:
    async def scenario(served: Served) -> None:
        sockets = [await served.open() for _ in range(CHANNELS_MAX)]
        await until(lambda: served.channels.count == CHANNELS_MAX)
        assert await ending(await served.open()) == (1008, console_socket.NO_PLACE)
        served.clients[3].is_unauthenticated = True
        await sockets[0].send_bytes(b"a")
        newest = await served.open()
        await newest.send_bytes(b"a")
        assert await read(newest, 1) == b"a"
        assert await ending(sockets[3]) == (1008, console_socket.MADE_ROOM)
        # Nor does a flood of other connections take it.
        idle = [
            await asyncio.open_connection("127.0.0.1", served.port) for _ in range(CONNECTIONS_MAX)
        ]
        await until(lambda: len(served.server._runner.server.connections) <= CONNECTIONS_MAX)
        assert served.channels.count == CHANNELS_MAX
        for _, writer in idle:
            writer.transport.abort()

    run(scenario)


def test_a_text_or_oversized_frame_closes_the_socket() -> None:
    async def scenario(served: Served) -> None:
        socket = await served.open()
        await socket.send_str("PING")
        assert await ending(socket) == (1003, "binary frames only")
        socket = await served.open()
        await socket.send_bytes(bytes(FRAME_BYTES_MAX + 1))
        assert (await ending(socket))[0] == 1009
        async with served.session.get(f"http://127.0.0.1:{served.port}/api/client") as reply:
            assert reply.status == 400

    run(scenario)


def test_all_sockets_close_when_the_node_stops() -> None:
    async def scenario(served: Served) -> None:
        first, second = await served.open(), await served.open()
        await until(lambda: served.channels.count == 2)
        served.is_draining = True
        served.clients[0].transport.close()
        assert await ending(first) == (1001, console_socket.STOPPING)
        closing = asyncio.create_task(served.server.stop())
        assert await ending(second) == (1001, console_socket.STOPPING)
        await closing

    run(scenario)


def test_close_reasons_fit_into_a_close_frame() -> None:
    reasons = [
        text
        for module in (console_socket, websocket_connection)
        for name, text in vars(module).items()
        if name.isupper() and isinstance(text, str)
    ]
    assert len(reasons) == 8
    assert max(len(text.encode()) for text in reasons) <= 123
