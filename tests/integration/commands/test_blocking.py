"""Blocking pops on a real cluster: redis-py and our clients, both routings, leaders that go."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
import redis
import redis.asyncio

from raftkv import AsyncClient, Client, DefiniteError, IndefiniteError
from tests.support.chaos.retries import ask_leader
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.proxied import proxied, proxied_redis
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.wire import Wire, url_of
from tests.support.releases import RELEASES, check_out
from tests.support.threads import Threads

pytestmark = pytest.mark.slow

WORK_LIMIT_S = 60.0

running = shared_cluster(*STEADY)


@pytest.fixture
def cluster(running: RealCluster) -> RealCluster:
    running.heal()
    running.wait_until_settled()
    running.wait_for_leader().call("FLUSHALL")
    return running


@pytest.fixture
def quick(tmp_path: Path) -> Iterator[RealCluster]:
    """A cluster with quick elections, for a test that does not mind one more."""
    with RealCluster(tmp_path) as cluster:
        cluster.start()
        yield cluster


def wait_until_blocked(cluster: RealCluster, count: int) -> None:
    """Wait until so many clients wait on the leader."""

    def blocked() -> bool:
        return cluster.wait_for_leader().info("clients")["blocked_clients"] == str(count)

    cluster.wait_until(blocked, f"{count} clients that wait")


@pytest.mark.parametrize("protocol", [2, 3])
def test_blocking_commands_of_redis_py_work_on_every_node(cluster: RealCluster, protocol: int):
    with ThreadPoolExecutor() as pool:
        for node in cluster.nodes:
            with (
                proxied_redis(node, protocol=protocol, retry=None) as client,
                proxied_redis(cluster.nodes[0], retry=None) as other,
            ):
                popped = pool.submit(client.blpop, ["none", "l"], 20)
                wait_until_blocked(cluster, 1)
                assert other.rpush("l", "x", "y", "z") == 3
                found = popped.result(WORK_LIMIT_S)
                assert list(found) == [b"l", b"x"]
                assert list(client.brpop("l", 1)) == [b"l", b"z"]
                assert client.blmove("l", "m", 1, "LEFT", "RIGHT") == b"y"
                assert client.brpoplpush("m", "l", 1) == b"y"
                assert client.blmpop(1, 1, "l", direction="LEFT", count=2) == [b"l", [b"y"]]
                assert client.blpop("l", 0.05) is None
                other.zadd("z", {"low": 1, "high": 2, "mid": 1.5})
                assert list(client.bzpopmin("z", 1)) == [b"z", b"low", 1.0]
                assert list(client.bzpopmax("z", 1)) == [b"z", b"high", 2.0]
                assert client.bzmpop(1, 1, "z", min=True)[0] == b"z"
                assert client.bzpopmin("z", 0.05) is None
                other.set("text", 1)
                with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                    client.blpop("text", 1)


def test_a_wait_is_longer_than_the_deadline_of_requests(cluster: RealCluster) -> None:
    follower = cluster.others(cluster.wait_for_leader())[0]
    for node in (cluster.wait_for_leader(), follower):
        with proxied(node) as wire:
            started = time.monotonic()
            assert wire.call("BLPOP", "none", "5") is None
            # A node counts in whole milliseconds.
            assert time.monotonic() - started >= 4.999


def test_the_asyncio_client_of_redis_py_waits_while_others_work(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()

    async def work() -> None:
        async with redis.asyncio.Redis.from_url(f"redis://{leader.client}/0") as client:
            popped = [asyncio.create_task(client.blpop("l", 20)) for _ in range(20)]
            while int((await client.info("clients"))["blocked_clients"]) < 20:
                await asyncio.sleep(0.01)
            await client.rpush("l", *range(20))
            found = [list(one) for one in await asyncio.gather(*popped)]
            assert sorted(int(element) for _, element in found) == list(range(20))

    asyncio.run(asyncio.wait_for(work(), WORK_LIMIT_S))


def test_a_client_that_goes_while_it_waits_takes_nothing(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    for node in (leader, cluster.others(leader)[0]):
        with proxied(node) as wire:
            wire.send(b"BLPOP l 0\r\n")
            wait_until_blocked(cluster, 1)
        wait_until_blocked(cluster, 0)
        assert leader.call("RPUSH", "l", "x") == 1
        assert leader.call("LPOP", "l") == b"x"


def test_our_clients_wait_on_when_leadership_is_handed_over(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    with Client(cluster.addresses) as client, ThreadPoolExecutor() as pool:
        popped = pool.submit(client.blpop, "l", timeout_s=30)
        wait_until_blocked(cluster, 1)
        leader.call("RAFT", "TRANSFER")
        cluster.wait_for_leader(other_than=leader)
        wait_until_blocked(cluster, 1)
        client.rpush("l", "x")
        assert popped.result(WORK_LIMIT_S) == (b"l", b"x")
        assert client.blpop("l", timeout_s=0.05) is None
        client.zadd("z", {"m": 2.5})
        assert client.bzpopmax("none", "z", timeout_s=1) == (b"z", b"m", 2.5)
        client.rpush("l", "y")
        assert client.blmove("l", "m", timeout_s=1) == b"y"

    async def work() -> None:
        async with AsyncClient(cluster.addresses, decode=True) as other:
            waiting = asyncio.create_task(other.brpop("l", timeout_s=30))
            while int((await other.info("clients")).get("blocked_clients", 0)) == 0:
                await asyncio.sleep(0.01)
            await other.rpush("l", "z")
            assert await waiting == ("l", "z")

    asyncio.run(asyncio.wait_for(work(), WORK_LIMIT_S))


def test_a_killed_leader_ends_the_waits_of_its_clients(cluster: RealCluster) -> None:
    """Nobody hangs: a client loses its connection, as when its Redis dies, also a proxied one."""
    leader = cluster.wait_for_leader()
    follower = cluster.others(leader)[0]
    with Wire(leader.client) as direct, proxied(follower) as through:
        for wire in (direct, through):
            wire.send(b"BLPOP l 0\r\n")
        wait_until_blocked(cluster, 2)
        leader.kill()
        for wire in (direct, through):
            with pytest.raises(ConnectionError):
                wire.read()
    leader.start()


def test_our_client_waits_on_when_its_leader_dies(quick: RealCluster) -> None:
    with Client(quick.addresses) as client, ThreadPoolExecutor() as pool:
        quick.wait_until_upgraded()
        popped = pool.submit(client.blpop, "l", timeout_s=60)
        wait_until_blocked(quick, 1)
        quick.wait_for_leader().kill()
        client.rpush("l", "x", "y")
        assert popped.result(WORK_LIMIT_S) == (b"l", b"x")
        assert client.llen("l") == 1


@pytest.mark.long
@pytest.mark.parametrize("kind", ["threads", "asyncio"])
def test_a_long_wait_of_our_client_leaves_a_frozen_leader(quick: RealCluster, kind: str) -> None:
    async def wait() -> object:
        async with AsyncClient(quick.addresses) as client:
            return await client.blpop("l", timeout_s=100)

    with Client(quick.addresses) as client, ThreadPoolExecutor() as pool:
        quick.wait_until_upgraded()
        work = partial(client.blpop, "l", timeout_s=100)
        popped = pool.submit(work if kind == "threads" else lambda: asyncio.run(wait()))
        wait_until_blocked(quick, 1)
        frozen = quick.wait_for_leader()
        frozen.signal(signal.SIGSTOP)
        quick.wait_for_leader(other_than=frozen).call("RPUSH", "l", "x")
        assert popped.result(WORK_LIMIT_S) == (b"l", b"x")


@pytest.mark.long
@pytest.mark.parametrize("via", ["leader", "follower", "resume"])
def test_our_client_pops_once_as_an_application_with_tls(tmp_path: Path, via: str) -> None:
    with ProductionCluster(tmp_path) as cluster, ThreadPoolExecutor() as pool:
        cluster.start()
        cluster.wait_until_upgraded()
        with Client(url_of(cluster.entry(via))) as client:
            popped = pool.submit(client.bzpopmin, "z", timeout_s=60)
            wait_until_blocked(cluster, 1)
            cluster.wait_for_leader().kill()
            client.zadd("z", {"a": 1.5, "b": 2})
            assert popped.result(WORK_LIMIT_S) == (b"z", b"a", 1.5)
            closed = pool.submit(client.blpop, "l", timeout_s=60)
            wait_until_blocked(cluster, 1)
        assert isinstance(closed.exception(10), IndefiniteError)
        ask_leader(cluster, [("RPUSH", "l", "x")])
        assert ask_leader(cluster, [("ZCARD", "z"), ("LLEN", "l")]) == [1, 1]


@pytest.mark.long
@pytest.mark.parametrize("old_count", [1, 3])
def test_our_client_pops_beside_the_previous_release(tmp_path: Path, old_count: int) -> None:
    source = check_out(RELEASES["0.7.0"].commit, tmp_path / "old")
    (tmp_path / "cluster").mkdir()
    with RealCluster(tmp_path / "cluster") as cluster, ThreadPoolExecutor() as pool:
        for node in cluster.nodes[:old_count]:
            node.environment["PYTHONPATH"] = str(source)
        cluster.start()
        cluster.make_leader(cluster.nodes[-1])
        with Client(cluster.addresses) as client:
            popped = pool.submit(client.blpop, "l", timeout_s=60)
            wait_until_blocked(cluster, 1)
            client.rpush("l", "x")
            assert popped.result(WORK_LIMIT_S) == (b"l", b"x")
            assert client.blmove("l", "m", timeout_s=0.05) is None
            assert "ERR" in str(client.info("errorstats"))


@pytest.mark.parametrize(
    ("end", "size"), [("cancel", 1), ("cancel and close", 1), ("close", 1), ("cancel", 2_000_000)]
)
def test_our_client_returns_an_element_that_its_caller_has_not_got(cluster: RealCluster, end, size):
    leader, job = cluster.wait_for_leader(), b"x" * size

    async def work() -> None:
        async with AsyncClient(cluster.addresses) as client:
            waiting = asyncio.create_task(client.blpop("l", timeout_s=30))
            await asyncio.to_thread(wait_until_blocked, cluster, 1)
            # The event loop stands still, so the reply stays in the socket.
            leader.call("RPUSH", "l", job)
            cluster.wait_until(lambda: not leader.call("LLEN", "l"), "the pop")
            if end == "close":
                await client.close()
            else:
                waiting.cancel()
            with pytest.raises((asyncio.CancelledError, IndefiniteError)):
                await waiting
            if end == "cancel":
                assert await client.blpop("l", timeout_s=30) == (b"l", job)

    asyncio.run(work())
    assert leader.call("LRANGE", "l", 0, -1) == ([] if end == "cancel" else [job])


def test_a_pop_is_undone_if_its_client_leaves_during_the_commit(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    leader.call("RPUSH", "l", "x")
    with Wire(leader.client) as wire:
        for follower in cluster.others(leader):
            follower.signal(signal.SIGSTOP)
        wire.send(b"BLPOP l 0\r\n")
        wire.socket.shutdown(socket.SHUT_WR)
        leader.call("PING")
        for follower in cluster.others(leader):
            follower.signal(signal.SIGCONT)
        assert wire.read_to_end() == b""
    assert leader.call("BLPOP", "l", 10) == [b"l", b"x"]


def test_a_follower_returns_the_jobs_of_workers_that_left_while_it_stood_still(
    cluster: RealCluster,
) -> None:
    leader = cluster.wait_for_leader()
    follower, jobs = cluster.others(leader)[0], [b"%d" % number for number in range(10)]
    with contextlib.ExitStack() as stack:
        workers = [stack.enter_context(proxied(follower)) for _ in jobs]
        for worker in workers:
            worker.send(b"BLPOP l 0\r\n")
        wait_until_blocked(cluster, len(jobs))
        follower.signal(signal.SIGSTOP)
    try:
        leader.call("RPUSH", "l", *jobs)
        cluster.wait_until(lambda: not leader.call("LLEN", "l"), "the pops")
    finally:
        follower.signal(signal.SIGCONT)
    cluster.wait_until(lambda: leader.call("LLEN", "l") == len(jobs), "the returns")
    assert sorted(leader.call("LRANGE", "l", 0, -1)) == jobs


def test_a_queue_through_kills_hands_out_each_job_once(quick: RealCluster) -> None:
    """What was pushed is popped once, or still there."""
    pushed: list[bytes] = []
    maybe_pushed: list[bytes] = []
    popped: list[bytes] = []

    def produce(name: str) -> None:
        number = 0
        with Client(quick.addresses, deadline_s=20) as client:
            while not threads.ended.is_set():
                number += 1
                element = f"{name}:{number}".encode()
                try:
                    client.rpush("queue", element)
                    pushed.append(element)
                except IndefiniteError:
                    maybe_pushed.append(element)
                except DefiniteError:
                    pass
                time.sleep(0.002)

    def consume() -> None:
        with Client(quick.addresses, deadline_s=20) as client:
            while not threads.ended.is_set():
                try:
                    found = client.blpop("queue", timeout_s=0.5)
                    if found is not None:
                        popped.append(found[1])
                except DefiniteError, IndefiniteError:
                    time.sleep(0.02)

    quick.wait_until_upgraded()
    threads = Threads([partial(produce, "p0"), partial(produce, "p1"), *[consume] * 4])
    with threads:
        for _ in range(3):
            victim = quick.wait_for_leader()
            enough = len(popped) + 20
            quick.wait_until(lambda enough=enough: len(popped) > enough, "pops")
            quick.fail_over(victim)
            quick.wait_until_settled()
    left = ask_leader(quick, [("LRANGE", "queue", "0", "-1")])[0]
    seen = Counter(popped) + Counter(left)
    assert max(seen.values()) == 1
    assert set(seen) <= set(pushed) | set(maybe_pushed)
    assert set(pushed) <= set(seen)
    assert len(popped) > 60
