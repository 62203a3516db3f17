"""A watch begins after everything that its client has seen acknowledged, at whichever node."""

from __future__ import annotations

import asyncio

import pytest

from raftkv import AsyncClient, Client
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import RealCluster

pytestmark = pytest.mark.slow
ROUNDS = 60
WAIT_S = 20.0

cluster = shared_cluster(started=True)


@pytest.mark.parametrize("flushes", [False, True])
def test_a_new_watch_gets_no_earlier_events(cluster: RealCluster, flushes: bool) -> None:
    with Client(cluster.addresses) as client:
        for number in range(ROUNDS):
            client.set("x", f"old {number}")
            if flushes:
                client.flushall()
            with client.watch("x") as watch:
                client.set("x", f"new {number}")
                change = watch.next_change(timeout_s=WAIT_S)
                assert change is not None
                assert [event.value for event in change.events] == [f"new {number}".encode()]


def test_a_new_async_watch_gets_no_earlier_events(cluster: RealCluster) -> None:
    async def work() -> None:
        async with AsyncClient(cluster.addresses, decode=True) as client:
            for number in range(ROUNDS):
                await client.set("x", f"old {number}")
                async with await client.watch(prefix="x") as watch:
                    await client.set("x", f"new {number}")
                    change = await watch.next_change(timeout_s=WAIT_S)
                    assert change is not None
                    assert [event.value for event in change.events] == [f"new {number}"]

    asyncio.run(work())
