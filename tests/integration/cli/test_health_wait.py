"""`raftkv health --wait` on clusters that are too small to spare a node."""

import pytest

from tests.support.cli.runner import run_command
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("size", "code"), [(1, 0), (2, 1)])
def test_two_voters_fail_and_a_single_node_is_only_awaited(tmp_path, size, code):
    with RealCluster(tmp_path, size=size, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        rules = ("on", ">pw", "+raft|status", "+info", "+exec")
        assert cluster.wait_for_leader().call("ACL", "SETUSER", "monitor", *rules) == b"OK"
        words = ["health", "--wait", "--timeout", str(WAIT_S), "-n", ",".join(cluster.addresses)]
        for result in (
            run_command(words),
            run_command([*words, "--user", "monitor"], env={"RAFTKV_PASSWORD": "pw"}),
        ):
            assert result.exit_code == code, result.output
            assert ("stopping one stops the cluster" in result.stdout) == bool(code)
        assert run_command([*words, "--allow-outage"]).exit_code == 0
