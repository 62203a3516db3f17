"""Leases and locks through elections, on real processes."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import suppress

import pytest
import redis
import redis.cluster

from raftkv import Client, LeaseLostError, RequestError
from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.threads import Threads

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(running: RealCluster) -> RealCluster:
    running.heal()
    running.wait_until_settled()
    return running


@pytest.fixture
def client(cluster: RealCluster) -> Iterator[Client[bytes]]:
    with Client(cluster.addresses) as made:
        made.flushall()
        yield made


def test_a_change_of_the_leader_shortens_no_lease_and_lengthens_it_by_the_gap(
    client: Client[bytes], cluster: RealCluster
) -> None:
    ttl_s = 3.0
    asked_s = time.monotonic()
    lease_id = client.lease_grant(int(ttl_s * 1000))
    granted_s = time.monotonic()
    client.set("a", "1", lease=lease_id)
    leader = cluster.wait_for_leader()
    leader.kill()
    cluster.wait_for_leader(other_than=leader)
    client.set("other", "1")
    # The last stamp of the old leader is no older than the grant.
    gap_s = time.monotonic() - asked_s
    # A reply may be late: the key was there at some time after the question.
    seen_s = asking_s = time.monotonic()
    while client.exists("a"):
        seen_s, asking_s = asking_s, time.monotonic()
    gone_s = time.monotonic()
    # A tenth is what clocks may differ by; the rest is the time of a request.
    assert gone_s - asked_s >= ttl_s * 0.9
    assert seen_s - granted_s <= (ttl_s + gap_s) * 1.1 + 0.5


def test_locks_exclude_each_other_while_leaders_die(
    client: Client[bytes], cluster: RealCluster
) -> None:
    tokens: list[int] = []
    overlaps: list[bool] = []
    inside = threading.Semaphore(1)

    def work() -> None:
        while not threads.ended.is_set():
            # Without a leader for long a request fails, and a lease may be lost.
            with suppress(RequestError, LeaseLostError), client.lock("l", ttl_s=30) as lock:
                token = lock.check()
                overlaps.append(not inside.acquire(blocking=False))
                tokens.append(token)
                inside.release()

    threads = Threads([work] * 3)
    with threads:
        for _ in range(2):
            before = len(tokens)
            leader = cluster.wait_for_leader()
            leader.kill()
            cluster.wait_until(lambda: len(tokens) > before + 5, "the lock goes round")  # noqa: B023
            leader.start()
    assert not any(overlaps)
    assert tokens == sorted(set(tokens))


def test_the_command_line_runs_a_command_under_a_lock(
    client: Client[bytes], cluster: RealCluster
) -> None:
    nodes = ("--nodes", ",".join(cluster.addresses))
    directory = cluster.nodes[0].log.parent
    program = ("sh", "-c", "echo token $RAFTKV_LOCK_TOKEN; exit 3")
    done = run_raftkv("lock", "cli", *nodes, "--", *program, directory=directory)
    assert done.returncode == 3
    assert int(done.stdout.split()[1]) > 0
    with client.lock("cli"):
        refused = run_raftkv(
            "lock", "cli", "--wait", "0", *nodes, "--", "true", directory=directory
        )
    assert refused.returncode == 1
    # A request that failed with a leader may have left a lease of an earlier test.
    left = {str(one) for one in client.execute("KV", "LEASE", "LIST")}
    granted = run_raftkv("lease", "grant", "60000", *nodes, directory=directory)
    lease_id = granted.stdout.strip()
    listed = run_raftkv("lease", "list", *nodes, directory=directory).stdout.split()
    assert [one for one in listed if one not in left] == [lease_id]
    for words, told in (
        (("keepalive", lease_id), "60000\n"), (("revoke", lease_id), "0\n")
    ):  # fmt: skip
        assert run_raftkv("lease", *words, *nodes, directory=directory).stdout == told


def test_the_redis_py_lock_works_in_cluster_mode(cluster: RealCluster, client: Client[bytes]):
    nodes = [redis.cluster.ClusterNode(*one.client.split(":")) for one in cluster.nodes]
    theirs = redis.RedisCluster(startup_nodes=nodes)
    try:
        with theirs.lock("r", timeout=5) as lock:
            assert lock.extend(1)
        assert client.exists("r") == 0
    finally:
        theirs.close()
