"""Transactions on a real cluster: redis-py, redis-cli, both routings, and a leader that dies."""

from __future__ import annotations

import asyncio
import subprocess
import time
from functools import partial

import pytest
import redis
import redis.asyncio

from raftkv import Client, DefiniteError, IndefiniteError, Transaction
from raftkv.kv.algorithms.hash_slots import key_slot
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.proxied import proxied, proxied_redis
from tests.support.cluster.wire import ReplyError, Wire
from tests.support.threads import Threads, run_together

TOOL_LIMIT_S = 60


@pytest.fixture
def cluster(running: RealCluster) -> RealCluster:
    running.heal()
    running.wait_until_settled()
    return running


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_transactions_work_on_every_node(steady: RealCluster, protocol: int) -> None:
    for node in steady.nodes:
        with proxied_redis(node, protocol=protocol) as client:
            client.delete("n", "h")
            with client.pipeline(transaction=True) as pipe:
                pipe.incr("n").hset("h", mapping={"a": 1}).hgetall("h").get("n").ping()
                assert pipe.execute() == [1, 1, {b"a": b"1"}, b"1", True]
            with client.pipeline(transaction=True) as pipe:
                pipe.set("n", "text").incr("n").get("n")
                values = pipe.execute(raise_on_error=False)
                assert [values[0], values[2]] == [True, b"text"]
                assert isinstance(values[1], redis.ResponseError)
            with client.pipeline(transaction=True) as pipe:
                pipe.set("n", 5).execute_command("NOSUCHCOMMAND")
                with pytest.raises((redis.exceptions.ExecAbortError, redis.ResponseError)):
                    pipe.execute()
            assert client.get("n") == b"text"


@pytest.mark.slow
def test_redis_py_watch_detects_a_conflict_on_a_follower(steady: RealCluster) -> None:
    leader = steady.wait_for_leader()
    first, second = (proxied_redis(node) for node in steady.others(leader))
    with first, second, first.pipeline() as pipe:
        first.set("w", 1)
        pipe.watch("w")
        value = int(pipe.get("w"))
        second.set("w", 10)
        pipe.multi()
        pipe.set("w", value + 1)
        with pytest.raises(redis.WatchError):
            pipe.execute()
        assert first.get("w") == b"10"
        pipe.watch("w")
        value = int(pipe.get("w"))
        pipe.multi()
        pipe.set("w", value + 1)
        assert pipe.execute() == [True]
        assert second.get("w") == b"11"


@pytest.mark.slow
def test_the_transaction_helper_of_redis_py_counts_from_all_nodes(steady: RealCluster) -> None:
    """Read, compute, write back, from several clients at once: no increment is lost."""
    with proxied_redis(steady.nodes[0]) as client:
        client.delete("counted")

    def work(node: ClusterNode) -> None:
        def add(pipe: redis.client.Pipeline) -> None:
            value = int(pipe.get("counted") or 0)
            pipe.multi()
            pipe.set("counted", value + 1)

        with proxied_redis(node) as client:
            for _ in range(40):
                client.transaction(add, "counted", watch_delay=0.001)

    run_together(partial(work, node) for node in steady.nodes * 2)
    with proxied_redis(steady.nodes[0]) as client:
        assert client.get("counted") == b"240"
    steady.wait_until_converged()


@pytest.mark.slow
def test_redis_py_asyncio_runs_transactions(steady: RealCluster) -> None:
    leader = steady.wait_for_leader()

    async def work() -> None:
        async with redis.asyncio.Redis.from_url(f"redis://{leader.client}/0") as client:
            await client.delete("aio:n")
            async with client.pipeline(transaction=True) as pipe:
                assert await pipe.incr("aio:n").incr("aio:n").execute() == [1, 2]

            async def double(pipe: redis.asyncio.client.Pipeline) -> None:
                value = int(await pipe.get("aio:n"))
                pipe.multi()
                pipe.set("aio:n", 2 * value)

            assert await client.transaction(double, "aio:n") == [True]
            assert await client.get("aio:n") == b"4"

    asyncio.run(work())


@pytest.mark.slow
def test_redis_cli_runs_transactions(steady: RealCluster, redis_cli: str) -> None:
    leader = steady.wait_for_leader()
    script = "MULTI\nSET cli 1\nINCR cli\nEXEC\nWATCH cli\nMULTI\nFOO\nEXEC\nMULTI\nDISCARD\n"
    for protocol in ("-2", "-3"):
        shown = subprocess.run(
            [redis_cli, protocol, "-p", leader.client.rpartition(":")[2]],
            input=script, capture_output=True, text=True, timeout=TOOL_LIMIT_S, check=True,
        ).stdout  # fmt: skip
        assert shown.splitlines()[:6] == ["OK", "QUEUED", "QUEUED", "OK", "2", "OK"]
        assert "EXECABORT Transaction discarded because of previous errors." in shown


@pytest.mark.slow
def test_redirect_refuses_inside_multi_and_nothing_is_done(steady: RealCluster) -> None:
    leader = steady.wait_for_leader()
    leader.call("DEL", "r")
    for follower in steady.others(leader):
        with Wire(follower.client) as wire:
            # At once: while the leader is new, a redirected client is closed when it pauses.
            replies = wire.pipeline(
                [("MULTI",), ("SET", "r", "1"), ("PING",), ("EXEC",), ("WATCH", "r")]
            )
            assert str(replies[1]) == f"MOVED {key_slot(b'r')} {leader.client}"
            assert replies[2] == b"QUEUED"
            assert str(replies[3]).startswith("EXECABORT")
            assert str(replies[4]).startswith("MOVED")
    assert leader.call("GET", "r") is None


@pytest.mark.slow
def test_kv_txn_and_conditional_writes_work_through_a_follower(steady: RealCluster) -> None:
    leader = steady.wait_for_leader()
    leader.call("DEL", "lock")
    taken = (
        "KV",
        "TXN",
        1,
        "lock",
        "EXISTS",
        "=",
        0,
        1,
        3,
        "SET",
        "lock",
        "me",
        1,
        2,
        "GET",
        "lock",
    )
    follower = steady.others(leader)[0]
    with proxied(follower) as wire:
        succeeded, replies, revision = wire.call(*taken)
        assert (succeeded, replies) == (1, [b"OK"])
        assert wire.call(*taken) == [0, [b"me"], revision]
        assert wire.call("KV", "GET", "lock") == [
            *(b"value", b"me", b"create_revision", revision),
            *(b"modify_revision", revision, b"version", 1, b"type", b"string"),
        ]
        assert wire.call("SET", "lock", "you", "IFEQ", "other") is None
        assert wire.call("DELEX", "lock", "IFEQ", "me") == 1


@pytest.mark.slow
def test_a_watch_outlives_the_leader_that_it_was_read_from(cluster: RealCluster) -> None:
    leader = cluster.wait_until_settled()
    follower = cluster.others(leader)[0]
    with proxied(follower) as wire:
        assert wire.call("SET", "held", "1") == b"OK"
        assert wire.call("WATCH", "held") == b"OK"
        leader.kill()
        cluster.wait_for_leader(other_than=leader)
        wire.pipeline([("MULTI",), ("SET", "held", "2")])
        reply = wire.call("EXEC")
        assert reply == [b"OK"] or str(reply).startswith("UNKNOWN"), reply
    leader.start()


def test_transfers_keep_the_total_balance_while_nodes_are_killed(
    cluster: RealCluster,
) -> None:
    """An EXEC that was acknowledged counts as a whole, one that is unknown whole or not at all."""
    leader = cluster.wait_for_leader()
    accounts = [f"account:{number}" for number in range(4)]
    for account in accounts:
        assert leader.call("SET", account, 100) == b"OK"
    done = [0] * 4

    def move(number: int) -> None:
        while not threads.ended.is_set():
            made = done[number]
            node = cluster.nodes[(number + made) % 3]
            source, target = accounts[number % 4], accounts[(number + made) % 3]
            try:
                with Wire(node.client) as wire:
                    reply = wire.pipeline(
                        [
                            *(("RAFT", "ROUTING", "proxy"), ("MULTI",)),
                            *(("DECRBY", source, 7), ("INCRBY", target, 7), ("EXEC",)),
                        ]
                    )[-1]
                    done[number] += not isinstance(reply, ReplyError)
            except OSError:
                time.sleep(0.02)

    threads = Threads(partial(move, number) for number in range(4))
    with threads:
        for _ in range(3):
            cluster.fail_over()
            cluster.wait_until_settled()
        cluster.wait_until(lambda: threads.raised or min(done) > 0, "everybody has moved money")
    assert min(done) > 0
    total = sum(map(int, cluster.wait_for_leader().call("MGET", *accounts)))
    assert total == 400
    cluster.wait_until_converged()


@pytest.mark.slow
def test_our_client_counts_through_kills_without_losing_or_doubling(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    leader.call("DEL", "ours")
    done: list[tuple[int, int]] = []

    def work() -> None:
        succeeded = unknown = 0
        with Client(cluster.addresses, deadline_s=20) as client:

            def add(transaction: Transaction) -> None:
                transaction.set("ours", int(client.get("ours") or 0) + 1)

            while not threads.ended.is_set():
                try:
                    succeeded += client.transaction(add, "ours") == [True]
                except IndefiniteError:
                    unknown += 1
                except DefiniteError:
                    time.sleep(0.02)
        done.append((succeeded, unknown))

    threads = Threads([work] * 3)
    with threads:
        for _ in range(3):
            cluster.fail_over()
            cluster.wait_until_settled()
    succeeded, unknown = (sum(column) for column in zip(*done, strict=True))
    value = int(cluster.wait_for_leader().call("GET", "ours"))
    assert succeeded > 0
    assert succeeded <= value <= succeeded + unknown
