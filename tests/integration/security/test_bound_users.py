"""A bound user is kept by snapshots and backups."""

import re
import shutil

import pytest
import redis

from raftkv import Client
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster

pytestmark = pytest.mark.slow

BIND = ("ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-@admin", "db=5")


def run(*arguments):
    result = run_command([str(one) for one in arguments], catch_exceptions=False)
    assert result.exit_code == 0, result.stdout + result.stderr
    return result.stdout


def assert_bound(node):
    with Client([f"redis://app:pw@{node.client}/5"], deadline_s=WAIT_S) as client:
        with client.lock("lock", ttl_s=WAIT_S):
            assert client.get("own") == b"kept"
    nodes = f"--nodes=redis://app:pw@{node.client}/5"
    assert run("get", "own", nodes) == run(nodes, "cli", "--eval", "GET own") == "kept\n"
    with redis.from_url(f"redis://app:pw@{node.client}") as client:
        for request in (("GET", "first"), ("FLUSHALL",)):
            with pytest.raises(redis.exceptions.NoPermissionError, match="access database"):
                client.execute_command(*request)


def test_a_bound_user_comes_back_from_a_snapshot_and_from_a_backup(tmp_path):
    with RealCluster(tmp_path / "cluster", size=1, overrides=PATIENT) as cluster:
        (node,) = cluster.nodes
        cluster.start_upgraded()
        assert node.call(*BIND) == b"OK"
        with redis.from_url(f"redis://app:pw@{node.client}/5") as client:
            client.set("own", "kept")
        index = node.status()["applied_index"]
        node.call("RAFT", "SNAPSHOT")
        cluster.wait_until(lambda: node.status()["snapshot_index"] >= index, "the snapshot")
        node.kill()
        cluster.start()
        assert_bound(node)

        run("backup", "create", tmp_path / "backup", f"--nodes={node.client}")
        node.kill()
        shutil.rmtree(node.data_dir)
        place = f"--set=node.data_dir={node.data_dir}"
        run("restore", tmp_path / "backup", "--config", node.config, place)
        cluster.start()
        assert_bound(node)


@pytest.mark.parametrize("own", [0, 5])
def test_a_bound_user_exports_and_imports_only_its_database(tmp_path, own):
    with RealCluster(tmp_path / "cluster", size=1, overrides=PATIENT) as cluster:
        (node,) = cluster.nodes
        cluster.start_upgraded()
        assert node.call(*BIND, f"db={own}") == b"OK"
        for database in (0, 3, 5):
            with redis.from_url(f"redis://{node.client}/{database}") as client:
                client.set(f"key{database}", "kept")
        nodes, file = f"--nodes=redis://app:pw@{node.client}", tmp_path / "keys.jsonl"

        run("export", file, nodes)
        assert re.findall(r"key\d", file.read_text()) == [f"key{own}"]

        with redis.from_url(f"redis://app:pw@{node.client}/{own}") as client:
            client.flushdb()
            run("import", file, nodes)
            assert client.get(f"key{own}") == b"kept"
        compared = run_command(["import", "--compare", str(file), nodes])
        assert compared.exit_code == 1
        assert "only the cluster has in database 3: NOPERM" in compared.stderr
