"""Numbered writes on a real cluster: any client, any node, through kills, snapshots, restarts."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from raftkv import AsyncClient, Client
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import SMALL_LOG, ClusterNode, RealCluster
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.wire import ReplyError, Wire, split_address

# A busy machine may take its time.
TTL_MS = 3_600_000

running = shared_cluster(*STEADY, *SMALL_LOG, "writes.on_follower=proxy")


@pytest.fixture
def cluster(running: RealCluster) -> RealCluster:
    running.heal()
    running.wait_until_settled()
    running.wait_for_leader().call("FLUSHALL")
    return running


def test_a_resent_write_gets_its_first_result_from_every_node(cluster: RealCluster) -> None:
    session = cluster.wait_for_leader().call("KV", "SESSION", "OPEN", "TTL", TTL_MS)
    for node in [*cluster.nodes, *cluster.nodes]:
        assert node.call("KV", "ONCE", session, 1, 1, "INCR", "n") == 1
    multi = ("KV", "EXEC", 0, 2, 2, "INCR", "n", 2, "GET", "n")
    for node in cluster.nodes:
        assert node.call("KV", "ONCE", session, 2, 2, *multi) == [2, b"2"]
        assert node.call("KV", "OUTCOME", session, 2) == [b"applied", [2, b"2"]]
        assert node.call("KV", "OUTCOME", session, 3) == [b"fenced"]
        assert str(node.call("KV", "ONCE", session, 3, 2, "INCR", "n")) == "NOTAPPLIED fenced"
        assert str(node.call("KV", "ONCE", session, 1, 1, "INCR", "n")) == "UNKNOWN session expired"
    assert cluster.wait_for_leader().call("GET", "n") == b"2"


@pytest.mark.slow
def test_results_outlive_leaders_snapshots_and_restarts_of_all_nodes(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    session = leader.call("KV", "SESSION", "OPEN", "TTL", TTL_MS)
    copies = [("KV", "ONCE", session, number, 1, "INCR", "n") for number in range(1, 30)]
    for number, words in enumerate(copies, 1):
        assert leader.call(*words) == number
    assert leader.call("KV", "OUTCOME", session, 40) == [b"fenced"]
    for node in cluster.nodes:
        assert node.call("RAFT", "SNAPSHOT") is not None
    leader.kill()
    other = cluster.wait_for_leader(other_than=leader)
    assert other.call(*copies[0]) == 1
    for node in cluster.nodes:
        if node.is_running:
            node.kill()
    for node in cluster.nodes:
        node.spawn()
    leader = cluster.wait_for_leader()
    assert [leader.call(*words) for words in copies] == list(range(1, 30))
    late = leader.call("KV", "ONCE", session, 40, 1, "INCR", "n")
    assert str(late) == "NOTAPPLIED fenced"
    assert leader.call("GET", "n") == b"29"
    assert leader.call("KV", "SESSION", "OPEN") > session


@pytest.mark.slow
def test_an_idle_session_expires_on_an_idle_cluster(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    short = leader.call("KV", "SESSION", "OPEN", "TTL", 1000)
    long = leader.call("KV", "SESSION", "OPEN", "TTL", TTL_MS)
    cluster.wait_until(
        lambda: short not in leader.call("KV", "SESSION", "LIST"), "the session has expired"
    )
    assert long in leader.call("KV", "SESSION", "LIST")
    assert leader.call("KV", "SESSION", "KEEPALIVE", short) == 0
    reply = leader.call("KV", "ONCE", short, 1, 1, "INCR", "n")
    assert isinstance(reply, ReplyError)
    assert leader.call("GET", "n") is None


class Once:
    """Numbered writes of one thread, as in docs/howto/recipes.md."""

    def __init__(self, client: redis.Redis) -> None:
        self.client: Any = client
        self.session = self.client.execute_command("KV SESSION", "OPEN")
        self.number = 0

    def write(self, *words: Any) -> Any:
        self.number += 1
        return self.client.execute_command(
            "KV ONCE", self.session, self.number, self.number, *words
        )


@pytest.mark.slow
def test_redis_py_retries_execute_each_write_once(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    asked = next(node for node in cluster.nodes if node is not leader)
    host, port = split_address(asked.client)
    retry = Retry(NoBackoff(), 50)
    with redis.Redis(host, port, retry=retry, retry_on_error=[redis.ResponseError]) as client:
        once = Once(client)
        counts: list[int] = []
        kills = threading.Thread(target=kill_leader_but, args=(cluster, asked))
        kills.start()
        while kills.is_alive() or len(counts) < 100:
            counts.append(once.write("INCR", "n"))
        kills.join()
        assert counts == list(range(1, len(counts) + 1))


def kill_leader_but(cluster: RealCluster, spared: ClusterNode) -> None:
    """Kill the leader twice, unless it is one that clients are connected to."""
    for _ in range(2):
        leader = cluster.wait_for_leader()
        if leader is spared:
            continue
        cluster.fail_over(leader)


@pytest.mark.slow
def test_pipelined_writes_execute_once_through_leader_kills(cluster: RealCluster) -> None:
    with Client(cluster.addresses, deadline_s=30) as client:
        stopping = threading.Event()
        rounds = 0
        client.execute("JSON.SET", "doc", "$", '{"n": 0, "ratio": 1.0}')

        def kill() -> None:
            for _ in range(3):
                cluster.fail_over()
            stopping.set()

        thread = threading.Thread(target=kill)
        thread.start()
        while not stopping.is_set():
            pipeline = client.pipeline()
            for _ in range(20):
                pipeline.incr("n").rpush("l", rounds).command("JSON.NUMINCRBY", "doc", "$.n", 1)
            results = pipeline.execute()
            assert results[::3] == list(range(20 * rounds + 1, 20 * rounds + 21))
            assert results[1::3] == results[::3]
            assert results[2::3] == [[count] for count in results[::3]]
            rounds += 1
        thread.join()
        assert client.llen("l") == 20 * rounds
        expected = [b"%d" % number for number in range(rounds) for _ in range(20)]
        assert client.lrange("l", 0, -1) == expected
        [item] = client.range_iter(prefix="doc")
        assert item["value"] == b'{"n":%d,"ratio":1.0}' % (20 * rounds)


@pytest.mark.slow
def test_async_client_writes_execute_once_through_a_leader_kill(cluster: RealCluster) -> None:
    async def work() -> list[int]:
        async with AsyncClient(cluster.addresses, deadline_s=30) as client:

            async def increment() -> list[int]:
                return [await client.incr("n") for _ in range(60)]

            tasks = [asyncio.create_task(increment()) for _ in range(5)]
            leader = await asyncio.to_thread(cluster.wait_for_leader)
            await asyncio.to_thread(leader.kill)
            counts = [count for task in tasks for count in await task]
            await asyncio.to_thread(leader.start)
            return sorted(counts)

    assert asyncio.run(work()) == list(range(1, 301))


@pytest.mark.slow
def test_a_closed_client_leaves_no_session(cluster: RealCluster) -> None:
    before = cluster.wait_for_leader().call("KV", "SESSION", "LIST")
    with Client(cluster.addresses) as client:
        client.incr("n")
        (ours,) = set(client.execute("KV", "SESSION", "LIST")) - set(before)
    cluster.wait_until(
        lambda: ours not in cluster.wait_for_leader().call("KV", "SESSION", "LIST"),
        "the session was closed",
    )


@pytest.mark.slow
def test_invalid_session_commands_fail_and_leave_the_session_usable(cluster: RealCluster) -> None:
    node = cluster.wait_for_leader()
    with Wire(node.client) as wire:
        session = wire.call("KV", "SESSION", "OPEN")
        for words in (
            ("KV", "ONCE"),
            ("KV", "ONCE", session, "x", "1", "INCR", "n"),
            ("KV", "ONCE", session, "9" * 30, "1", "INCR", "n"),
            ("KV", "ONCE", session, 1, 1, "GET", "n"),
            ("KV", "ONCE", session, 1, 1, b"\x00\xff", b"\r\n"),
            ("KV", "OUTCOME", b"\xff", 1),
            ("KV", "SESSION", b"\r\n"),
            ("KV", "SESSION", "OPEN", "TTL", "-1"),
        ):
            assert isinstance(wire.call(*words), ReplyError), words
        assert wire.call("KV", "ONCE", session, 1, 1, "INCR", "n") == 1
