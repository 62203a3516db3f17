"""A page is a client of real nodes: rights, routing and the end of a node reach it."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Any

import aiohttp
import hiredis
import pytest

from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.tls import (
    CLIENT,
    certificate_settings,
    client_context,
    encrypt,
    make_certificates,
)
from tests.support.cluster.wire import encode

if TYPE_CHECKING:
    from playwright.sync_api import Page as BrowserPage

pytestmark = pytest.mark.slow


# Sends PING; gives what comes first, or why nothing comes.
ASK = """address => new Promise(resolve => {
    const socket = new WebSocket(address);
    socket.binaryType = "arraybuffer";
    socket.onopen = () => socket.send(new TextEncoder().encode("*1\\r\\n$4\\r\\nPING\\r\\n"));
    socket.onmessage = event => resolve(new TextDecoder().decode(event.data));
    socket.onclose = event => resolve(`${event.code} ${event.reason}`);
})"""


class Page:
    """A browser's side of `/api/client`, opened by a page of some node."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.socket = socket
        self._reader = hiredis.Reader(replyError=str)

    @staticmethod
    async def open(
        session: aiohttp.ClientSession, node: ClusterNode, *, served_by: ClusterNode | None = None
    ) -> Page:
        headers = {"Origin": f"http://{(served_by or node).admin}", "Sec-Fetch-Mode": "websocket"}
        return Page(await session.ws_connect(f"http://{node.admin}/api/client", headers=headers))

    async def ask(self, *words: str) -> Any:
        await self.socket.send_bytes(encode(*words))
        while (reply := self._reader.gets()) is False:
            self._reader.feed(await self.socket.receive_bytes(timeout=20))
        return reply


def test_a_page_is_a_client_like_any_other(tmp_path: Path) -> None:
    async def scenario(cluster: RealCluster) -> None:
        leader = cluster.wait_for_leader()
        follower, other = cluster.others(leader)
        async with aiohttp.ClientSession() as session:
            page = await Page.open(session, follower)
            assert await page.ask("SET", "key", "1") == b"OK"
            assert await page.ask("RESET") == b"RESET"
            assert await page.ask("INCR", "key") == 2
            assert leader.call("GET", "key") == b"2"
            local = page.socket.get_extra_info("sockname")
            line = (await page.ask("CLIENT", "INFO")).decode()
            assert f"addr={local[0]}:{local[1]} " in line

            assert leader.call("ACL", "SETUSER", "ann", "on", ">pw", "~a*", "+@all") == b"OK"
            assert leader.call("ACL", "SETUSER", "default", ">first") == b"OK"
            assert str(await page.ask("GET", "key")).startswith("NOAUTH")
            assert str(await page.ask("AUTH", "ann", "wrong")).startswith("WRONGPASS")
            assert await page.ask("AUTH", "ann", "pw") == b"OK"
            assert str(await page.ask("GET", "key")).startswith("NOPERM")
            assert await page.ask("SET", "a", "3") == b"OK"

            # A page asks other nodes for their own clients, once its node has told them of it.
            async with session.ws_connect(
                f"http://{follower.admin}/api/live",
                headers={"Origin": f"http://{follower.admin}"},
            ) as live:
                cluster_id = follower.call("HELLO", "CLUSTERID").decode()
                needed = {"login": "needed", "cluster_id": cluster_id}
                assert await live.receive_json(timeout=20) == needed
                await live.send_json({"user": "ann", "password": "pw"})
                second = await reach(session, other, follower)
                assert await second.ask("AUTH", "ann", "pw") == b"OK"
                assert await second.ask("GET", "a") == b"3"

            stopping = asyncio.get_running_loop().run_in_executor(None, follower.stop)
            assert (await page.socket.receive(timeout=20)).data == 1001
            await stopping

    async def reach(session: aiohttp.ClientSession, node: ClusterNode, by: ClusterNode) -> Page:
        async with asyncio.timeout(20):
            while True:
                try:
                    return await Page.open(session, node, served_by=by)
                except aiohttp.WSServerHandshakeError:
                    await asyncio.sleep(0.05)

    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        cluster.start_upgraded()
        asyncio.run(scenario(cluster))


def test_a_page_acts_over_tls(tmp_path: Path) -> None:
    certificates = make_certificates(tmp_path / "tls")

    async def scenario(cluster: RealCluster) -> None:
        node = cluster.followers()[0]
        address = node.admin
        async with aiohttp.ClientSession() as session:
            for scheme, code in (("https", 0), ("http", 403)):
                try:
                    socket = await session.ws_connect(
                        f"wss://{address}/api/client",
                        headers={"Origin": f"{scheme}://{address}"},
                        ssl=client_context(certificates),
                    )
                except aiohttp.WSServerHandshakeError as error:
                    assert error.status == code
                    continue
                page, large = Page(socket), "x" * 900_000
                assert await page.ask("SET", "large", large) == b"OK"
                assert await page.ask("GET", "large") == large.encode()
                assert await page.ask("QUIT") == b"OK"
                assert (await socket.receive(timeout=20)).data == 1000

    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        for node in cluster.nodes:
            node.overrides = (*certificate_settings(node, certificates), "tls.admin=required")
        cluster.start()
        cluster.wait_for_leader()
        asyncio.run(scenario(cluster))


def test_a_page_loses_its_commands_with_the_ca_of_its_certificate(tmp_path: Path) -> None:
    ours, theirs = (make_certificates(tmp_path / name) for name in ("ours", "theirs"))
    authorities = ours / "ca.pem"
    own = authorities.read_text()
    authorities.write_text(own + (theirs / "ca.pem").read_text())
    withdrawn = client_context(theirs, name=CLIENT)
    withdrawn.load_verify_locations(authorities)

    async def scenario(node: ClusterNode) -> None:
        url = f"wss://{node.admin}/api/client"
        async with aiohttp.ClientSession() as session:
            page = Page(await session.ws_connect(url, ssl=withdrawn))
            assert await page.ask("PING") == b"PONG"
            authorities.write_text(own)
            assert (await page.socket.receive(timeout=60)).type is aiohttp.WSMsgType.CLOSE
            with pytest.raises(aiohttp.ClientError):
                await session.ws_connect(url, ssl=withdrawn)

    with RealCluster(tmp_path, size=1) as cluster:
        encrypt(cluster, ours, "tls.client_certificates=required", "tls.admin=required")
        cluster.start()
        asyncio.run(scenario(cluster["n1"]))


def test_in_a_browser_only_pages_of_the_cluster_act(tmp_path: Path, page: BrowserPage) -> None:
    with RealCluster(tmp_path) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        own, other = (f"ws://{node.admin}/api/client" for node in cluster.nodes[:2])
        page.route("http://127.0.0.1:9/", lambda route: route.fulfill(body="<p>foreign</p>"))
        page.goto("http://127.0.0.1:9/")
        assert page.evaluate(ASK, own) == "1006 "
        page.goto(f"http://{cluster.nodes[0].admin}/")
        assert page.evaluate(ASK, own) == "+PONG\r\n"
        cluster.wait_until(lambda: page.evaluate(ASK, other) == "+PONG\r\n", "the other node")
