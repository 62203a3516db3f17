"""An error that quotes a binary name, or a key outside database 0, stops no node."""

import json

import pytest

from raftkv import Client
from raftkv.errors import CommandError
from tests.support.cluster.processes import PATIENT, RealCluster, run_raftkv
from tests.support.cluster.wire import Wire
from tests.support.programs import require_release

pytestmark = pytest.mark.slow

INTERNAL_ERROR_EXIT = 6
READ = ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
CLAIM = ("XAUTOCLAIM", "s", "g", "c", 0, 0)
NO_GROUP = "NOGROUP No such key 's' or consumer group 'g'"
NO_GROUP_TO_READ = f"{NO_GROUP} in XREADGROUP with GROUP option"


def check_replies(node):
    """Read from a missing group of database 1 in every way that reaches the log."""
    with Wire(node.client) as wire:
        assert wire.call("RAFT", "ROUTING", "proxy") == b"OK"
        assert wire.call("SELECT", 1) == b"OK"
        once = ("KV", "ONCE", wire.call("KV", "SESSION", "OPEN"), 1, 1)
        script = ("EVAL", "return redis.pcall(unpack(ARGV))", 0, *READ)
        blocking = (*READ[:4], "BLOCK", 0, *READ[4:])
        for request in (READ, blocking, script):
            assert str(wire.call(*request)) == NO_GROUP_TO_READ, request
        for _ in range(2):
            assert str(wire.call(*once, *CLAIM)) == NO_GROUP
        *_, results = wire.pipeline([("MULTI",), CLAIM, script, ("SET", "k", "v"), ("EXEC",)])
        assert [*map(str, results[:2]), results[2]] == [NO_GROUP, NO_GROUP_TO_READ, b"OK"]
        assert wire.call("SELECT", 0) == b"OK"
        error = wire.call("XAUTOCLAIM", b"\xff", "g", "c", 0, 0)
        assert str(error) == "NOGROUP No such key '\ufffd' or consumer group 'g'"


def test_every_node_answers_nogroup_and_replays_the_entries(tmp_path):
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        for node in cluster.nodes:
            check_replies(node)
        with Client(f"redis://{leader.client}/1") as client, pytest.raises(CommandError) as caught:
            client.execute(*CLAIM)
        assert str(caught.value) == NO_GROUP
        follower = cluster.others(leader)[0]
        follower.kill()
        follower.start()
        cluster.wait_until_converged()
        assert cluster.running == cluster.nodes


@pytest.mark.long
def test_a_cluster_of_0_2_0_that_such_an_entry_stopped_starts_with_all_its_data(tmp_path):
    source = require_release("0.2.0", tmp_path / "source")
    values = {f"key:{number}": f"value:{number}" for number in range(100)}
    with RealCluster(tmp_path / "cluster", overrides=PATIENT) as cluster:
        for node in cluster.nodes:
            node.environment = {"PYTHONPATH": str(source)}
        cluster.start()
        cluster.wait_until(
            lambda: (cluster.wait_for_leader().status() or {}).get("level") == 3, "level 3"
        )
        with Wire(cluster.wait_until_settled().client) as wire:
            writes = [("SET", key, value) for key, value in values.items()]
            assert set(wire.pipeline([*writes, ("SELECT", 1), ("SET", "k", "one")])) == {b"OK"}
            cluster.wait_until_converged()
            with pytest.raises(ConnectionError):
                wire.call(*READ)
        # The last node stops only if it learns that the entry is committed.
        cluster.wait_until(lambda: len(cluster.running) <= 1, "a majority has stopped")
        stopped = cluster.others(*cluster.running)
        assert {node.wait_for_exit() for node in stopped} == {INTERNAL_ERROR_EXIT}

        directory = str(stopped[0].data_dir)
        saved = run_raftkv("export", "-", "--data-dir", directory, directory=tmp_path)
        assert saved.returncode == 0, saved.stderr
        exported = [json.loads(line)["value"] for line in saved.stdout.splitlines()]
        assert sorted(exported) == sorted([*values.values(), "one"])

        for node in cluster.nodes:
            node.kill()
            node.environment = {}
        cluster.start()
        cluster.wait_until_converged()
        with Client(cluster.addresses, decode=True) as client:
            assert {key: client.get(key) for key in values} == values
        with Client(f"redis://{cluster.wait_for_leader().client}/1") as client:
            assert client.get("k") == b"one"
        check_replies(cluster.wait_for_leader())
