"""What a node's status says about a fence."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from tests.support.sim.healthy_cluster import call, healthy, leader_of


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
