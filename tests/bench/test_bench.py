"""The benchmarks run: a short turn of everything, so that they cannot rot unseen.

Figures are not judged here: the machine is busy with the other tests.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.programs import require_tool
from tests.support.repo import ROOT
from tests.tools.bench import costs, large_cases, large_commands, turns
from tests.tools.bench.fsyncs import verdict
from tests.tools.bench.goals import Goal, ratio_goals
from tests.tools.bench.harness import loads, report
from tests.tools.bench.harness.contenders import RaftKv, RawSyncObj, Redis
from tests.tools.bench.harness.cost_workloads import SHAPES, WORKS
from tests.tools.bench.harness.loads import Measurement
from tests.tools.bench.harness.report import Spread

LIMIT_S = 300


def measurement(contender: str, number: int, rate: float) -> Measurement:
    return Measurement(
        contender, "SET, 50 clients", number, rate, p50_ms=1.0, p95_ms=2.0, p99_ms=3.0, max_ms=4.0
    )


TURNS = [
    measurement("raftkv-3", 1, 100.0), measurement("redis-always", 1, 200.0),
    measurement("raftkv-3", 2, 90.0), measurement("redis-always", 2, 100.0),
    measurement("raftkv-3", 3, 300.0), measurement("redis-always", 3, 200.0),
    measurement("raftkv-3", 4, 1000.0),
]  # fmt: skip


def test_a_ratio_compares_within_a_round() -> None:
    found = report.ratio(TURNS, "SET, 50 clients", "raftkv-3", "redis-always")
    assert found == Spread(median=0.9, least=0.5, most=1.5)
    assert report.ratio(TURNS, "SET, 50 clients", "raftkv-3", "etcd") is None


def test_a_goal_is_met_by_the_median() -> None:
    value = Spread(2.0, 1.0, 9.0)
    assert Goal("", "", value, 2.0).is_met
    assert not Goal("", "", value, 2.1).is_met
    assert Goal("", "", value, 2.0, at_most=True).is_met
    assert not Goal("", "", value, 1.9, at_most=True).is_met
    assert Goal("", "", value, 4.0).share == 0.5
    assert Goal("", "", value, 1.0, at_most=True).share == 0.5


def test_a_goal_without_its_contender_is_not_met() -> None:
    goals = ratio_goals(TURNS, {"etcd": "not installed: etcd"})
    by_name = {one.name: one for one in goals}
    assert by_name["SET, 50 clients: times redis-always"].is_met
    absent = by_name["SET, 50 clients: times etcd"]
    assert (absent.is_met, absent.figure) == (False, "not installed: etcd")


def test_a_sync_counts_on_a_majority_only() -> None:
    ours = RaftKv(3)
    many = {"leader": 0.05, "follower n2": 0.05, "follower n3": 0.05}

    def judged(*counts: float) -> str:
        one = dict(zip(many, counts, strict=True))
        return verdict(ours, {"SET, 1 client": one, "SET, 50 clients": many})

    assert judged(1.0, 1.0, 0.0) == "yes: 1.00, 1.00, 0.00 a write; 50 clients: 20 writes a sync"
    assert judged(1.0, 0.5, 0.5).startswith("**NO**")
    assert verdict(ours, None) == "not counted"
    assert verdict(RawSyncObj(tuned=True), None) == "none promised"
    nothing = {"SET, 1 client": {"master": 0.0}, "SET, 50 clients": {"master": 0.0}}
    assert verdict(Redis("none"), nothing) == "no: 0.00 a write"


def run_bench(name: str, directory: Path, *options: str) -> Any:
    done = subprocess.run(
        [sys.executable, "-m", f"tests.tools.bench.{name}", "--out", str(directory), "--quick",
         *options],
        cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    (facts,) = directory.glob("*.json")
    assert facts.with_suffix(".md").read_text().startswith("# ")
    return json.loads(facts.read_text())


@pytest.mark.long
def test_a_tree_is_compared_with_itself() -> None:
    assert 0.2 < turns.ratio_of_pair(ROOT, 1) < 5


@pytest.mark.slow
def test_the_turns_of_a_batch_are_measured(tmp_path: Path) -> None:
    group = turns.Group(tmp_path)
    leader = group.leader()
    assert turns.load(group, leader, 2, reads=False) > 0
    assert turns.load(group, leader, 2, reads=True) > 0


@pytest.mark.long
def test_a_short_run(tmp_path: Path) -> None:
    require_tool("redis-benchmark")
    names = "raftkv-3,redis-always,redis-wait,pysyncobj-tuned,echo"
    facts = run_bench("run", tmp_path, "--seconds", "0.2", "--only", names)
    measured = {(one["contender"], one["workload"]) for one in facts["measurements"]}
    assert {name for name, _ in measured} >= {"raftkv-3", "redis-always", "redis-wait", "echo"}
    assert len({workload for name, workload in measured if name == "raftkv-3"}) == 4
    assert all(one["rate"] > 0 for one in facts["measurements"])


def test_a_cost_is_compared_within_a_round() -> None:
    def turns_at(*processor_us):
        return [costs.Cost(1.0, 1.0, 1.0, one, one) for one in processor_us]

    measured = {costs.OURS: turns_at(10, 90, 300), costs.REDIS: turns_at(20, 100, 200)}
    assert costs.ratio(measured, costs.REDIS, "processor_us") == Spread(0.9, 0.5, 1.5)
    assert costs.ratio(measured, costs.ETCD, "processor_us") is None


@pytest.mark.long
def test_a_short_run_of_every_cost(tmp_path: Path) -> None:
    require_tool("redis-benchmark")
    facts = run_bench("costs", tmp_path)
    assert set(facts["costs"]) == {work.name for work in WORKS if not work.missing()}
    for by_server in facts["costs"].values():
        assert set(by_server) == {costs.OURS, costs.REDIS}
        assert all(turn["rate"] > 0 < turn["processor_us"] for (turn,) in by_server.values())
    assert set(facts["bytes"]) == {shape.name for shape in SHAPES}


@pytest.mark.long
def test_a_short_start_up(tmp_path: Path) -> None:
    facts = run_bench("startup", tmp_path)
    assert len(facts["goals"]) == 6
    assert all(one["value"]["median"] > 0 for one in facts["goals"])


@pytest.mark.long
def test_a_short_growth(tmp_path: Path) -> None:
    facts = run_bench("growth", tmp_path, "--only", "keys", "--seconds", "0.2")
    lines = [points for one in facts["series"] for points in one["lines"].values()]
    assert len(lines) == 5
    assert all(len(points) == 2 and points[1][1] > 0 for points in lines)


def test_a_load_program_that_fails_is_told() -> None:
    with pytest.raises(RuntimeError, match="what is wrong"):
        loads.run_program([sys.executable, "-c", "raise SystemExit('what is wrong')"])


@pytest.mark.long
def test_a_short_long_tail(tmp_path: Path) -> None:
    facts = run_bench("tail", tmp_path)
    assert len(facts["turns"]) == 10
    assert all(one["busy"]["slice_ms"] > 0 for one in facts["turns"])
    assert all(one["busy"]["latency_p50_ms"] > 0 for one in facts["turns"])


@pytest.mark.long
def test_a_short_crowd_of_watchers() -> None:
    options = ["--watchers", "40", "--idle", "40", "--rounds", "1", "--tellings", "3"]
    result = subprocess.run(
        [sys.executable, "-m", "tests.tools.bench.watchers", *options],
        cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False,
    )  # fmt: skip
    assert [line.split()[0] for line in result.stdout.splitlines()] == ["alone", "crowd", "told"]


def test_every_command_on_collections_has_a_large_case() -> None:
    assert large_cases.commands_without_case() == []


@pytest.mark.long
def test_the_large_cases_are_answered() -> None:
    outcomes = list(large_commands.run_cases(large_commands.BareStore(), 20, lambda _: True))
    assert [(line, outcome.error) for _, line, outcome in outcomes if outcome.error] == []
    assert len(outcomes) > 200


@pytest.mark.long
def test_a_short_run_on_the_production_profile(tmp_path: Path) -> None:
    options = "--delay-ms 0 --via gateway --rounds 1 --connections 4 --store-mb 1 --unions 2"
    table = subprocess.check_output(
        [sys.executable, "-m", "tests.tools.bench.production", "--dir", tmp_path, *options.split()],
        cwd=ROOT, text=True, timeout=LIMIT_S,
    )  # fmt: skip
    for row in ("1,000 `SET`, our client", "gateway: pause", "start from a current snapshot"):
        assert f"{row} | " in table
