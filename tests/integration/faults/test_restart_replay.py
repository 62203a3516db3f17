"""A real node with a log of expensive commands is ready only with all of them applied."""

import pytest

from tests.support.cluster.processes import RealCluster

pytestmark = pytest.mark.slow


def apply_s(node):
    lines = node.http("/metrics")[1].splitlines()
    return next(
        float(one.split()[1]) for one in lines if one.startswith("raftkv_apply_seconds_sum")
    )


def test_a_killed_node_replays_before_it_is_ready_and_a_stopped_one_need_not(tmp_path):
    with RealCluster(tmp_path, overrides=["limits.snapshot_replay_ms=600000"]) as cluster:
        cluster.start()
        leader = cluster.wait_until_settled()
        node = cluster.others(leader)[0]
        leader.call("ZADD", "a", *(number // 2 for number in range(200)))
        # Much work for a small result: a large history would make the snapshot not worth its cost.
        while apply_s(node) < 1:
            for _ in range(10):
                leader.call("ZUNIONSTORE", "b", 500, *["a"] * 500)
        committed = leader.status(10)["commit_index"]
        node.kill()
        node.start()
        cluster.wait_until(lambda: node.http("/readyz")[0] == 200, "ready")
        assert node.status(10)["applied_index"] >= committed

        # Alone, it cannot have an ordinary snapshot confirmed.
        for one in cluster.nodes:
            assert one.stop() == 0
        node.start("limits.snapshot_replay_ms=100")
        cluster.wait_until(lambda: node.status(10)["applied_index"] >= committed - 2, "replay")
        assert node.stop() == 0
        assert "shutdown_snapshot_written" in node.log_since_start()
        cluster.start()
        cluster.wait_until_converged()
        assert "shutdown_snapshot_loaded" in node.log_since_start()
