"""The proxy of the differential tests loses a trunk's answers, but not its pings."""

from __future__ import annotations

import asyncio
import contextlib

from tests.support.cluster.lossy_gateway import LossyProxy
from tests.support.cluster.processes import WAIT_S
from tests.support.cluster.wire import encode

HEADER = bytes(13)


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer):
        while data := await reader.read(1000):
            writer.write(b"+OK\r\n" if b"TRUNK" in data else data)


def test_a_trunk_is_cut_at_an_answer_and_not_at_a_ping() -> None:
    async def run() -> None:
        node = await asyncio.start_server(echo, "127.0.0.1", 0)
        proxy = LossyProxy(f"127.0.0.1:{node.sockets[0].getsockname()[1]}", 0.0, seed=1)
        server = await asyncio.start_server(proxy.serve, "127.0.0.1", 0)
        async with asyncio.timeout(WAIT_S), node, server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            with contextlib.closing(writer):
                writer.write(encode("RAFT", "GATEWAY", "TRUNK"))
                assert await reader.readline() == b"+OK\r\n"
                proxy.share = 1.0
                writer.write(HEADER)
                assert await reader.readexactly(len(HEADER)) == HEADER
                writer.write(frame := HEADER + b"body")
                assert len(await reader.read()) < len(frame)
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        assert (proxy.answers, proxy.dropped) == (2, 1)

    asyncio.run(run())
