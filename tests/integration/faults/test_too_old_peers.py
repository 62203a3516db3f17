"""A node that is upgraded beside releases before 0.7.0."""

from __future__ import annotations

import re

import pytest

from raftkv.types.status import TOO_OLD_ADVICE
from tests.support.cases import rest_long
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import RealCluster
from tests.support.programs import require_release

pytestmark = pytest.mark.slow

RELEASES = ["0.6.0", "0.5.0", "0.4.0", "0.3.0", "0.2.0", "0.1.0"]


@pytest.mark.parametrize("release", rest_long(RELEASES))
def test_a_single_upgraded_node_is_refused_and_can_go_back(tmp_path, release):
    old = {"PYTHONPATH": str(require_release(release, tmp_path / "released"))}
    with RealCluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.environment = old
        cluster.start()
        # Of two nodes, the greater id dials first, so this one both dials and is dialed.
        upgraded = cluster["n2"]
        assert cluster.wait_for_leader().call("SET", "before", "the upgrade") == b"OK"
        cluster.wait_until_converged()
        assert upgraded.stop() == 0
        leader = cluster.wait_for_leader()
        term, snapshots = leader.status()["term"], upgraded.data_dir / "snapshots"
        files = {*snapshots.iterdir()}

        upgraded.environment = {}
        upgraded.start()
        warning = f"refuses n1, n3 as older than 0.7.0: {TOO_OLD_ADVICE}"
        counts = []

        def warns() -> bool:
            counts.append(leader.call("INCR", "count"))
            return upgraded.status()["peer_warning"] == warning

        cluster.wait_until(warns, "the warning")
        for command in ("status", "health"):
            output = run_command([command, "--nodes", ",".join(cluster.addresses)]).output
            assert f"n2: {warning}" in " ".join(output.split())
            assert not re.search("network|reconnect|restart", output)
        counts.append(leader.call("INCR", "count"))
        assert counts == [*range(1, len(counts) + 1)]
        assert upgraded.stop() == 0
        # At most once for each peer, and once for those that dial without naming themselves.
        lines = [one for one in upgraded.log_since_start().splitlines() if "link_refused" in one]
        assert 2 <= sum(TOO_OLD_ADVICE in line for line in lines) <= 3
        assert {*snapshots.iterdir()} <= files

        upgraded.environment = old
        upgraded.start()
        cluster.wait_until_converged()
        assert (cluster.wait_for_leader(), leader.status()["term"]) == (leader, term)
        assert leader.call("GET", "count") == b"%d" % len(counts)
        assert len(cluster.running) == 3
