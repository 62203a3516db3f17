"""An unfit leader hands over to a fit voter that keeps up, and ill nodes do not take turns."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.cluster.step_aside import LASTING_MS, URGENT_MS
from raftkv.seams import NOT_LEADER
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.faults.slow_appliers import SlowAppliers
from tests.support.sim.healthy_cluster import call, healthy, leader_of, write


def started() -> tuple[SimCluster, SimNode, SimNode, SimNode]:
    cluster = healthy(2)
    cluster.run(1200)
    leader = leader_of(cluster)
    return cluster, leader, *(node for node in cluster.nodes.values() if node is not leader)


def report(cluster: SimCluster, cause: str, *nodes: SimNode, reason: str = "ill") -> None:
    for node in nodes:
        node.replica.cluster.fitness.report(cause, reason)
    cluster.run(300)


def fill_disk_and_write(cluster: SimCluster, node: SimNode) -> None:
    """Write until the node no longer leads; no write may be refused."""
    for number in range(2000):
        node.disk.capacity_bytes = 0
        command = (Opcode.SET, b"%d" % number, bytes(2000))
        answer = call(cluster, node.replica.writes.propose, [command])
        if answer != ["OK"]:
            break
    assert answer == NOT_LEADER
    cluster.run(300)
    write(cluster)


def test_a_leader_whose_disk_fills_hands_over_before_it_refuses_a_write() -> None:
    cluster, leader, *_ = started()
    fill_disk_and_write(cluster, leader)
    assert leader.replica.status().fitness_warning.startswith("unfit to lead: disk")


@pytest.mark.parametrize("cause", ["memory", "damage", "lua"])
@pytest.mark.parametrize("position", [0, 1])
def test_the_lead_goes_to_the_only_fit_voter(cause: str, position: int) -> None:
    cluster, leader, *others = started()
    report(cluster, "damage", others.pop(position))
    term = leader.replica.term
    report(cluster, cause, leader)
    assert (cluster.leader(), leader.replica.term) == (others[0], term + 1)
    assert others[0].replica.cluster.fitness.causes_of(leader.name) == (cause,)


def test_nodes_with_different_illnesses_keep_their_leader() -> None:
    cluster, leader, second, third = started()
    report(cluster, "lua", second)
    report(cluster, "damage", third)
    report(cluster, "memory", leader)
    cluster.run(3000)
    assert cluster.leader() is leader


def test_lua_missing_on_all_nodes_causes_no_warning_or_handover() -> None:
    cluster, leader, *others = started()
    report(cluster, "lua", *others)
    assert leader.name in others[0].replica.status().lua_warning
    report(cluster, "lua", leader)
    assert cluster.leader() is leader
    for node in cluster.nodes.values():
        assert node.replica.status().lua_warning == node.replica.status().fitness_warning == ""
    report(cluster, "memory", leader)
    assert cluster.leader() in others


@pytest.mark.slow
def test_nodes_that_flap_do_not_take_turns() -> None:
    cluster, leader, *_ = started()
    term = leader.replica.term
    for _ in range(8):
        node = leader_of(cluster)
        report(cluster, "memory", node)
        cluster.run(URGENT_MS / 2)
        report(cluster, "memory", node, reason="")
    assert leader.replica.term == term + 2


@pytest.mark.slow
def test_a_voter_that_was_ill_gets_the_lead_if_the_difference_lasts() -> None:
    cluster, leader, *others = started()
    report(cluster, "memory", *others)
    report(cluster, "memory", leader)
    report(cluster, "memory", *others, reason="")
    cluster.run(LASTING_MS - 1000)
    assert cluster.leader() is leader
    cluster.run(2000)
    assert cluster.leader() in others


@pytest.mark.slow
def test_a_voter_that_was_ill_gets_the_lead_before_writes_stop() -> None:
    cluster, leader, *others = started()
    report(cluster, "memory", *others)
    report(cluster, "memory", *others, reason="")
    cluster.run(URGENT_MS)
    fill_disk_and_write(cluster, leader)


def test_a_report_ends_with_its_link_and_a_new_link_gets_one() -> None:
    cluster, leader, second, third = started()
    report(cluster, "memory", second, third)
    report(cluster, "damage", leader)
    second.crash(power_cut=False)
    cluster.run_until(lambda: not leader.replica.cluster.fitness.causes_of(second.name))
    assert cluster.leader() is leader
    second.start()
    cluster.run_until(lambda: cluster.leader() is second)
    cluster.run_until(lambda: second.replica.cluster.fitness.causes_of(third.name) == ("memory",))


def test_a_fit_voter_gets_the_lead_only_once_it_keeps_up() -> None:
    cluster, leader, slow, ill = started()
    report(cluster, "memory", ill)
    SlowAppliers(cluster).entry_ms[slow.name] = 80
    for _ in range(60):
        write(cluster)
    cluster.run(1200)
    committed = leader.replica.status().commit_index
    report(cluster, "memory", leader)
    cluster.run_until(lambda: cluster.leader() is slow, 20_000)
    assert slow.replica.store.applied_index >= committed


@pytest.mark.parametrize("position", [0, 1])
def test_a_transfer_without_a_target_prefers_a_fit_voter(position: int) -> None:
    cluster, leader, *others = started()
    report(cluster, "memory", others.pop(position))
    answer = call(cluster, leader.replica.cluster.transfer_leadership, None)
    assert answer == [others[0].name.encode()]


def test_a_handover_that_fails_is_repeated_with_another_voter() -> None:
    cluster, leader, *_ = started()
    core = leader.replica.context.core

    def end_first_target(_node: SimNode) -> None:
        if core.transfer_target and not cluster.crashes:
            cluster.nodes[core.transfer_target].crash(power_cut=True)

    cluster.turn_listeners.append(end_first_target)
    report(cluster, "memory", leader)
    write(cluster)
    cluster.run_until(lambda: cluster.leader() not in (None, leader), 5000)
    assert (cluster.events["handing_over"], cluster.events["handover_failed"]) == (2, 1)


def test_a_node_that_is_stopping_does_not_get_the_lead_back() -> None:
    cluster, leader, *others = started()
    report(cluster, "memory", *others)
    leader.replica.drain()
    call(cluster, leader.replica.cluster.transfer_leadership, None)
    cluster.run(2000)
    assert cluster.leader() in others
