"""A crowd of new connections is accepted in bulk, and not one per pass of the event loop."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import socket
from dataclasses import replace

import uvloop

from raftkv.supervision.accept_backlog import BacklogAcceptor, waiting_connections
from raftkv.transport.fd_limit import RESERVED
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


def test_a_crowd_leaves_descriptors_for_files() -> None:
    async def scenario() -> None:
        class Refusing(asyncio.Protocol):
            def connection_made(self, transport):
                transport.close()

        with contextlib.ExitStack() as stack:
            listening = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=CROWD))
            listening.setblocking(False)
            for _ in range(CROWD):
                stack.enter_context(socket.create_connection(listening.getsockname(), 5))
            highest = max(RESERVED, *map(int, os.listdir("/dev/fd")))
            while stack.enter_context(socket.socket()).fileno() < highest:
                pass
            limits = resource.getrlimit(resource.RLIMIT_NOFILE)
            stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
            resource.setrlimit(resource.RLIMIT_NOFILE, (highest + CROWD, limits[1]))
            acceptor = BacklogAcceptor(Refusing)
            acceptor.accept([listening.fileno()])
            assert 0 < len(acceptor._tasks) < CROWD // 2
            await asyncio.gather(*acceptor._tasks)

    uvloop.run(scenario())


def test_an_empty_backlog_or_a_closed_socket_yields_nothing() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.setblocking(False)
        assert list(waiting_connections([listening.fileno(), -1])) == []
