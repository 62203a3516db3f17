"""The cluster's time follows a majority of the wall clocks, and deadlines keep their length."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from raftkv.kv.catalog.cluster_version import OLDEST_SERVED
from raftkv.replica.clock.wall_clocks import FAR_MS
from raftkv.types import MemberRole
from tests.support.cases import long
from tests.support.linearizability.checker import Verdict, check
from tests.support.sim import clock_trials as trials
from tests.support.sim.clients.workload import FAMILIES, Workload
from tests.support.sim.clock_trials import QUIET_MS, THREE, TRIALS, Trial
from tests.support.sim.faults.clocks import HOUR_MS, wait_until_followed
from tests.support.sim.healthy_cluster import followers_of, healthy, leader_of
from tests.support.storage.crashing_disk import PLENTY_BYTES

Events = Callable[[Trial], None]
SHORT = [(events, HOUR_MS, THREE) for events in TRIALS]
OTHERS = [
    (events, jump_ms, shape)
    for events, shapes in TRIALS.items()
    for jump_ms in (HOUR_MS, -HOUR_MS)
    for shape in shapes
    if (events, jump_ms, shape) not in SHORT
]


def name_of(case: tuple[Events, int, tuple[MemberRole, ...]]) -> str:
    events, jump_ms, shape = case
    return f"{events.__name__}{jump_ms:+}-{''.join(role[0] for role in shape)}"


def steps(trial: Trial) -> float:
    """Return how many steps each node has logged."""
    return trial.cluster.events.get("clock_stepped", 0) / len(trial.nodes)


@pytest.mark.parametrize("case", [*SHORT, *long(OTHERS)], ids=name_of)
def test_trial(case: tuple[Events, int, tuple[MemberRole, ...]]) -> None:
    events, jump_ms, shape = case
    trial = Trial(2, jump_ms, shape)
    events(trial)
    trial.judge()


@pytest.mark.slow
@pytest.mark.parametrize("jump_ms", [FAR_MS + 100, -HOUR_MS])
def test_an_idle_cluster_takes_one_step_and_stops_warning(jump_ms: int) -> None:
    trial = Trial(2, jump_ms)
    trial.ask("DEL", "old")
    trial.correct()
    trial.cluster.run(2 * QUIET_MS)
    assert steps(trial) == 1
    for node in trial.nodes:
        status = node.replica.status()
        assert status.wall_offset_ms == pytest.approx(jump_ms, abs=50)
        assert status.clock_error_ms == pytest.approx(0, abs=150)
        assert not status.clock_warning


@pytest.mark.slow
def test_a_small_error_is_slewed_away() -> None:
    trial = Trial(2, -300)
    trial.correct()
    trial.cluster.run(65_000)
    assert steps(trial) == 0
    assert leader_of(trial.cluster).replica.status().clock_error_ms == pytest.approx(0, abs=20)


@pytest.mark.slow
def test_two_right_clocks_suffice_while_the_third_voter_is_down() -> None:
    trial = Trial(2, -HOUR_MS)
    gone = followers_of(trial.cluster)[0]
    gone.crash(power_cut=True)
    trial.correct()
    wait_until_followed(trial.cluster, 0)
    gone.start()
    trial.judge()


@pytest.mark.slow
def test_the_step_waits_for_full_disks() -> None:
    trial = Trial(2, -HOUR_MS)
    for node in trial.nodes:
        node.disk.capacity_bytes = node.disk.used_bytes
    while isinstance(answer := trials.propose(trial.cluster, "SET", "k", "v" * 20_000), list):
        pass
    assert "disk" in answer.reason
    trial.correct()
    trial.cluster.run(2 * QUIET_MS)
    assert steps(trial) == 0
    for node in trial.nodes:
        node.disk.capacity_bytes = PLENTY_BYTES
    trial.judge()


@pytest.mark.slow
def test_an_error_from_before_an_upgrade_is_removed_after_it() -> None:
    trial = Trial(2, -HOUR_MS, older=("n1",))
    trial.correct()
    trial.cluster.run(2 * QUIET_MS)
    assert {node.replica.store.cluster_version for node in trial.nodes} == {OLDEST_SERVED}
    assert not trial.cluster.invariants.checks["a_step_follows_a_lasting_majority"]
    assert "upgrade" in leader_of(trial.cluster).replica.status().clock_warning
    trial.cluster.versions.upgrade_all(trial.nodes)
    trial.judge()


@pytest.mark.slow
def test_the_models_judge_deadlines_across_steps_and_need_the_offsets() -> None:
    cluster = healthy(2)
    workload = Workload(cluster)
    workload._weights = tuple(int(one == "mortal") for one in FAMILIES)
    for error_ms in (HOUR_MS, -HOUR_MS, 2000 - HOUR_MS):
        cluster.world.client_error_ms = error_ms
        for node in cluster.nodes.values():
            node.clock.set_wall(error_ms)
        cluster.run(QUIET_MS)
    workload.running = False
    cluster.run_until(workload.is_answered)
    history = workload.history()
    assert len(history.offsets_us) == 4
    assert check(history).is_ok
    assert check(replace(history, offsets_us=())).verdict is Verdict.ILLEGAL
