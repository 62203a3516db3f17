"""`raftkv recover` with real nodes: old nodes, a witness, and directories of the last release."""

import json

import pytest

from tests.support.cases import rest_long
from tests.support.chaos.retries import first_answer
from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.programs import require_release

pytestmark = pytest.mark.slow

PROXY = ("writes.on_follower=proxy",)


def recover(cluster, *nodes):
    """Recover from these nodes' directories, and return the plan."""
    words = ["recover", "--json", *(str(node.data_dir) for node in nodes)]
    plan = json.loads(run_raftkv(*words, directory=cluster.directory).stdout)["plan"]
    done = run_raftkv(*words, "--token", plan["token"], directory=cluster.directory)
    assert done.returncode == 0, done.stderr
    return plan


@pytest.mark.parametrize("release", rest_long(["", "0.2.0", "0.3.0"]))
def test_the_survivor_serves_and_an_old_node_is_told_why_it_cannot_join(tmp_path, release):
    (tmp_path / "cluster").mkdir()
    with RealCluster(tmp_path / "cluster", overrides=PROXY) as cluster:
        survivor, old = cluster.nodes[:2]
        source = {"PYTHONPATH": str(require_release(release, tmp_path / "old"))} if release else {}
        for node in cluster.nodes:
            node.environment = source
        cluster.start()
        first_answer(survivor, "SET", "in the snapshot", "1")
        cluster.wait_until_converged()
        first_answer(survivor, "RAFT", "SNAPSHOT")
        first_answer(survivor, "SET", "in the log", "2")
        before = cluster.wait_until_converged()
        for node in cluster.nodes:
            node.kill()
            node.environment = {}
        recover(cluster, survivor)
        survivor.start()
        assert first_answer(survivor, "MGET", "in the snapshot", "in the log") == [b"1", b"2"]
        old.start()
        cluster.wait_until(
            lambda: "a node of the old cluster must be stopped" in old.log_since_start(), "advice"
        )
        first_answer(survivor, "SET", "later", "3")
        assert int(survivor.info("raft")["raft_revision"]) > 10**15
        assert cluster.wait_until(old.status, "a status")["revision"] <= before["revision"]


def test_a_witness_supplies_the_writes_that_the_surviving_data_node_missed(tmp_path):
    with RealCluster(tmp_path, overrides=PROXY) as cluster:
        lost, behind, witness = cluster.nodes
        for node in cluster.nodes:
            line = f'peer = "{witness.peer}"\n'
            head, _, tail = node.config.read_text().rpartition(line)
            node.config.write_text(f'{head}{line}role = "witness"\n{tail}')
        cluster.start()
        first_answer(lost, "SET", "seen by all", "1")
        cluster.wait_until_caught_up(behind)
        behind.kill()
        keys = [f"key{number}" for number in range(30)]
        for key in keys:
            first_answer(lost, "SET", key, key)
        lost.kill()
        witness.kill()
        plan = recover(cluster, behind, witness)
        assert plan["added_entries"] >= len(keys)
        behind.start()
        assert first_answer(behind, "MGET", *keys) == [key.encode() for key in keys]
