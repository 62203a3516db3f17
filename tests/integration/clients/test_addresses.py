"""A node that was moved in its own config file only."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.cluster.stalls import wait_for_log
from tests.support.free_ports import free_port

pytestmark = pytest.mark.slow


def test_a_node_at_another_address_does_not_lead_until_the_cluster_knows_it(
    tmp_path: Path,
) -> None:
    with RealCluster(tmp_path) as cluster:
        cluster.start()
        cluster.wait_until_converged()
        third = cluster["n3"]
        third.stop()
        moved = f"127.0.0.1:{free_port()}"
        text = third.config.read_text()
        third.config.write_text(text.replace(third.client, moved))
        third.client = moved
        third.start()
        command = f"raftkv member move n3 {moved} {third.peer}"
        cluster.wait_until(lambda: command in third.http("/readyz")[1], "n3 says what to do")
        assert third.http("/readyz")[0] == 503
        wait_for_log(third, command)
        assert command in str(third.info("raft")["raft_address_warning"])
        for _ in range(2):
            leader = cluster.wait_for_leader()
            if leader is not third:
                leader.call("RAFT", "TRANSFER", "n3")
            cluster.wait_until(
                lambda: cluster.leader() not in (None, third), "another node leads again"
            )
        done = run_raftkv(*command.split()[1:], "--nodes", cluster["n1"].client, directory=tmp_path)
        assert done.returncode == 0, done.stderr
        cluster.wait_until(lambda: third.http("/readyz")[0] == 200, "n3 is ready")

        def leads() -> bool:
            # Its links are being made anew, without which it is refused.
            leader = cluster.wait_for_leader()
            if leader is not third:
                leader.call("RAFT", "TRANSFER", "n3")
            return leader is third

        cluster.wait_until(leads, "n3 leads")
        assert third.call("SET", "k", "v") == b"OK"
