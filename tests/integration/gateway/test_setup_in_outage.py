"""New connections through the resuming gateway, while the cluster has no majority."""

import asyncio
import contextlib
import select
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import redis.asyncio

from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import WAIT_S
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire, encode

pytestmark = pytest.mark.slow

# Longer than the timeout of redis-py 8.
OUTAGE_S = 7
CONNECTIONS = 20
HELLO = ("HELLO", 3, "AUTH", "app", "APP_PASSWORD")


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with ProductionCluster(tmp_path_factory.mktemp("setup")) as cluster:
        cluster.start_upgraded()
        with ClusterGateway(cluster) as gateway:
            yield cluster, gateway


def count_with_asyncio(url, key):
    async def count():
        async with redis.asyncio.from_url(url, client_name="async") as store:
            return await asyncio.gather(*(store.incr(key) for _ in range(CONNECTIONS)))

    return asyncio.run(count())


@pytest.mark.long_except("kill")
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_pools_with_defaults_open_connections_and_count_once(served, fault):
    cluster, gateway = served
    leader = cluster.wait_until_settled()
    gateway.wait_until_ready()
    url = f"{gateway.app_url}/3"
    with contextlib.ExitStack() as stack:
        store = stack.enter_context(redis.from_url(url))
        threads = stack.enter_context(ThreadPoolExecutor(CONNECTIONS + 1))
        stack.callback(cluster.heal)
        halfway = stack.enter_context(Wire(gateway.address))
        early_id = halfway.call(*HELLO)[b"id"]
        cluster.others(leader)[0].kill()
        getattr(leader, fault)()
        end_s = time.monotonic() + OUTAGE_S
        counts = [threads.submit(store.incr, fault) for _ in range(CONNECTIONS)]
        async_counts = threads.submit(count_with_asyncio, url, fault)
        mixed, wrong = (stack.enter_context(Wire(gateway.address)) for _ in range(2))
        wrong.send(encode("AUTH", "app", "wrong") + encode("SELECT", 3))
        mixed.send(encode(*HELLO) + b"SELECT 4\r\nINCRBY %b 1\r\nCLIENT ID\r\n" % fault.encode())
        assert halfway.call("CLIENT", "SETNAME", "halfway") == b"OK"
        greeting = mixed.read()
        assert (greeting[b"role"], greeting[b"mode"]) == (b"master", b"standalone")
        assert mixed.read() == b"OK"
        time.sleep(max(end_s - time.monotonic(), 0))
        assert select.select([mixed.socket, wrong.socket], [], [], 0)[0] == []
        if fault == "pause":
            gateway.restart()

        cluster.heal()
        numbers = [one.result(WAIT_S) for one in counts] + async_counts.result(WAIT_S)
        assert sorted(numbers) == [*range(1, 2 * CONNECTIONS + 1)]
        assert [mixed.read(), mixed.read()] == [1, greeting[b"id"]]
        assert str(wrong.read()).startswith("WRONGPASS")
        assert halfway.call("CLIENT", "GETNAME") == b"halfway"
        assert halfway.call("CLIENT", "ID") == early_id
