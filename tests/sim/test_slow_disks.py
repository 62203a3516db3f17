"""A slow disk sets the pace of the writes that need it, and causes no election."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from tests.support.cases import slow
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.healthy_cluster import call, healthy, leader_of, submit, write


def started(seed: int = 2, size: int = 3) -> tuple[SimCluster, SimNode, list[SimNode]]:
    cluster = healthy(seed, size=size)
    leader = leader_of(cluster)
    cluster.run_until(lambda: leader.replica.store.cluster_version == cluster_version.NEWEST)
    cluster.run(500)
    return cluster, leader, [node for node in cluster.nodes.values() if node is not leader]


def slow_down(delay_ms: float, *nodes: SimNode) -> None:
    """A sync that blocks the event loop looks like a frozen process, so these run on the thread."""
    for node in nodes:
        node.sync_delay_ms = delay_ms
        node.syncer.share_on_loop = 0.0


def keep_writing(cluster: SimCluster, duration_ms: float) -> None:
    end_ms = cluster.world.now_ms + duration_ms
    while cluster.world.now_ms < end_ms:
        cluster.run_until(lambda: cluster.leader() is not None)
        submit(leader_of(cluster).replica.writes.propose, [(Opcode.SET, b"key", b"value")])
        cluster.run(250)


def warned(cluster: SimCluster) -> list[SimNode]:
    alive = [node for node in cluster.nodes.values() if node.alive]
    return [node for node in alive if node.replica.status().slow_disk_warning]


@pytest.mark.parametrize("delay_ms", [800, *slow([2000])])
@pytest.mark.parametrize("which", ["follower", *slow(["leader", "both"])])
def test_a_majority_that_needs_a_slow_disk_keeps_its_leader(which: str, delay_ms: int) -> None:
    cluster, leader, (follower, third) = started()
    third.crash(power_cut=False)
    term, begun_ms = leader.replica.term, cluster.world.now_ms
    slow_down(
        delay_ms, *{"follower": [follower], "leader": [leader]}.get(which, [leader, follower])
    )
    for _ in range(6):
        write(cluster)
    assert (cluster.leader(), follower.replica.term) == (leader, term)
    assert 6 * delay_ms < cluster.world.now_ms - begun_ms < 7.5 * delay_ms


@pytest.mark.parametrize("seed", [2, *slow([3])])
@pytest.mark.parametrize(
    "delays_ms",
    [
        (0, 800),
        *slow([(0, 2000), (800, 800), (800, 800, 800), (1800, 700, 1300)]),
        *slow([(0, 0, 800, None, None), (800,) * 5, (400, 800, 1600, None, None)]),
    ],
    ids=str,
)
def test_slow_disks_elect_a_leader_in_a_few_terms(delays_ms: tuple, seed: int) -> None:
    """The nodes beyond `delays_ms` are down, and so are those with None."""
    cluster, leader, others = started(seed, max(3, len(delays_ms)))
    term = leader.replica.term
    for node in cluster.nodes.values():
        node.crash(power_cut=False)
    for node, delay_ms in zip([*others, leader], delays_ms, strict=False):
        if delay_ms is not None:
            node.start()
            slow_down(delay_ms, node)
    cluster.run_until(lambda: (one := cluster.leader()) and one.replica._core.has_own_noop, 20_000)
    keep_writing(cluster, 3000)
    assert leader_of(cluster).replica.term <= term + 2


@pytest.mark.slow
def test_a_leader_with_a_slow_disk_hands_over_once() -> None:
    cluster, leader, others = started()
    term = leader.replica.term
    slow_down(800, leader)
    keep_writing(cluster, 10_000)
    assert cluster.leader() in others
    assert leader.replica.term == term + 1
    assert warned(cluster) == [leader]
    assert "takes about 800 ms" in leader.replica.status().warnings_by_kind["slow_disk"]


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, 3])
def test_a_slow_leader_stays_without_a_faster_majority(count: int) -> None:
    cluster, leader, others = started()
    term, nodes = leader.replica.term, [leader, *others][:count]
    slow_down(800, *nodes)
    keep_writing(cluster, 15_000)
    assert (cluster.leader(), leader.replica.term) == (leader, term)
    assert set(warned(cluster)) == set(nodes)


@pytest.mark.slow
def test_one_slow_sync_moves_no_leadership_and_raises_no_warning() -> None:
    cluster, leader, _ = started()
    term = leader.replica.term
    slow_down(3000, leader)
    write(cluster)
    leader.sync_delay_ms = 0
    for _ in range(80):
        cluster.run(100)
        assert not warned(cluster)
    assert (cluster.leader(), leader.replica.term) == (leader, term)


@pytest.mark.slow
def test_a_spinning_disk_beside_fast_ones_raises_no_warning() -> None:
    cluster, leader, _ = started()
    slow_down(60, leader)
    keep_writing(cluster, 6000)
    assert (cluster.leader(), warned(cluster)) == (leader, [])


@pytest.mark.slow
def test_an_idle_node_notices_that_its_disk_is_slow_and_that_it_has_recovered() -> None:
    cluster, _, (follower, _) = started()
    slow_down(300, follower)
    write(cluster)
    cluster.run_until(lambda: warned(cluster) == [follower], 8000)
    follower.sync_delay_ms = 0
    cluster.run_until(lambda: not warned(cluster), 8000)
    assert follower.replica.status().sync_ms < 100
    cluster.run(500)
    sequence = follower.replica.context.wal.last_sequence
    cluster.run(3000)
    assert follower.replica.context.wal.last_sequence == sequence
    follower.crash(power_cut=True)
    follower.start()
    cluster.run_until(cluster.converged)


@pytest.mark.slow
@pytest.mark.parametrize("hangs_on_leader", [True, False])
def test_a_leader_stops_waiting_for_a_sync_after_five_seconds(hangs_on_leader: bool) -> None:
    cluster, leader, (follower, third) = started()
    third.crash(power_cut=False)
    node = leader if hangs_on_leader else follower
    slow_down(60_000, node)
    keep_writing(cluster, 4500)
    assert leader.replica.is_leader
    cluster.run(1500)
    assert not leader.replica.is_leader
    assert node.replica.status().slow_disk_warning.startswith("hanging disk")


@pytest.mark.slow
def test_a_transfer_waits_for_the_slow_disk_of_its_target() -> None:
    cluster, leader, others = started()
    term = leader.replica.term
    slow_down(800, leader, *others)
    keep_writing(cluster, 4000)
    target = others[0].name
    assert call(cluster, leader.replica.cluster.transfer_leadership, target) == [target.encode()]
    assert leader.replica.term == term + 1
