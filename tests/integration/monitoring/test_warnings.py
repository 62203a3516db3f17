"""A real node tells of maxmemory, lost peers and its memory limit in every place at once."""

from __future__ import annotations

import json
import re
import resource
import sys
from pathlib import Path

import pytest

from tests.support.cluster.processes import WAIT_S, Cluster
from tests.support.cluster.stalls import STEADY, set_all, wait_for_log

pytestmark = pytest.mark.slow


def expect_warning(node, kind, words):
    """Wait until the status, /readyz and the metrics all have the warning."""

    def is_shown():
        return (
            words in (node.status(WAIT_S) or {}).get(f"{kind}_warning", "")
            and any(words in text for text in json.loads(node.http("/readyz")[1])["warnings"])
            and f'raftkv_warning{{kind="{kind}"}} 1' in node.http("/metrics")[1]
        )

    node.cluster.wait_until(is_shown, f"{node.id} warns: {words}")


def test_lost_peers_are_told_with_their_causes_and_again_when_they_return(tmp_path) -> None:
    with Cluster(tmp_path, overrides=STEADY) as cluster:
        # This node dials n1, and is dialed by n3.
        dead, node, frozen = cluster.nodes
        cluster.start()
        cluster.wait_until_converged()
        dead.kill()
        frozen.pause()
        expect_warning(node, "majority", "reaches 1 of 3 voters")
        expect_warning(node, "peer", f"n1 at {dead.peer} (Connection refused)")
        expect_warning(node, "peer", f"n3 at {frozen.peer} (connected, but the peer is silent")
        wait_for_log(node, f'peer_unreachable node=n1 address={dead.peer} cause="Connection ref')
        wait_for_log(node, "WARNING majority_lost")
        frozen.resume()
        dead.start()
        for words in ("majority_restored", "peer_reachable node=n1", "peer_reachable node=n3"):
            wait_for_log(node, words)
        lines = re.findall(r"(peer_\w*reachable) node=n1", node.log_text())
        assert lines == ["peer_unreachable", "peer_reachable"]
        cluster.wait_until(lambda: '"warnings": []' in node.http("/readyz")[1], "no warning")


@pytest.mark.skipif(sys.platform != "linux", reason="uses /proc and prlimit")
def test_memory_is_told_before_writes_are_refused(tmp_path) -> None:
    with Cluster(tmp_path, size=1, overrides=["limits.maxmemory=100000"]) as cluster:
        node = cluster["n1"]
        node.module = "tests.support.cluster.node_with_limits"
        node.environment = {"DATA_BYTES": str(1 << 30)}
        cluster.start()
        assert int(node.call("CONFIG", "GET", "maxmemory-clients")[1]) == (1 << 30) // 4
        set_all(cluster, {"a": b"v" * 92_000})
        expect_warning(node, "maxmemory", "maxmemory is near")
        wait_for_log(node, "WARNING maxmemory_near")
        assert node.call("SET", "b", b"v" * 10_000) == b"OK"
        assert str(node.call("SET", "c", "1")).startswith("OOM")
        expect_warning(node, "maxmemory", "maxmemory reached")
        assert node.status(WAIT_S)["dataset_full"] == 1
        wait_for_log(node, "WARNING maxmemory_reached")
        pages = int(Path(f"/proc/{node.pid}/statm").read_text().split()[0])
        near = int(pages * resource.getpagesize() / 0.92)
        resource.prlimit(node.pid, resource.RLIMIT_AS, (near, resource.RLIM_INFINITY))
        expect_warning(node, "memory", "(ulimit -v)")
        wait_for_log(node, "WARNING memory_near_limit")
        resource.prlimit(node.pid, resource.RLIMIT_AS, (resource.RLIM_INFINITY,) * 2)
        assert node.call("CONFIG", "SET", "maxmemory", "1mb") == b"OK"
        for words in ("maxmemory_left", "maxmemory_cleared", " memory_cleared"):
            wait_for_log(node, words)
        assert json.loads(node.http("/readyz")[1])["warnings"] == []
