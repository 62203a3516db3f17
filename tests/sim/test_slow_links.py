"""A slow link is not a dead leader, and proves nothing about a live one."""

from __future__ import annotations

import random
from itertools import permutations
from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.runtime import slow_links
from raftkv.types.peer_frames import PEER_FORWARD
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode
from tests.support.sim.faults.stalls import stall
from tests.support.sim.healthy_cluster import follower_of, healthy, leader_of, write

BYTES_PER_MS = 20
# The longest election timeout, and the messages of an election.
ELECTION_MS = 600 + 50


@pytest.fixture
def cluster() -> SimCluster:
    started = healthy(seed=2)
    started.run(1000)
    return started


def ways_from(node: SimNode) -> list[tuple[str, str]]:
    return [(node.name, other) for other in node.cluster.nodes if other != node.name]


def occupy(cluster: SimCluster, ways: list[tuple[str, str]], duration_ms: int) -> None:
    """Send a frame that takes `duration_ms` to arrive, and is no Raft message."""
    for way in ways:
        cluster.network.throttle(way, BYTES_PER_MS)
        cluster.network.send(*way, PEER_FORWARD, bytes(BYTES_PER_MS * duration_ms))


def views(cluster: SimCluster) -> set[tuple[int, str | None]]:
    return {(node.replica.term, node.replica._core.leader_id) for node in cluster.nodes.values()}


def count_bytes_to(target: SimNode) -> list[int]:
    network, sizes = target.cluster.network, []
    send = network.send

    def counted(source: str, to: str, kind: int, body: bytes) -> None:
        if to == target.name:
            sizes.append(len(body))
        send(source, to, kind, body)

    network.send = counted
    return sizes


def test_a_long_entry_is_sent_once_and_causes_no_election(cluster: SimCluster) -> None:
    before, sizes = views(cluster), count_bytes_to(follower_of(cluster))
    for way in permutations(cluster.nodes, 2):
        cluster.network.throttle(way, BYTES_PER_MS)
    write(cluster, random.Random(1).randbytes(40_000))
    assert views(cluster) == before
    assert 40_000 < sum(sizes) < 45_000


@pytest.mark.parametrize("step", [1, -1], ids=["heartbeats", "acknowledgements"])
def test_messages_behind_a_long_frame_keep_the_leader_and_confirm_no_read(cluster, step) -> None:
    before, leader = views(cluster), leader_of(cluster)
    occupy(cluster, [way[::step] for way in ways_from(leader)], 2000)
    cluster.run(700)
    answers: list[Any] = []
    leader.replica.reads.read(
        [(Opcode.GET, b"key")], SimCompletion(lambda *answer: answers.append(answer))
    )
    cluster.run(1000)
    assert views(cluster) == before
    assert not answers
    assert not leader.replica._core.lease_holds(leader.clock.now_ms())
    cluster.run(1000)
    assert answers == [([None], None)]


def test_a_leader_lost_within_a_frame_is_replaced_in_the_usual_time(cluster: SimCluster) -> None:
    leader = leader_of(cluster)
    occupy(cluster, ways_from(leader), 10_000)
    cluster.run(1000)
    assert cluster.leader() is leader
    cluster.network.stall(ways_from(leader))
    cluster.run_until(lambda: cluster.leader() not in (leader, None), ELECTION_MS)


def test_a_leader_that_has_stepped_down_delays_no_successor(cluster: SimCluster) -> None:
    leader = leader_of(cluster)
    occupy(cluster, ways_from(leader), 10_000)
    cluster.network.stall([way[::-1] for way in ways_from(leader)])
    cluster.run_until(lambda: not leader.replica.is_leader, 2 * ELECTION_MS)
    cluster.run_until(lambda: cluster.leader() is not None, ELECTION_MS)


@pytest.mark.parametrize("step", [1, -1], ids=["from the leader", "to the leader"])
def test_an_endless_frame_keeps_the_leader_only_up_to_the_bound(cluster, step, monkeypatch) -> None:
    monkeypatch.setattr(slow_links, "WAIT_MS_MAX", 2000)
    leader = leader_of(cluster)
    occupy(cluster, [way[::step] for way in ways_from(leader)], 20_000)
    cluster.run(2000)
    assert cluster.leader() is leader
    cluster.run_until(lambda: cluster.leader() not in (leader, None), 3 * ELECTION_MS)


def test_bytes_do_not_shorten_the_wait_for_a_busy_leader(cluster: SimCluster) -> None:
    before, leader = views(cluster), leader_of(cluster)
    occupy(cluster, ways_from(leader), 700)
    stall(leader, 1700)
    cluster.run(400)
    leader.paused_until_ms += 1  # A long call into C: no more busy frames.
    cluster.run(1200)
    assert views(cluster) == before


@pytest.mark.slow
def test_a_snapshot_is_sent_once_although_each_chunk_outlasts_the_retry() -> None:
    limits = Limits(
        snapshot_log_bytes=8192,
        snapshot_log_percent=0,
        snapshot_keep_log_bytes=0,
        snapshot_chunk_bytes=30_000,
    )
    cluster = healthy(seed=2, limits=limits)
    leader, follower = leader_of(cluster), follower_of(cluster)
    follower.crash(power_cut=False)
    write(cluster, random.Random(1).randbytes(100_000))
    log = leader.replica._core.log
    written = log.last_index
    cluster.run_until(lambda: log.base_index >= written)
    sizes = count_bytes_to(follower)
    cluster.network.throttle((leader.name, follower.name), BYTES_PER_MS)
    follower.start()
    cluster.run_until(cluster.converged, 20_000)
    assert 100_000 < sum(sizes) < 110_000


@pytest.mark.slow
def test_a_catch_up_fits_into_a_small_peer_queue() -> None:
    limits = Limits(peer_queue_bytes_max=100_000, append_bytes_max=4096)
    cluster = healthy(seed=2, limits=limits)
    leader, follower = leader_of(cluster), follower_of(cluster)
    sizes = count_bytes_to(follower)
    cluster.network.throttle((leader.name, follower.name), 1)
    for number in range(20):
        write(cluster, random.Random(number).randbytes(10_000))
    assert sum(sizes) < limits.peer_queue_bytes_max
    cluster.network.unthrottle()
    cluster.run_until(cluster.converged)
