"""A supervisor's liveness probe must not end a node whose recovery takes long."""

import urllib.error
import urllib.request

import pytest

from tests.support.cluster.processes import WAIT_S, RealCluster

pytestmark = pytest.mark.slow

# A node whose recovery lasts until the file `go` exists.
SLOW_NODE = """
import os, runpy, time, raftkv.node.node, raftkv.admin.recovery_probes

def slowly(*arguments, recover=raftkv.node.node.recover, **options):
    deadline = time.monotonic() + 120
    while not os.path.exists("go") and time.monotonic() < deadline:
        time.sleep(0.02)
    return recover(*arguments, **options)

raftkv.node.node.recover = slowly
raftkv.admin.recovery_probes.DELAY_S = 0.1
runpy.run_module("raftkv", run_name="__main__")
"""


def status_of(node, path):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://{node.admin}{path}", timeout=WAIT_S) as response:
            return response.status
    except urllib.error.HTTPError as error:
        error.close()
        return error.code
    except OSError:
        return None


@pytest.mark.parametrize("ending", ["finishes", "is stopped"])
def test_a_node_answers_probes_during_recovery(tmp_path, ending):
    (tmp_path / "slow_node.py").write_text(SLOW_NODE)
    with RealCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        node.module = "slow_node"
        node.spawn()
        cluster.wait_until(lambda: status_of(node, "/livez") == 200, "the node is live")
        assert status_of(node, "/readyz") == 503
        if ending == "finishes":
            (tmp_path / "go").touch()
            cluster.wait_until(lambda: status_of(node, "/readyz") == 200, "the node is ready")
        assert node.stop() == 0
