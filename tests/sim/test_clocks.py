"""A TTL is accurate to 0.5 %, across leader changes and with wrong wall clocks."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.kv.catalog.opcodes import Opcode, SetFlag
from raftkv.replica.clock import batch_clock
from raftkv.replica.clock.time_keeper import TimeKeeper
from tests.support.cases import first_short
from tests.support.sim.cluster import SimCluster
from tests.support.sim.healthy_cluster import call, leader_of
from tests.support.sim.node import SimCompletion

HOUR_MS = 3_600_000
WRONG = [0, HOUR_MS, 0, -HOUR_MS, 0]
# The accuracy that docs/concepts/guarantees.md promises.
PROMISED = 0.005
# Error of the measurement itself: the commits of two requests, and the interval between tries.
RESOLUTION_MS = 50
HEARTBEAT_MS = 50


def lock(ttl_ms: int) -> tuple[Any, ...]:
    return (int(Opcode.SET_WITH), b"lock", b"me", int(SetFlag.NX), ttl_ms, None, b"set")


def started(wall_errors_ms: list[int]) -> SimCluster:
    """A cluster in which some wall clocks are wrong from the beginning."""
    cluster = SimCluster(1, size=len(wall_errors_ms))
    for node, error_ms in zip(cluster.nodes.values(), wall_errors_ms, strict=True):
        node.clock.wall_error_ms = error_ms
    cluster.start()
    cluster.run_until(lambda: cluster.leader() is not None and cluster.converged())
    return cluster


def ask(cluster: SimCluster, command: Any) -> Any:
    answer = call(cluster, leader_of(cluster).replica.writes.propose, [command])
    return answer[0] if isinstance(answer, list) else answer


def change_leader(cluster: SimCluster, *, by_crash: bool) -> None:
    before = leader_of(cluster)
    if by_crash:
        before.crash(power_cut=False)
        cluster.world.after(500, before.start)
    else:
        names = sorted(cluster.nodes)
        target = names[(names.index(before.name) + 1) % len(names)]
        before.replica.cluster.transfer_leadership(
            target, SimCompletion(lambda _results, _failure: None)
        )
        cluster.foresight.handed_over_ms = cluster.world.now_ms

    def changed() -> bool:
        leader = cluster.leader()
        return leader is not None and leader is not before and leader.replica.accepting

    cluster.run_until(changed)
    cluster.run_until(lambda: all(node.alive for node in cluster.nodes.values()))


def life_of_a_lock_ms(cluster: SimCluster, ttl_ms: int, leaders: int) -> float:
    """Take a lock, change the leader again and again, and see when somebody else gets it."""
    taken_ms = cluster.world.now_ms
    assert ask(cluster, lock(ttl_ms)) == "OK"
    for number in range(leaders):
        cluster.run(ttl_ms / (leaders + 2))
        change_leader(cluster, by_crash=number % 2 == 1)
    while ask(cluster, lock(ttl_ms)) is None:
        # Try again at once near the deadline, and seldom before.
        cluster.run(max(0, taken_ms + 0.98 * ttl_ms - cluster.world.now_ms) / 2)
        assert cluster.world.now_ms - taken_ms < 3 * ttl_ms
    return cluster.world.now_ms - taken_ms


def assert_accurate(cluster: SimCluster, ttl_ms: int, leaders: int) -> None:
    error_ms = life_of_a_lock_ms(cluster, ttl_ms, leaders) - ttl_ms
    assert abs(error_ms) <= PROMISED * ttl_ms + RESOLUTION_MS


def after_a_jump(jump_ms: int) -> SimCluster:
    """Return a cluster whose wall clocks have all jumped, so they steer log time at full rate."""
    cluster = started([0, 0, 0])
    ask(cluster, lock(1))
    for node in cluster.nodes.values():
        node.clock.wall_error_ms = jump_ms
    cluster.run(1000)
    return cluster


@pytest.mark.slow
def test_a_new_leader_changes_no_time_to_live() -> None:
    assert_accurate(started(WRONG), 20_000, 3)


@pytest.mark.parametrize("jump_ms", first_short([HOUR_MS, -HOUR_MS]))
def test_wall_clocks_change_a_ttl_by_at_most_half_a_percent(jump_ms: int) -> None:
    assert_accurate(after_a_jump(jump_ms), 30_000, 0)


@pytest.mark.slow
@pytest.mark.parametrize("jump_ms", [HOUR_MS, -HOUR_MS])
def test_faster_steering_is_noticed(jump_ms: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch_clock, "SLEW_RATE", 2 * PROMISED)
    with pytest.raises(AssertionError):
        assert_accurate(after_a_jump(jump_ms), 30_000, 0)


@pytest.mark.slow
def test_leader_changes_add_at_most_a_heartbeat_each_to_the_steering() -> None:
    """A new leader knows log time from messages that were already old when they arrived."""
    error_ms = life_of_a_lock_ms(after_a_jump(-HOUR_MS), 120_000, 10) - 120_000
    assert 0 < error_ms <= PROMISED * 120_000 + 10 * HEARTBEAT_MS


@pytest.mark.slow
def test_a_node_that_was_refilled_does_not_take_old_stamps_for_the_present() -> None:
    cluster = started([0, 0, 0])
    ask(cluster, lock(1000))
    cluster.run(40_000)
    node = next(node for node in cluster.nodes.values() if not node.replica.is_leader)
    node.crash(power_cut=False)
    node.wipe()
    node.start()
    cluster.run_until(cluster.converged)
    cluster.run(3000)
    while leader_of(cluster) is not node:
        change_leader(cluster, by_crash=False)
    assert_accurate(cluster, 20_000, 2)


@pytest.mark.long
@pytest.mark.parametrize("wrong", [WRONG, [-HOUR_MS, 0, 0, 0, HOUR_MS]])
def test_two_wrong_clocks_of_five_and_ten_leaders_change_no_time_to_live(wrong: list[int]) -> None:
    assert_accurate(started(wrong), 600_000, 10)


def test_a_new_cluster_begins_at_the_median_of_all_clocks() -> None:
    cluster = started([-HOUR_MS, 0, 0])
    ask(cluster, lock(10_000))
    cluster.run(1000)
    for node in cluster.nodes.values():
        error_ms = node.replica.status().clock_error_ms
        assert error_ms == pytest.approx(node.clock.wall_error_ms, abs=1000)


@pytest.mark.slow
def test_a_node_that_believes_its_wall_clock_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TimeKeeper, "log_time_ms", lambda self, _now_ms: self._clock.wall_ms())
    wrong = [-HOUR_MS, -HOUR_MS, -HOUR_MS, HOUR_MS, HOUR_MS]
    assert life_of_a_lock_ms(started(wrong), 20_000, 6) < 19_000


def log_time_lag_ms(cluster: SimCluster) -> int:
    leader = leader_of(cluster)
    time = leader.replica.writes.clock.read(leader.clock.now_ms(), leader.replica.store)
    return leader.clock.wall_ms() - time.log_time_ms


def test_votes_that_wait_for_a_disk_do_not_set_log_time_back() -> None:
    cluster = started([0, 0, 0])
    ask(cluster, lock(1))
    for node in cluster.nodes.values():
        node.sync_delay_ms = 200
    # Moves the syncs to their thread: the simulated clock stands still during one on the loop.
    for _ in range(4):
        ask(cluster, lock(1))
    before_ms = log_time_lag_ms(cluster)
    leader_of(cluster).crash(power_cut=False)
    cluster.run_until(lambda: cluster.leader() is not None)
    assert abs(log_time_lag_ms(cluster) - before_ms) < HEARTBEAT_MS
