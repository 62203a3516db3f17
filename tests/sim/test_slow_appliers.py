"""Readiness and the choice of a leader go by what a node has applied."""

from __future__ import annotations

import pytest

from raftkv.admin.server import unready_reasons
from raftkv.config.schema import Limits
from tests.support.replica.fakes import FakeCompletion
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.faults.slow_appliers import SlowAppliers
from tests.support.sim.healthy_cluster import follower_of, healthy, leader_of, write


def is_ready(node: SimNode) -> bool:
    return not unready_reasons(node.replica.status(), draining=False)


def with_backlog(seed: int = 1) -> tuple[SimCluster, SimNode]:
    """Return a cluster, and a follower that has the whole log but needs seconds to apply it."""
    cluster = healthy(seed, limits=Limits())
    cluster.run(200)
    slow = follower_of(cluster)
    SlowAppliers(cluster).entry_ms[slow.name] = 80
    for _ in range(90):
        write(cluster)
    cluster.run(400)
    assert slow.replica.status().last_index == leader_of(cluster).replica.status().last_index
    return cluster, slow


def test_a_restarted_node_is_ready_only_once_it_has_applied_its_log() -> None:
    cluster, slow = with_backlog()
    slow.crash(power_cut=False)
    slow.start()
    committed = leader_of(cluster).replica.status().commit_index
    cluster.run_until(lambda: is_ready(slow), 20_000)
    assert slow.replica.store.applied_index >= committed


def test_a_follower_that_falls_behind_is_unready_and_warns_until_it_has_caught_up() -> None:
    cluster, slow = with_backlog()
    cluster.run_until(lambda: not is_ready(slow))
    status = slow.replica.status()
    assert "not applied" in status.warnings_by_kind["lag"]
    assert status.apply_lag_ms > 0
    (seen,) = (one for one in leader_of(cluster).replica.status().peers if one.id == slow.name)
    assert 0 < seen.applied_index <= status.applied_index < seen.match_index
    cluster.run_until(lambda: is_ready(slow))
    assert slow.replica.store.applied_index >= status.commit_index
    assert not slow.replica.status().lag_warning


def test_nodes_that_are_as_slow_as_their_leader_stay_ready() -> None:
    cluster = healthy()
    cluster.run(200)
    SlowAppliers(cluster).entry_ms.update(dict.fromkeys(cluster.nodes, 1500))
    seen = set()
    cluster.turn_listeners.append(lambda node: seen.add(is_ready(node)))
    for _ in range(5):
        write(cluster)
    assert seen == {True}


def test_a_transfer_without_a_target_avoids_a_slow_follower() -> None:
    cluster, slow = with_backlog()
    leader, slot = leader_of(cluster), FakeCompletion()
    leader.replica.cluster.transfer_leadership(None, slot)
    cluster.run_until(lambda: bool(slot.answers))
    assert slot.answer == [
        name.encode() for name in cluster.nodes.keys() - {leader.name, slow.name}
    ]


# In every third seed a turn takes one message, so a slow node does not have the whole log.
@pytest.mark.slow
@pytest.mark.parametrize("seed", [seed for seed in range(12) if seed % 3])
def test_a_slow_follower_lets_the_other_win_the_election(seed: int) -> None:
    cluster, slow = with_backlog(seed)
    leader_of(cluster).crash(power_cut=False)
    cluster.run_until(lambda: cluster.leader() is not None)
    assert cluster.leader() is not slow


@pytest.mark.slow
def test_a_slow_follower_with_the_only_complete_log_is_elected_before_it_has_applied_it() -> None:
    cluster, slow = with_backlog(2)
    leader = leader_of(cluster)
    (third,) = (node for node in cluster.nodes.values() if node not in (leader, slow))
    # Not a crash: a node that is always in a turn accepts a new link only by chance.
    cluster.network.stall([(leader.name, third.name)])
    write(cluster)
    leader.crash(power_cut=False)
    cluster.run_until(lambda: slow.replica.is_leader)
    assert slow.replica.status().lag_entries > 10
