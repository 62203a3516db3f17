"""Running nodes free the reference cycles that have slipped through."""

from __future__ import annotations

import re
import signal

import pytest

from tests.support.cluster import node_with_cycles
from tests.support.cluster.processes import PATIENT, ClusterNode, RealCluster
from tests.support.cluster.wire import Wire


def has_collected(node: ClusterNode) -> bool:
    found = re.findall(r"garbage_collected objects=(\d+)", node.log_text())
    return sum(map(int, found)) >= node_with_cycles.CYCLES


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "keys", "timing"),
    [
        pytest.param(1, 2000, PATIENT, id="alone"),
        pytest.param(3, 1_000_000, (), id="large", marks=pytest.mark.long),
    ],
)
def test_old_cycles_are_freed_without_an_election(tmp_path, size, keys, timing) -> None:
    with RealCluster(tmp_path, size=size, overrides=timing) as cluster:
        for node in cluster.nodes:
            node.module = node_with_cycles.__name__
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        term = cluster.wait_until_converged()["term"]
        with Wire(leader.client) as wire:
            for first in range(0, keys, 1000):
                writes = [("HSET", key, "field", key) for key in range(first, first + 1000)]
                assert set(wire.pipeline(writes)) == {1}
        for node in cluster.nodes:
            node.signal(signal.SIGUSR1)
        cluster.wait_until(lambda: all(map(has_collected, cluster.nodes)), "a collection", 300)
        assert cluster.wait_until_converged()["term"] == term
        assert leader.call("DBSIZE") == keys
