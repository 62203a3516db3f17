"""Real nodes with slow disks, used through the resuming gateway with TLS and a restricted user."""

from __future__ import annotations

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.chaos.hanging_disk import GatedDisk
from tests.support.chaos.plain_clients import RedisPy
from tests.support.cluster.processes import run_raftkv
from tests.support.cluster.production import ProductionCluster, Profile

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    with ProductionCluster(tmp_path, Profile(via="resume")) as cluster:
        cluster.disks = {node: GatedDisk(node) for node in cluster.nodes}
        cluster.start_upgraded()
        yield cluster


def health(cluster, *options):
    profile = str(cluster.files / "profile.toml")
    return run_raftkv("health", "--profile", profile, *options, directory=cluster.directory)


@contextlib.contextmanager
def connected(cluster, number):
    """Yield clients that fail if they lose their connection."""
    with contextlib.ExitStack() as stack:
        clients = [RedisPy(cluster.urls[0], f"client{one}", 2) for one in range(number)]
        for client in clients:
            stack.callback(client.close)
            assert client.send("call", ("SET", client.name, 0)) == "OK"
        yield clients


def count(clients, duration_s):
    """Let each client increment its key, with exact replies; return the fewest writes of any."""
    end_s = time.monotonic() + duration_s

    def work(client):
        replies = [client.send("call", ("INCR", client.name))]
        while time.monotonic() < end_s:
            replies.append(client.send("call", ("INCR", client.name)))
        assert replies == [*range(replies[0], replies[0] + len(replies))]
        return len(replies)

    with ThreadPoolExecutor(len(clients)) as threads:
        return min(threads.map(work, clients))


def term(cluster):
    return max(node.status(10)["term"] for node in cluster.running)


def test_health_names_a_slow_disk_and_writes_go_on_if_another_node_stops_anyway(cluster):
    leader = cluster.wait_for_leader()
    slow = cluster.others(leader)[0]
    assert health(cluster, "--wait").returncode == 0
    cluster.disks[slow].delay("sync", 0.8)
    waited = health(cluster, "--wait", "--timeout", "3")
    assert waited.returncode == 1
    assert f"{slow.id}: its disk is slow" in waited.stdout
    cluster.wait_until(lambda: slow.status(10)["slow_disk_warning"], "the disk is reported")
    strict = health(cluster, "--strict")
    assert strict.returncode == 1
    assert f"{slow.id}: slow disk: a sync in {slow.data_dir}" in strict.stdout
    with connected(cluster, 4) as clients:
        assert leader.stop() == 0
        count(clients, 1)
        before = term(cluster)
        count(clients, 3)
    assert term(cluster) == before
    leader.start()
    cluster.disks[slow].release()
    assert health(cluster, "--strict", "--wait", "--timeout", "30").returncode == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("slow_count", "lost", "delay_s", "client_count"),
    [
        (1, "follower", 0.8, 20),
        (1, "leader", 0.8, 20),
        (1, "follower", 2.0, 1),
        (1, "leader", 2.0, 1),
        (3, None, 0.8, 20),
        (3, "leader", 0.8, 20),
    ],
)
def test_writes_go_on_at_the_pace_of_slow_disks_and_terms_stop_rising(
    cluster, slow_count, lost, delay_s, client_count
):
    with connected(cluster, client_count) as clients, ThreadPoolExecutor(1) as thread:
        leader = cluster.wait_for_leader()
        followers, first = cluster.others(leader), term(cluster)
        writing = thread.submit(count, clients, 15)
        for node in [*followers, leader][:slow_count]:
            cluster.disks[node].delay("sync", delay_s)
        if lost:
            (leader if lost == "leader" else followers[1]).kill()
        writing.result()
        before = term(cluster)
        writes = count(clients, 45)
    print(f"terms {first}, {before}, {term(cluster)}; at least {writes} writes a client in 45 s")
    assert term(cluster) == before
