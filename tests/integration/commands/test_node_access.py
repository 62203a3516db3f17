"""Scripts and transactions that ask about their node, and nodes that cannot load Lua."""

from __future__ import annotations

import pytest
import redis

from tests.support.cluster.processes import Cluster
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.wire import split_address
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

PROXY = (*STEADY, "writes.on_follower=proxy")
SCRIPT = """redis.call('SET', 'c', 1)
redis.log(redis.LOG_WARNING, 'first\\nsecond')
return redis.call('INFO', 'all')"""


def connect(node):
    return redis.Redis(*split_address(node.client), db=2, socket_timeout=30)


def test_all_nodes_agree_after_transactions_and_scripts_that_ask_about_a_node(tmp_path):
    with Cluster(tmp_path, overrides=PROXY) as cluster:
        cluster.start()
        cluster.wait_until_upgraded()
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
        cluster.check_hashes()


def test_a_node_without_lupa_refuses_scripts_and_keeps_running(tmp_path):
    (tmp_path / "broken").mkdir()
    (tmp_path / "broken" / "lupa.py").write_text("raise ImportError('wrong architecture')")
    with Cluster(tmp_path, size=1, overrides=STEADY) as cluster:
        (node,) = cluster.nodes
        node.environment = {"PYTHONPATH": f"{tmp_path / 'broken'}:{ROOT}"}
        cluster.start()
        with connect(node) as client:
            for run in (client.eval, client.eval_ro):
                with pytest.raises(redis.ResponseError, match=r"lupa.*wrong architecture"):
                    run("return 1", 0)
            assert client.incr("a") == 1
