"""One `AsyncClient` in one loop after another, as under the test client of a web framework."""

from __future__ import annotations

import asyncio
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
import uvloop

from raftkv import AsyncClient


@pytest.mark.parametrize("make_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_client_moves_on_when_its_loop_has_closed(address: str, make_loop) -> None:
    client = AsyncClient(address)
    sessions = set()

    async def request() -> int:
        count = await client.incr(make_loop.__module__)
        sessions.add(client._sessions.current.id)
        await asyncio.sleep(0)
        assert client._keeper._worker.is_alive()
        return count

    def in_new_loop() -> int:
        with asyncio.Runner(loop_factory=make_loop) as runner:
            return runner.run(request())

    for count in (1, 2, 3):
        with ThreadPoolExecutor(1) as thread:
            assert thread.submit(in_new_loop).result() == count
        assert all(connection.closed.done() for connection in client._pool._open.all())
    assert len(sessions) == 1
    asyncio.run(client.aclose())


def test_the_loop_does_not_keep_a_client_alive() -> None:
    async def forget() -> None:
        client = AsyncClient("127.0.0.1:1")
        client._enter_loop()
        pool = weakref.ref(client._pool)
        del client
        gc.collect()
        assert pool() is None
        await asyncio.sleep(0)
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(forget())
