"""Absolute times follow wall clocks that are corrected, and TTLs keep their length."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from raftkv.replica.clock.wall_clocks import FAR_MS
from raftkv.replica.writes.wall_offset import AGREED_MS
from tests.support.cases import rest_long
from tests.support.cluster.fake_clocks import WallClocks
from tests.support.cluster.processes import PATIENT, ClusterNode, RealCluster
from tests.support.releases import RELEASES, check_out

pytestmark = pytest.mark.slow

HOUR_S = 3600
TTL_S = 1800
# Covers the rounding to seconds and a busy machine.
SLACK_S = 3


def real_s() -> float:
    return time.time_ns() / 1e9


def lag_ms(node: ClusterNode) -> float:
    """Return how far the cluster's time is behind the real time, at most."""
    stamp_ms = int(node.call("XADD", "stamps", "*", "f", "v").split(b"-")[0])
    return real_s() * 1000 - stamp_ms


def ttl_of_a_new_deadline(node: ClusterNode, now_s: float) -> int:
    deadline_s = int(now_s) + TTL_S
    assert node.call("SET", "new", "v", "EXAT", deadline_s) == b"OK"
    assert node.call("EXPIRETIME", "new") == deadline_s
    return int(node.call("TTL", "new"))


@pytest.mark.parametrize("error_s", rest_long([HOUR_S, -HOUR_S]))
def test_deadlines_are_right_after_all_clocks_were_corrected(tmp_path: Path, error_s: int) -> None:
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        clocks = WallClocks(cluster, error_s)
        cluster.start()
        leader = cluster.wait_for_leader()
        leader.call("SET", "relative", "v", "EX", TTL_S)
        leader.call("SET", "absolute", "v", "EXAT", int(clocks[leader].now_s()) + TTL_S)
        set_s = time.monotonic()

        def assert_right() -> None:
            node = cluster.wait_for_leader()
            assert ttl_of_a_new_deadline(node, real_s()) == pytest.approx(TTL_S, abs=SLACK_S)
            for key in ("relative", "absolute"):
                left_s = TTL_S - (time.monotonic() - set_s)
                assert node.call("TTL", key) == pytest.approx(left_s, abs=SLACK_S)

        clocks.correct(0)
        assert_right()
        for node in cluster.nodes:
            cluster.wait_until(lambda node=node: "clock_stepped" in node.log_text(), "it is logged")
            info = node.info("raft")
            assert int(info["raft_wall_offset_ms"]) / 1000 == pytest.approx(-error_s, abs=SLACK_S)
            assert not info["raft_clock_warning"]
        cluster.fail_over(leader)
        assert_right()


@pytest.mark.long
@pytest.mark.parametrize("is_one_down", [False, True])
def test_a_wrong_clock_on_the_leader_changes_nothing(tmp_path: Path, is_one_down: bool) -> None:
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        clocks = WallClocks(cluster)
        cluster.start()
        leader = cluster.wait_for_leader()
        # The first leader takes its time from the votes. If they were slow, a step is still due.
        cluster.wait_until(lambda: lag_ms(leader) < FAR_MS, "the cluster's time is right")
        offset_ms = leader.info("raft")["raft_wall_offset_ms"]
        if is_one_down:
            next(node for node in cluster.nodes if node is not leader).kill()
        for error_s in (HOUR_S, -HOUR_S):
            clocks[leader].set(error_s)
            end_s = time.monotonic() + 3 * AGREED_MS / 1000
            while time.monotonic() < end_s:
                ttl_s = ttl_of_a_new_deadline(leader, real_s())
                assert ttl_s == pytest.approx(TTL_S, abs=SLACK_S)
            warned = [node for node in cluster.running if node.info("raft")["raft_clock_warning"]]
            assert warned == [leader]
        assert leader.info("raft")["raft_wall_offset_ms"] == offset_ms


@pytest.mark.long
def test_an_error_from_the_previous_release_is_removed_by_the_upgrade(tmp_path: Path) -> None:
    commit = [one.commit for one in RELEASES.values() if one.commit][-1]
    source = check_out(commit, tmp_path / "previous")
    (tmp_path / "cluster").mkdir()
    with RealCluster(tmp_path / "cluster", overrides=PATIENT) as cluster:
        clocks = WallClocks(cluster, HOUR_S)
        for node in cluster.nodes:
            node.environment["PYTHONPATH"] = str(source)
        cluster.start()
        cluster.wait_for_leader().call("SET", "relative", "v", "EX", TTL_S)
        set_s = time.monotonic()
        for node in cluster.nodes:
            clocks[node].set(0)
        assert cluster.wait_for_leader().call("SET", "k", "v", "EXAT", int(real_s()) + 60) == b"OK"
        assert cluster.wait_for_leader().call("EXISTS", "k") == 0
        for node in cluster.nodes:
            assert node.stop() == 0
            del node.environment["PYTHONPATH"]
            node.start()
            cluster.wait_for_leader()
        clocks.correct(0)
        leader = cluster.wait_for_leader()
        assert ttl_of_a_new_deadline(leader, real_s()) == pytest.approx(TTL_S, abs=SLACK_S)
        left_s = TTL_S - (time.monotonic() - set_s)
        assert leader.call("TTL", "relative") == pytest.approx(left_s, abs=SLACK_S)
