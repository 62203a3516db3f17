"""What only the asyncio client has to promise: tasks share it and may be cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from raftkv import AsyncClient
from raftkv.client.pool import CONNECTING_MAX
from raftkv.errors import ConnectFailedError, ConnectionLostError
from tests.support.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.asyncio


async def test_tasks_share_a_client(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses, connections_max=4) as client:
        numbers = await asyncio.gather(*[client.incr("n") for _ in range(100)])
    assert sorted(numbers) == list(range(1, 101))


async def test_a_burst_of_calls_opens_few_connections_at_a_time(cluster: FakeCluster) -> None:
    opening = most = 0
    async with AsyncClient(cluster.addresses[0], connections_max=40) as client:
        connect = client._pool._connect

        async def counted(*arguments):
            nonlocal opening, most
            opening += 1
            most = max(most, opening)
            try:
                return await connect(*arguments)
            finally:
                opening -= 1

        client._pool._connect = counted
        assert await asyncio.gather(*[client.echo("x") for _ in range(40)]) == [b"x"] * 40
    assert most == CONNECTING_MAX


async def test_calls_that_wait_to_connect_share_the_failure_of_the_first() -> None:
    accepted = []

    def hang_up(_reader, writer):
        accepted.append(writer)
        writer.close()

    async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with AsyncClient(address) as client:
            calls = [client.node(address).ping() for _ in range(40)]
            errors = await asyncio.gather(*calls, return_exceptions=True)
            assert {type(error) for error in errors} == {ConnectFailedError}
            assert len(accepted) == CONNECTING_MAX
            with pytest.raises(ConnectFailedError):
                await client.node(address).ping()
            assert len(accepted) == CONNECTING_MAX + 1


async def test_a_cancelled_call_leaves_no_unread_reply(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses[0], connections_max=1) as client:
        await client.set("a", "1")
        for turns in range(12):
            task = asyncio.create_task(client.get("a"))
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            assert await client.echo(f"turn {turns}") == f"turn {turns}".encode()


async def test_cancelling_a_call_in_flight_discards_its_connection(cluster: FakeCluster) -> None:
    address = cluster.addresses[0]
    # A session would ask for the outcome, on a connection of its own.
    async with AsyncClient(address, connections_max=1, exactly_once=False) as client:
        await client.ping()
        cluster.nodes[0].acts.append("hang")
        call = asyncio.create_task(client.incr("n"))
        assert await asyncio.to_thread(cluster.hanging.wait, 10)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await call
        assert await client.incr("n") == 1
        assert cluster.nodes[0].connections == 2


async def test_cancelling_a_waiting_call_gives_its_place_to_the_next(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses[0], connections_max=1) as client:
        await client.ping()
        cluster.nodes[0].acts.append("hang")
        holder = asyncio.create_task(client.incr("n"))
        assert await asyncio.to_thread(cluster.hanging.wait, 10)
        waiting = asyncio.create_task(client.incr("n"))
        await asyncio.sleep(0)
        with pytest.raises(ConnectFailedError, match="free"):
            await client.within(0.03).incr("n")
        waiting.cancel()
        holder.cancel()
        await asyncio.gather(holder, waiting, return_exceptions=True)
        assert await client.incr("n") == 1


async def test_closing_ends_calls_under_way(cluster: FakeCluster) -> None:
    client = AsyncClient(cluster.addresses[0])
    await client.ping()
    cluster.nodes[0].acts.append("hang")
    task = asyncio.create_task(client.incr("n"))
    await asyncio.to_thread(cluster.hanging.wait, 5)
    await client.close()
    with pytest.raises(ConnectionLostError):
        await task


@pytest.mark.parametrize("exactly_once", [True, False])
async def test_another_loop_is_refused_before_anything_is_sent(
    cluster: FakeCluster, exactly_once: bool
) -> None:
    async def use(call: Callable[[], Awaitable[Any]]) -> Any:
        return await call()

    async with AsyncClient(cluster.addresses, exactly_once=exactly_once) as client:
        assert await client.incr("n") == 1
        for call in (
            lambda: client.incr("n"),
            lambda: client.watch("n", from_revision=1),
            client.close,
        ):
            with pytest.raises(RuntimeError, match="create one AsyncClient in each loop"):
                await asyncio.to_thread(asyncio.run, use(call))
        assert await client.incr("n") == 2
