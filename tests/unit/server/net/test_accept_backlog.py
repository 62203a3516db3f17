"""A crowd of new connections is accepted in bulk, and not one per pass of the event loop."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from dataclasses import replace

import uvloop

from raftkv.server.net.accept_backlog import waiting_connections
from tests.support.server.harness import Node

CROWD = 100


def test_a_tick_accepts_all_who_wait() -> None:
    async def count_accepted(clients: contextlib.ExitStack) -> int:
        node = Node()
        listen = replace(node.config.listen, client="127.0.0.1:0")
        node.service.config = replace(node.config, listen=listen)
        await node.listener.start()
        try:
            for _ in range(CROWD):
                clients.enter_context(socket.create_connection(node.listener.addresses[0], 5))
            node.listener._tick()
            for _ in range(10):
                await asyncio.sleep(0)
            return node.listener.connection_count
        finally:
            await node.listener.stop()
            await asyncio.sleep(0)

    with contextlib.ExitStack() as clients:
        assert uvloop.run(count_accepted(clients)) == CROWD


def test_an_empty_backlog_or_a_closed_socket_yields_nothing() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.setblocking(False)
        assert list(waiting_connections([listening.fileno(), -1])) == []
