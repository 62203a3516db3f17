"""What a node's status says about a fence, and about entries that it has yet to receive."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.types import MemberRole
from tests.support.sim.healthy_cluster import call, healthy, leader_of, write

WITH_WITNESS = {"n1": MemberRole.VOTER, "n2": MemberRole.VOTER, "n3": MemberRole.WITNESS}


@pytest.mark.parametrize("mover", [77, 0], ids=["during a move in", "after a move out"])
def test_each_node_warns_for_as_long_as_a_database_is_fenced(mover):
    cluster = healthy()

    def warnings_after(number, fenced):
        command = (int(Opcode.SET_MOVE), number, mover, fenced, b"", b"")
        call(cluster, leader_of(cluster).replica.writes.propose, [command])
        cluster.run_until(cluster.converged)
        return {node.replica.status().warnings_by_kind["fence"] for node in cluster.nodes.values()}

    cluster.run(1000)
    (warning,) = warnings_after(0, 1 << 3 | 1 << 15)
    assert warning.startswith("writes to the databases 3, 15 are refused")
    assert warnings_after(1, 0) == {""}


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"roles": WITH_WITNESS}, {}], ids=["witness", "data node"])
def test_a_node_behind_a_slow_link_warns_of_the_entries_that_it_lacks(settings):
    cluster = healthy(limits=Limits(), **settings)
    leader = leader_of(cluster)
    *_, slow = (node for node in cluster.nodes.values() if node is not leader)
    cluster.run(500)
    cluster.network.throttle((leader.name, slow.name), 20)
    for _ in range(90):
        write(cluster, b"x" * 2000)
    cluster.run_until(lambda: slow.replica.status().is_behind)
    status = slow.replica.status()
    missing = leader.replica.status().commit_index - status.applied_index
    assert status.lag_warning.startswith(f"behind: {missing} committed entries")
    cluster.run_until(lambda: not slow.replica.status().lag_warning, 20_000)
    assert not slow.replica.status().is_behind
