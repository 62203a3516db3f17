"""One application fills its database on real nodes, and its neighbour goes on."""

import pytest

from tests.support.cli.runner import run_command
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.cluster.wire import ReplyError, Wire

pytestmark = pytest.mark.slow

LIMIT = 100 * 1024
FULL = f"OOM command not allowed: database 3 would exceed its limit of {LIMIT} bytes"
VALUE = "v" * 5000


def run(cluster, *words):
    result = run_command([*map(str, words), "--nodes=" + ",".join(cluster.addresses)])
    assert result.exit_code == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


def ask(cluster, db, *requests):
    """Return the replies to requests of the user that is bound to a database."""
    with Wire(cluster.wait_for_leader().client) as wire:
        assert wire.pipeline([("AUTH", f"app{db}", "secret"), ("SELECT", db)]) == [b"OK"] * 2
        return wire.pipeline(list(requests))


def check_neighbours(cluster):
    assert str(*ask(cluster, 3, ("SET", "more", VALUE))) == FULL
    assert ask(cluster, 4, ("SET", "job", VALUE)) == [b"OK"]
    cluster.wait_until_converged()
    for node in cluster.nodes:
        info = node.info("memory")
        sizes = {name: int(info[name]) for name in info if name.startswith("used_memory_db")}
        assert sizes == {"used_memory_db3": 19 * 5305, "used_memory_db4": 5302}
        assert (int(info["used_memory"]), int(info["maxmemory_db3"])) == (
            sum(sizes.values()),
            LIMIT,
        )


def test_only_the_full_database_refuses_writes_also_after_failover_restart_and_restore(tmp_path):
    with RealCluster(tmp_path / "old", overrides=(*PATIENT, "limits.maxmemory=200000")) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        for db in (3, 4):
            rules = ("on", ">secret", "~*", "+@all", "-@admin", f"db={db}")
            assert leader.call("ACL", "SETUSER", f"app{db}", *rules) == b"OK"
        set_limit = leader.call("RAFT", "DBLIMIT", 3, "100kb")
        replies = ask(cluster, 3, *(("SET", f"key:{n:02}", VALUE) for n in range(50)))
        assert ask(cluster, 4, ("SET", "job", VALUE)) == [b"OK"]
        assert [set_limit, *replies[:19]] == [b"OK"] * 20
        assert set(map(str, replies[19:])) == {FULL}
        (denied,) = ask(cluster, 3, ("RAFT", "DBLIMIT", 3, 0))
        assert isinstance(denied, ReplyError)
        assert str(denied).startswith("NOPERM")
        assert "database 3 has 98.4 KiB of its limit" in run(cluster, "health")
        assert " 3  98.4 KiB  100.0 KiB  98 %" in run(cluster, "top", "--once")

        cluster.fail_over()
        check_neighbours(cluster)
        for node in cluster.nodes:
            assert isinstance(node.call("RAFT", "SNAPSHOT"), int)
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        check_neighbours(cluster)
        run(cluster, "backup", "create", tmp_path / "backup")

    with RealCluster(tmp_path / "new", size=1, overrides=PATIENT) as cluster:
        (node,) = cluster.nodes
        place = f"--set=node.data_dir={node.data_dir}"
        restore = ["restore", str(tmp_path / "backup"), "--config", str(node.config), place]
        assert run_command(restore).exit_code == 0
        cluster.start()
        check_neighbours(cluster)
        assert node.call("RAFT", "DBLIMIT", 3) == LIMIT
        assert ask(cluster, 3, ("DEL", "key:00"), ("SET", "more", VALUE)) == [1, b"OK"]
        assert node.call("RAFT", "DBLIMIT", 3, 0) == b"OK"
        assert ask(cluster, 3, ("SET", "most", VALUE)) == [b"OK"]
