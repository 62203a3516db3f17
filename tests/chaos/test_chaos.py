"""The chaos scripts, each for a short time; run them as scripts for longer.

What each does, and its options: `python tests/chaos/<name>.py --help`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos import (
    agents,
    bit_rot,
    cache_flood,
    exactly_once,
    impatient_workers,
    job_queues,
    kill_storm,
    live_move,
    locks,
    lost_majority,
    rolling_restart,
    scripted,
    snapshot_catchup,
    upgrade,
    watch_marathon,
    wrong_clocks,
    year,
)
from tests.support.cases import long
from tests.support.programs import (
    PYTHON_OF_SEARCH_APPS,
    require_application,
    require_commit,
    require_node_package,
    require_redis_8,
    require_tool,
    require_valkey,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def assert_passes(tmp_path, capsys):
    def run(script, options: str) -> None:
        code = script.main(f"--dir {tmp_path} {options}".split())
        last = capsys.readouterr().out.strip().splitlines()[-1]
        assert code == 0, last
        assert last.startswith("ok ")

    return run


@pytest.mark.long
def test_a_kill_storm_loses_no_write(assert_passes) -> None:
    assert_passes(kill_storm, "--duration 10 --rounds 4")


@pytest.mark.long  # repeats tests/integration/faults/test_durability.py
def test_a_kill_storm_of_five_nodes_that_take_snapshots_loses_no_write(assert_passes) -> None:
    assert_passes(kill_storm, "--duration 8 --rounds 3 --nodes 5 --small-log --clients 4")


@pytest.mark.long  # repeats tests/integration/faults/test_recover.py
def test_a_lost_majority_is_recovered(assert_passes) -> None:
    assert_passes(lost_majority, "--rounds 2")


@pytest.mark.long  # repeats the restarts of an upgrade
def test_the_rolling_restart_scenario_passes(assert_passes) -> None:
    assert_passes(rolling_restart, "--store-mb 1 --unions 10 --clients 4")


@pytest.mark.long  # repeats tests/integration/cli/test_backup.py
def test_a_year_of_operations_passes_its_checks(assert_passes) -> None:
    assert_passes(year, f"--steps {len(year.STEPS)} --seed 1")


@pytest.mark.long  # repeats tests/integration/faults/test_damage.py
def test_bit_rot_is_detected(assert_passes) -> None:
    assert_passes(bit_rot, "--flips 6 --snapshot-flips 2 --identity-flips 0 --repairs 1")


@pytest.mark.long  # repeats tests/integration/clients/test_exactly_once.py
def test_writes_execute_once_through_kills(assert_passes) -> None:
    # So few calls that none may raise.
    assert_passes(exactly_once, "--duration 8 --calls 500 --kills 3")


@pytest.mark.long
@pytest.mark.parametrize("library", job_queues.LIBRARIES)
def test_job_queues_lose_no_job(library: str, assert_passes) -> None:
    require = {"sidekiq": require_tool, "rq": require_application, "bullmq": require_node_package}
    require[library](library)
    assert_passes(job_queues, f"--only {library} --seed 4500000")


SMALL_MOVE = "--keys 2000 --stream-entries 1000 --duration 1"


@pytest.fixture
def _moving_applications() -> None:
    require_tool("redis-server")
    require_application("celery")
    require_node_package("bullmq")


@pytest.mark.long  # repeats tests/integration/move/test_follow.py with applications
@pytest.mark.usefixtures("_moving_applications")
def test_applications_move_from_redis_and_back(assert_passes) -> None:
    assert_passes(live_move, f"{SMALL_MOVE} --back")


@pytest.mark.long
@pytest.mark.usefixtures("_moving_applications")
@pytest.mark.parametrize("server", live_move.SERVERS)
def test_applications_that_log_in_move_from_each_server(server: str, assert_passes) -> None:
    if require := {"redis-8.8": require_redis_8, "valkey-9.1": require_valkey}.get(server):
        require()
    assert_passes(live_move, f"--server {server} --keys 50000 --duration 5 --users --back")


@pytest.mark.long
@pytest.mark.usefixtures("_moving_applications")
@pytest.mark.parametrize(("bug", "harm"), [("lost", "lost"), ("doubled", "applied twice")])
def test_the_move_scenario_detects_a_planted_write(
    bug: str, harm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert live_move.main(f"--dir {tmp_path} {SMALL_MOVE} --plant {bug}-write".split()) == 1
    assert f"was {harm}" in capsys.readouterr().out.splitlines()[-1]


@pytest.mark.long
def test_sidekiq_loses_no_job_when_its_workers_time_out(assert_passes) -> None:
    require_tool("sidekiq")
    assert_passes(impatient_workers, "--seed 1")


@pytest.mark.parametrize("faults", ["1 --only kill", *long(["10"])])
def test_langgraph_gets_every_answer_right_through_faults(faults: str, assert_passes) -> None:
    require_application("langgraph", PYTHON_OF_SEARCH_APPS)
    assert_passes(agents, f"--faults {faults} --seed 1")


@pytest.mark.long
def test_the_cache_flood_scenario_passes(assert_passes) -> None:
    require_application("django_redis")
    assert_passes(cache_flood, "--seed 1")


@pytest.mark.long
@pytest.mark.parametrize(("rules", "harm"), [("none", "used memory >"), ("no-keep", "in-cache:0")])
def test_cache_flood_does_harm_without_the_rules(
    rules: str, harm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    require_application("django_redis")
    assert cache_flood.main(f"--dir {tmp_path} --rules {rules} --maxmemory-mb 8".split()) == 1
    assert harm in capsys.readouterr().out


@pytest.mark.long  # repeats tests/integration/faults/test_durability.py
def test_a_follower_catches_up_from_a_snapshot(assert_passes) -> None:
    assert_passes(snapshot_catchup, "--duration 8")


def test_watches_miss_no_event_through_kills(assert_passes) -> None:
    assert_passes(watch_marathon, "--events 6000 --kills 2")


@pytest.mark.long  # repeats tests/integration/clients/test_recipes.py
def test_locks_stay_exclusive_under_faults(assert_passes) -> None:
    assert_passes(locks, "--duration 12 --seed 5")


@pytest.mark.long
def test_the_lock_scenario_detects_a_holder_that_outstays_its_lease(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    code = locks.main(f"--dir {tmp_path} --duration 8 --seed 5 --plant belief".split())
    assert code == 1
    assert "two holders overlap" in capsys.readouterr().out


def test_an_upgrade_succeeds(assert_passes) -> None:
    require_commit(upgrade.PREVIOUS)
    assert_passes(upgrade, "--seed 1")


@pytest.mark.long  # repeats tests/sim/test_clocks.py
def test_the_cluster_tolerates_wrong_clocks(assert_passes) -> None:
    # Real processes can stall, so this only shows that the clocks' error of 30 s does not reach
    # the TTL. tests/sim/test_clocks.py checks the promised 0.5 % on a simulated clock.
    assert_passes(wrong_clocks, "--duration 30 --seed 1 --allowed 5")


@pytest.mark.long  # repeats tests/integration/commands/test_functions.py
def test_lua_limits_and_locks_survive_kills(assert_passes) -> None:
    assert_passes(scripted, "--kills 2 --threads 8 --seed 1")
