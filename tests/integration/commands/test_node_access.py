"""Scripts and transactions that ask about their node, and nodes that cannot load Lua."""

from __future__ import annotations

import pytest
import redis

from raftkv.deploy.cluster_files import RoleCounts
from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.wire import split_address

pytestmark = pytest.mark.slow

PROXY = (*STEADY, "writes.on_follower=proxy")
SCRIPT = """redis.call('SET', 'c', 1)
redis.log(redis.LOG_WARNING, 'first\\nsecond')
return redis.call('INFO', 'all')"""


def connect(node):
    return redis.Redis(*split_address(node.client), db=2, socket_timeout=30)


def test_all_nodes_agree_after_transactions_and_scripts_that_ask_about_a_node(tmp_path):
    with RealCluster(tmp_path, overrides=PROXY) as cluster:
        cluster.start_upgraded()
        follower = cluster.others(cluster.wait_until_settled())[0]
        with connect(follower) as client:
            queue = client.pipeline().mset({"b": 1, "a": 1}).time().keys().scan().info("server")
            _, time, keys, (cursor, page), info = queue.execute()
            assert (keys, cursor, sorted(page)) == ([b"a", b"b"], 0, keys)
            assert info["tcp_port"] == split_address(follower.client)[1]
            assert time[0] > 0
            assert b"db2:keys=3," in client.eval(SCRIPT, 0)
        line = 'WARNING script_warning message="first\\nsecond"'
        cluster.wait_until(
            lambda: any(line in node.log_text() for node in cluster.nodes), "the script's line"
        )
        follower.stop()
        follower.start()
        cluster.wait_until_converged()


def test_a_leader_without_lupa_warns_and_hands_over(tmp_path):
    with RealCluster(tmp_path, overrides=STEADY, roles=RoleCounts(0, 1)) as cluster:
        lacking, able, witness = cluster.nodes
        lacking.hide_lua()
        witness.hide_lua()
        cluster.start_upgraded()
        cluster.wait_until_converged()
        cluster.try_to_make_leader(lacking)
        cluster.wait_until(lambda: cluster.leader() is able, "the node with Lua leads", 20)
        with connect(able) as client, client.lock("lock"):
            pass
        health = run_raftkv("health", "--strict", "--nodes", able.client, directory=tmp_path)
        assert health.returncode == 1
        assert "scripts run on n2, but not on this node" in health.stdout + health.stderr
        assert 'reason="Lua is missing (wrong architecture)"' in lacking.log_text()
        assert not witness.status(10)["lua_warning"]


def test_a_node_without_lupa_refuses_scripts_and_keeps_running(tmp_path):
    with RealCluster(tmp_path, size=1, overrides=STEADY) as cluster:
        (node,) = cluster.nodes
        node.hide_lua()
        cluster.start()
        with connect(node) as client:
            for run in (client.eval, client.eval_ro):
                with pytest.raises(redis.ResponseError, match=r"lupa.*wrong architecture"):
                    run("return 1", 0)
            assert client.incr("a") == 1
