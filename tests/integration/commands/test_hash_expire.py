"""Fields expire in a cluster in which nobody writes, and behind a restart from a snapshot."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import STEADY


@pytest.mark.slow
def test_fields_expire_while_nobody_writes(tmp_path: Path) -> None:
    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        assert leader.call("HSET", "h", "a", "1", "b", "2") == 2
        assert leader.call("HPEXPIRE", "h", 600, "FIELDS", 1, "a") == [1]
        assert leader.call("HEXPIRE", "h", 600, "FIELDS", 1, "b") == [1]
        assert leader.call("HSETEX", "gone", "PX", 600, "FIELDS", 1, "a", "1") == 1
        assert leader.call("RAFT", "SNAPSHOT") > 0
        leader.stop()
        leader.start()
        cluster.wait_until(
            lambda: cluster.wait_for_leader().call("EXISTS", "gone") == 0, "the last one expires"
        )
        leader = cluster.wait_for_leader()
        assert leader.call("HEXISTS", "h", "a") == 0
        assert leader.call("EXISTS", "gone", "h") == 1
        assert leader.call("HGETALL", "h") == [b"b", b"2"]
        assert 500 < leader.call("HTTL", "h", "FIELDS", 1, "b")[0] <= 600
        cluster.wait_until_converged()
