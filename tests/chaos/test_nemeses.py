"""The scripts that judge a history, each for a short time; run them as scripts for longer.

They run in processes of their own, because they move into namespaces of their own.
Where these cannot be made the tests are skipped, and say why.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.chaos import failover
from tests.support.cases import long
from tests.support.chaos import network
from tests.support.chaos.load import PLANTS
from tests.support.deploy.hosts import Hosts
from tests.support.programs import require_application, require_node_package, require_tool

pytestmark = pytest.mark.slow
DIRECTORY = Path(__file__).resolve().parent
LIMIT_S = 180


@pytest.fixture(autouse=True)
def _network() -> None:
    problem = network.why_impossible()
    if problem:
        pytest.skip(problem)


def run(name: str, tmp_path: Path, *options: str, limit_s: float = LIMIT_S) -> tuple[int, str]:
    """Run a script, always with the same dice; returns its exit code and its last line."""
    script = str(DIRECTORY / f"{name}.py")
    command = [sys.executable, script, "--dir", str(tmp_path), "--seed", "1", *options]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=limit_s, check=False,
        env={key: value for key, value in os.environ.items() if not key.startswith("RAFTKV_")},
    )  # fmt: skip
    lines = done.stdout.strip().splitlines()
    return done.returncode, lines[-1] if lines else done.stderr


@pytest.mark.long_except("power_cut-*")
@pytest.mark.parametrize(
    ("name", "duration_s"),
    [
        ("partitions", 9),
        ("pauses", 6),
        ("disk_faults", 9),
        ("power_cut", 4),
        ("clock_jumps", 4),
        ("floods", 3),
        ("membership", 8),
        ("snapshots", 8),
    ],
)
def test_guarantees_hold_under_each_kind_of_fault(name: str, duration_s: int, tmp_path: Path):
    code, last = run(name, tmp_path, "--duration", str(duration_s))
    assert code == 0, last
    assert last.startswith(f"ok {name}")


@pytest.mark.long  # repeats tests/integration/faults/test_durability.py
def test_promises_hold_in_restarts_on_the_production_profile(tmp_path: Path) -> None:
    profile = "--delay-ms 2 --mbit 100 --via gateway"
    code, last = run("restarts", tmp_path, "--duration", "8", *profile.split())
    assert code == 0, last
    assert last.startswith(f"ok restarts --seed 1 {profile}")


@pytest.mark.long
def test_guarantees_hold_under_mixed_faults(tmp_path: Path) -> None:
    report = tmp_path / "report"
    # The machine may be busy: how much is judged when the script runs for long.
    thresholds = "--progress-min 0.1 --acknowledged-min 100"
    options = f"--duration 15 --report {report} {thresholds}".split()
    code, last = run("mixed", tmp_path, *options)
    assert code == 0, last
    figures = json.loads((report / "figures.json").read_text())
    assert figures["acknowledged"] > 100
    assert "<svg" in (report / "course.html").read_text()
    assert sum(figures["strikes_in_flight"].values()) > 0


@pytest.mark.long
@pytest.mark.parametrize("plant", PLANTS)
def test_a_planted_bug_makes_the_history_illegal(plant: str, tmp_path: Path) -> None:
    report = tmp_path / "report"
    options = f"--duration 6 --nodes 3 --only bridge --plant {plant} --report {report}".split()
    code, last = run("mixed", tmp_path, *options)
    assert code == 1, last
    assert "the history is illegal" in last
    assert "<svg" in (report / "timeline.html").read_text()


@pytest.mark.long
def test_the_cluster_fails_over_after_each_kill(tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    # The machine may be busy: the gaps are measured here, and judged when asked for.
    options = f"--dir {tmp_path} --kills 3 --median-max 30 --gap-max 30"
    code = failover.main(options.split())
    last = capsys.readouterr().out.strip().splitlines()[-1]
    assert code == 0, last
    assert "3 times kill -9" in last


@pytest.mark.long
def test_a_power_cut_finds_what_a_weaker_sync_loses(tmp_path: Path) -> None:
    """Acknowledged before it is synced, a write is lost: the history or a node says so."""
    weaker = ("durability.sync=interval", "durability.sync_interval_ms=150")
    settings = [word for setting in weaker for word in ("--set", setting)]
    options = ["--duration", "10", "--only", "power-cut-all", "--clients", "5", "--seed", "5"]
    code, last = run("power_cut", tmp_path, *options, "--think-ms", "40", *settings)
    assert code == 1, last
    assert "the history is illegal" in last or "exited unexpectedly" in last


@pytest.mark.parametrize("faults", ["5", *long(["30", "10 --only kill freeze"])])
def test_clients_of_a_resuming_gateway_notice_no_fault(faults: str, tmp_path: Path) -> None:
    require_node_package("ioredis")
    limit_s = LIMIT_S + 20 * int(faults.split()[0])
    code, last = run("resumed_clients", tmp_path, "--faults", *faults.split(), limit_s=limit_s)
    assert code == 0, last


@pytest.mark.long  # combines the faults of test_disk_full.py, test_repair.py and test_overload.py
@pytest.mark.parametrize("options", ["--faults 3 --only full flip hang", "--faults 30"])
def test_one_sick_machine_does_not_stop_the_cluster(options: str, tmp_path: Path) -> None:
    require_node_package("ioredis")
    limit_s = LIMIT_S + 40 * int(options.split()[1])
    code, last = run("sick_machines", tmp_path, *options.split(), limit_s=limit_s)
    assert code == 0, last


@pytest.mark.long
def test_clients_of_a_plain_gateway_get_errors_and_lose_replies(tmp_path: Path) -> None:
    require_node_package("ioredis")
    options = ("--faults", "15", "--via", "gateway")
    code, last = run("resumed_clients", tmp_path, *options, limit_s=4 * LIMIT_S)
    assert code == 1
    assert re.search(r" [1-9]\d* errors;.* [1-9]\d* lost.* history illegal", last), last


@pytest.mark.long
def test_a_short_soak_passes_through_every_fault(tmp_path: Path) -> None:
    require_application("redis")
    require_node_package("bullmq")
    options = "--seed 1 --duration 0 --pause 1"
    code, last = run("soak", tmp_path, *options.split(), limit_s=3 * LIMIT_S)
    assert code == 0, last


def run_subscribers(tmp_path: Path, options: str) -> tuple[int, str]:
    require_application("channels_redis")
    for name in ("ioredis", "socket.io", "socket.io-client", "@socket.io/redis-adapter"):
        require_node_package(name)
    return run("resumed_subscribers", tmp_path, *options.split(), limit_s=3 * LIMIT_S)


@pytest.mark.long
def test_subscribers_get_each_message_once_through_every_fault(tmp_path: Path) -> None:
    code, last = run_subscribers(tmp_path, "--seed 5900001 --faults 5")
    assert code == 0, last


@pytest.mark.long
def test_subscribers_are_closed_without_durable_pubsub(tmp_path: Path) -> None:
    options = "--seed 5900002 --faults 2 --only kill --no-durable-pubsub"
    code, last = run_subscribers(tmp_path, options)
    assert code == 1
    # Some subscribers also end, if a node tells them that messages were lost.
    assert re.search(r" [1-9]\d* errors or closed connections|did not go on.*reconnected", last)
    (errors,) = tmp_path.glob("*/records/errors")
    assert "listen-resp2: reconnected" in errors.read_text(), last


@pytest.mark.long
def test_redirected_tracking_keeps_caches_fresh_through_faults_and_restarts(tmp_path: Path) -> None:
    code, last = run("redirected_caches", tmp_path, "--seed", "5900003", limit_s=3 * LIMIT_S)
    assert code == 0, last


@pytest.mark.long
@pytest.mark.parametrize("manager", [[], ["--systemd"]], ids=["SIGUSR2", "systemd"])
def test_clients_notice_no_restart_of_the_gateway(tmp_path: Path, manager: list[str]) -> None:
    require_tool("sidekiq")
    for name in ("celery", "rq", "channels_redis"):
        require_application(name)
    for name in ("bullmq", "ioredis", "redis", "socket.io", "@socket.io/redis-adapter"):
        require_node_package(name)
    if manager:
        Hosts(nodes=0)  # Skips the test where no machine could start.
    code, last = run("gateway_restarts", tmp_path, *manager, limit_s=8 * LIMIT_S)
    assert code == 0, last


@pytest.mark.long
def test_celery_counters_and_caches_stay_exact_through_every_fault(tmp_path: Path) -> None:
    require_application("celery")
    for name in ("ioredis", "redis"):
        require_node_package(name)
    options = ("--seed", "5900003", "--faults", "5")
    code, last = run("default_clients", tmp_path, *options, limit_s=3 * LIMIT_S)
    assert code == 0, last
