"""Nothing that was acknowledged is lost, whichever processes die."""

from __future__ import annotations

import random
import shutil
import signal
import time
from collections.abc import Iterator

import pytest

from tests.support.cluster.damage import wait_for_snapshots
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import (
    SMALL_LOG,
    SMALL_SEGMENTS,
    WAIT_S,
    ClusterNode,
    RealCluster,
)
from tests.support.cluster.stalls import fill_cluster, wait_for_log
from tests.support.cluster.wire import ReplyError, Wire
from tests.support.cluster.writers import Load, read_all

# Time in which a node has to end when it is asked to (docs/reference/cli.md).
STOP_LIMIT_S = 5.0

running = shared_cluster(*SMALL_LOG)


def assert_everywhere(cluster: RealCluster, written: dict[str, bytes]) -> None:
    cluster.wait_until_converged()
    for node in cluster.nodes:
        assert read_all(node.client, list(written)) == written, node.id


@pytest.mark.parametrize("victims", ["leader", "follower", "all"])
def test_acknowledged_writes_survive_kill_9(cluster: RealCluster, victims: str) -> None:
    leader = cluster.wait_for_leader()
    chosen = {"leader": [leader], "follower": cluster.others(leader)[:1], "all": cluster.nodes}
    written = fill_cluster(cluster, prefix=f"kill {victims}", count=200, value_bytes=100)
    for node in chosen[victims]:
        node.kill()
    if victims != "all":
        written |= fill_cluster(cluster, prefix=f"after {victims}", count=50, value_bytes=10)
    cluster.start()
    assert_everywhere(cluster, written)


@pytest.mark.slow
def test_writers_lose_nothing_while_nodes_are_killed_in_a_loop(cluster: RealCluster) -> None:
    source = random.Random(20)
    with Load(cluster.addresses, writers=4, random_source=source, prefix="loop") as load:
        for round_number in range(4):
            goal = load.acknowledged + 200
            cluster.wait_until(lambda goal=goal: load.acknowledged >= goal, "writes flow")
            victims = {
                0: [cluster.wait_for_leader()],
                1: cluster.nodes,
                2: source.sample(cluster.nodes, 2),
                3: [source.choice(cluster.nodes)],
            }[round_number]
            for node in victims:
                node.kill()
            for node in victims:
                node.spawn()
            for node in victims:
                node.wait_until_serving()
            load.check_alive()
    cluster.wait_until_converged()
    load.check(cluster.addresses)
    assert load.totals().acknowledged > 800


@pytest.mark.slow
def test_a_stop_takes_less_than_five_seconds_and_loses_nothing(cluster: RealCluster) -> None:
    written = {}
    for _ in range(2):
        leader = cluster.wait_for_leader()
        written |= fill_cluster(cluster, prefix=f"stop {leader.id}", count=100, value_bytes=100)
        started_s = time.monotonic()
        assert leader.stop() == 0
        assert time.monotonic() - started_s < STOP_LIMIT_S
        assert "stopped_cleanly" in leader.log_since_start()
        leader.start()
    assert_everywhere(cluster, written)


@pytest.mark.slow
def test_a_stop_of_all_under_load_loses_nothing(cluster: RealCluster) -> None:
    load = Load(cluster.addresses, writers=4, random_source=random.Random(3), prefix="drain")
    with load:
        cluster.wait_until(lambda: load.acknowledged > 500, "writes flow")
        started_s = time.monotonic()
        for node in cluster.nodes:
            node.signal(signal.SIGTERM)
        assert [node.wait_for_exit() for node in cluster.nodes] == [0, 0, 0]
        assert time.monotonic() - started_s < STOP_LIMIT_S
        cluster.start()
    cluster.wait_until_converged()
    load.check(cluster.addresses)


@pytest.mark.slow
def test_a_connection_is_answered_before_a_stopping_leader_closes_it(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    with Wire(leader.client) as wire:
        assert wire.call("SET", "before", "1") == b"OK"
        leader.signal(signal.SIGTERM)
        outcome: list[object] = []
        try:
            while True:
                outcome.append(wire.call("SET", "during", len(outcome)))
        except OSError:
            pass
        assert leader.wait_for_exit() == 0
    refused = [reply for reply in outcome if isinstance(reply, ReplyError)]
    words = ("MOVED", "NOTAPPLIED", "UNKNOWN")
    assert all(str(reply).startswith(words) for reply in refused), refused
    acknowledged = outcome.count(b"OK")
    leader.start()
    cluster.wait_until_converged()
    kept = cluster.wait_for_leader().call("GET", "during")
    assert int(kept or -1) in (acknowledged - 1, acknowledged)


def snapshot_names(node: ClusterNode) -> list[str]:
    return sorted(path.name for path in (node.data_dir / "snapshots").glob("*.snapshot"))


def fall_behind(cluster: RealCluster, down: ClusterNode, prefix: str) -> dict[str, bytes]:
    """Write until the log that a stopped follower needs is gone everywhere."""
    status = down.status(WAIT_S)
    assert status is not None
    needed = status["last_index"] + 1
    down.kill()
    written: dict[str, bytes] = {}

    def compacted() -> bool:
        part = fill_cluster(cluster, prefix=f"{prefix}:{len(written)}", count=200, value_bytes=500)
        written.update(part)
        statuses = [node.status() for node in cluster.running]
        return all(one is not None and one["first_index"] > needed for one in statuses)

    cluster.wait_until(compacted, "the others drop what the follower needs")
    return written


@pytest.fixture(scope="module")
def compacting(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    directory = tmp_path_factory.mktemp("compacting")
    with RealCluster(directory, overrides=SMALL_LOG + SMALL_SEGMENTS) as cluster:
        cluster.start()
        yield cluster


@pytest.mark.slow
def test_a_follower_that_was_down_too_long_gets_a_snapshot(compacting: RealCluster) -> None:
    compacting.heal()
    follower = compacting.followers()[0]
    written = fall_behind(compacting, follower, "snapshot")
    follower.start()
    compacting.wait_until_converged()
    wait_for_log(follower, "snapshot_installed")
    assert_everywhere(compacting, written)
    # What it was sent is durable: alone, it starts from it.
    follower.kill()
    follower.start()
    wait_for_log(follower, "recovered snapshot_index=")
    assert "recovered snapshot_index=0" not in follower.log_since_start()
    assert_everywhere(compacting, written)


@pytest.mark.slow
def test_a_wiped_directory_is_refilled_and_counts_again(compacting: RealCluster) -> None:
    compacting.heal()
    follower = compacting.followers()[0]
    written = fall_behind(compacting, follower, "wiped")
    shutil.rmtree(follower.data_dir)
    follower.start()
    compacting.wait_until_converged()
    wait_for_log(follower, "admitted")
    compacting.wait_until(lambda: follower.http("/readyz")[0] == 200, "it is ready")
    assert_everywhere(compacting, written)
    # It counts: with one of the others gone, writes need it.
    leader = compacting.wait_for_leader()
    third = compacting.others(leader, follower)[0]
    third.kill()
    written |= fill_cluster(compacting, prefix="needed", count=20, value_bytes=10)
    third.start()
    assert_everywhere(compacting, written)


@pytest.mark.slow
def test_kill_9_of_all_after_snapshots_loses_nothing(compacting: RealCluster) -> None:
    compacting.heal()
    written = fill_cluster(compacting, prefix="snapshots", count=1000, value_bytes=500)
    wait_for_snapshots(compacting)
    for node in compacting.nodes:
        node.kill()
    assert all(snapshot_names(node) for node in compacting.nodes)
    compacting.start()
    assert_everywhere(compacting, written)


@pytest.mark.slow
def test_a_snapshot_by_hand_covers_what_is_applied(cluster: RealCluster) -> None:
    follower = cluster.followers()[0]
    before = follower.status(WAIT_S)
    assert before is not None
    index = follower.call("RAFT", "SNAPSHOT")
    assert index >= before["applied_index"]
    assert f"{index:020d}" in snapshot_names(follower)[-1]
