"""The chaos scripts, each for a short time; run them as scripts for longer.

What each does, and its options: `python tests/chaos/<name>.py --help`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos import (
    bit_rot,
    cache_flood,
    exactly_once,
    job_queues,
    kill_storm,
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
    require_application,
    require_commit,
    require_node_package,
    require_tool,
)

pytestmark = pytest.mark.slow


def assert_ok(code: int, output: str) -> None:
    last = output.strip().splitlines()[-1]
    assert code == 0, last
    assert last.startswith("ok ")


@pytest.mark.long
def test_kill_storm(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = kill_storm.main(f"--dir {tmp_path} --duration 10 --rounds 4".split())
    assert_ok(code, capsys.readouterr().out)


def test_kill_storm_of_five_nodes_that_take_snapshots(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    code = kill_storm.main(
        f"--dir {tmp_path} --duration 8 --rounds 3 --nodes 5 --small-log --clients 4".split()
    )
    assert_ok(code, capsys.readouterr().out)


def test_lost_majority(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = lost_majority.main(f"--dir {tmp_path} --rounds 2".split())
    assert_ok(code, capsys.readouterr().out)


def test_rolling_restart(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = rolling_restart.main(f"--dir {tmp_path} --store-mb 1 --unions 10 --clients 4".split())
    assert_ok(code, capsys.readouterr().out)


def test_year(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = year.main(f"--dir {tmp_path} --steps {len(year.STEPS)} --seed 1".split())
    assert_ok(code, capsys.readouterr().out)


def test_bit_rot(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = bit_rot.main(
        f"--dir {tmp_path} --flips 6 --snapshot-flips 2 --identity-flips 0 --repairs 1".split()
    )
    assert_ok(code, capsys.readouterr().out)


def test_exactly_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    # So few calls that none may raise.
    code = exactly_once.main(f"--dir {tmp_path} --duration 8 --calls 500 --kills 3".split())
    assert_ok(code, capsys.readouterr().out)


@pytest.mark.long
@pytest.mark.parametrize("library", job_queues.LIBRARIES)
def test_job_queues(library: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    require = {"sidekiq": require_tool, "rq": require_application, "bullmq": require_node_package}
    require[library](library)
    code = job_queues.main(f"--dir {tmp_path} --only {library} --seed 4500000".split())
    assert_ok(code, capsys.readouterr().out)


@pytest.mark.long
def test_cache_flood(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    require_application("django_redis")
    code = cache_flood.main(f"--dir {tmp_path} --seed 1".split())
    assert_ok(code, capsys.readouterr().out)


@pytest.mark.long
@pytest.mark.parametrize(("rules", "harm"), [("none", "used memory >"), ("no-keep", "in-cache:0")])
def test_cache_flood_does_harm_without_the_rules(
    rules: str, harm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    require_application("django_redis")
    assert cache_flood.main(f"--dir {tmp_path} --rules {rules} --maxmemory-mb 8".split()) == 1
    assert harm in capsys.readouterr().out


def test_snapshot_catchup(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = snapshot_catchup.main(f"--dir {tmp_path} --duration 8".split())
    assert_ok(code, capsys.readouterr().out)


def test_watch_marathon(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = watch_marathon.main(f"--dir {tmp_path} --events 6000 --kills 2".split())
    assert_ok(code, capsys.readouterr().out)


def test_locks(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = locks.main(f"--dir {tmp_path} --duration 12 --seed 5".split())
    assert_ok(code, capsys.readouterr().out)


def test_locks_finds_a_holder_that_believes_too_long(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    code = locks.main(f"--dir {tmp_path} --duration 8 --seed 5 --plant belief".split())
    assert code == 1
    assert "two holders overlap" in capsys.readouterr().out


@pytest.mark.parametrize("earlier", [upgrade.EARLIER[0], *long(upgrade.EARLIER[1:])])
def test_upgrade(earlier: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    require_commit(earlier)
    code = upgrade.main(f"--dir {tmp_path} --from {earlier} --seed 1".split())
    assert_ok(code, capsys.readouterr().out)


def test_wrong_clocks(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    # Real processes can stall, so this only shows that the clocks' error of 30 s does not reach
    # the TTL. tests/sim/test_clocks.py checks the promised 0.5 % on a simulated clock.
    code = wrong_clocks.main(f"--dir {tmp_path} --duration 30 --seed 1 --allowed 5".split())
    assert_ok(code, capsys.readouterr().out)


def test_scripted_limits_and_locks(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code = scripted.main(f"--dir {tmp_path} --kills 2 --threads 8 --seed 1".split())
    assert_ok(code, capsys.readouterr().out)
