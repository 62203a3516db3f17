"""A real node gives the memory of flushed keys back to the operating system."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import Wire, encode

KEYS = 200_000
PIPELINE = 250

pytestmark = pytest.mark.slow


def test_memory_comes_back_after_a_flush(tmp_path: Path) -> None:
    with RealCluster(tmp_path, size=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        node.call("CONFIG", "SET", "slowlog-log-slower-than", 1)
        empty = node.memory_bytes()
        with Wire(node.client) as wire:
            for first in range(0, KEYS, PIPELINE):
                numbers = range(first, first + PIPELINE)
                wire.send(b"".join(encode("SET", b"%d" % n, b"%400d" % n) for n in numbers))
                for _ in numbers:
                    wire.read()
        assert node.call("DBSIZE") == KEYS
        grown = node.memory_bytes() - empty
        node.call("FLUSHALL")
        cluster.wait_until(lambda: node.memory_bytes() - empty < grown // 2, "free memory", 120)
        assert node.call("SLOWLOG", "GET")
