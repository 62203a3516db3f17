"""A lock lives as long as it was asked for, whoever leads and whatever the clocks show."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.kv.catalog.opcodes import Opcode, SetFlag
from raftkv.replica.clock.time_keeper import TimeKeeper
from tests.support.sim.cluster import Cluster
from tests.support.sim.healthy_cluster import leader_of
from tests.support.sim.node import SimSlot

HOUR_MS = 3_600_000
WRONG = [0, HOUR_MS, 0, -HOUR_MS, 0]


def lock(ttl_ms: int) -> tuple[Any, ...]:
    return (int(Opcode.SET_WITH), b"lock", b"me", int(SetFlag.NX), ttl_ms, None, b"set")


def started(wall_errors_ms: list[int]) -> Cluster:
    """A cluster in which some wall clocks are wrong from the beginning."""
    cluster = Cluster(1, size=len(wall_errors_ms))
    for node, error_ms in zip(cluster.nodes.values(), wall_errors_ms, strict=True):
        node.clock.wall_error_ms = error_ms
    cluster.start()
    cluster.run_until(lambda: cluster.leader() is not None and cluster.converged())
    return cluster


def ask(cluster: Cluster, command: Any) -> Any:
    answers: list[Any] = []

    def answered(results: Any, failure: Any) -> None:
        answers.append(results[0] if failure is None else failure)

    leader_of(cluster).replica.propose([command], SimSlot(answered))
    cluster.run_until(lambda: bool(answers))
    return answers[0]


def change_leader(cluster: Cluster, *, by_crash: bool) -> None:
    before = leader_of(cluster)
    if by_crash:
        before.crash(power_cut=False)
        cluster.world.after(500, before.start)
    else:
        names = sorted(cluster.nodes)
        target = names[(names.index(before.name) + 1) % len(names)]
        before.replica.transfer_leadership(target, SimSlot(lambda _results, _failure: None))
        cluster.foresight.handed_over_ms = cluster.world.now_ms

    def changed() -> bool:
        leader = cluster.leader()
        return leader is not None and leader is not before and leader.replica.accepting

    cluster.run_until(changed)
    cluster.run_until(lambda: all(node.alive for node in cluster.nodes.values()))


def life_of_a_lock_ms(cluster: Cluster, ttl_ms: int, leaders: int) -> float:
    """Take a lock, change the leader again and again, and see when somebody else gets it."""
    taken_ms = cluster.world.now_ms
    assert ask(cluster, lock(ttl_ms)) == "OK"
    for number in range(leaders):
        cluster.run(ttl_ms / (leaders + 2))
        change_leader(cluster, by_crash=number % 2 == 1)
    while ask(cluster, lock(ttl_ms)) is None:
        cluster.run(100)
        assert cluster.world.now_ms - taken_ms < 3 * ttl_ms
    return cluster.world.now_ms - taken_ms


def test_a_new_leader_changes_no_time_to_live() -> None:
    assert life_of_a_lock_ms(started(WRONG), 20_000, 3) == pytest.approx(20_000, abs=500)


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
    assert life_of_a_lock_ms(cluster, 20_000, 2) == pytest.approx(20_000, abs=500)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("wrong", [WRONG, [-HOUR_MS, 0, 0, 0, HOUR_MS]])
def test_two_wrong_clocks_of_five_and_ten_leaders_change_no_time_to_live(wrong: list[int]) -> None:
    assert life_of_a_lock_ms(started(wrong), 600_000, 10) == pytest.approx(600_000, rel=0.01)


def test_a_new_cluster_begins_at_the_median_of_all_clocks() -> None:
    cluster = started([-HOUR_MS, 0, 0])
    ask(cluster, lock(10_000))
    cluster.run(1000)
    for node in cluster.nodes.values():
        error_ms = node.replica.status().clock_error_ms
        assert error_ms == pytest.approx(node.clock.wall_error_ms, abs=1000)


def test_a_node_that_believes_its_wall_clock_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TimeKeeper, "log_time_ms", lambda self, _now_ms: self._clock.wall_ms())
    wrong = [-HOUR_MS, -HOUR_MS, -HOUR_MS, HOUR_MS, HOUR_MS]
    assert life_of_a_lock_ms(started(wrong), 20_000, 6) < 19_000
