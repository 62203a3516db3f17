"""A sweep that shows too little fails, and its table can be read."""

from __future__ import annotations

import subprocess
from collections import Counter
from pathlib import Path

import pytest

from tests.support.sim.processes import spread
from tests.support.sim.run import fault_kinds
from tests.tools.sim.sweep import Broken, Goals, Totals, rows_of, text_table


def totals() -> Totals:
    return Totals(
        seeds=200, operations=100, acknowledged=60, elections=100, snapshots_installed=20,
        membership_changes=20, faults=Counter(kill=10, wipe=10),
    )  # fmt: skip


def test_a_sweep_that_meets_its_goals_passes() -> None:
    assert totals().shortcomings(["kill", "wipe"], Goals(), 200) == []


def test_every_missed_goal_is_reported() -> None:
    few = totals()
    few.elections, few.acknowledged = 99, 40
    del few.faults["wipe"]
    assert few.shortcomings(["kill", "wipe"], Goals(), 200) == [
        "elections: 99, at least 100 expected",
        "fault wipe: fired 0 times, at least 10 expected",
        "only 40% of the operations were acknowledged",
    ]


def test_a_fault_that_never_fires_is_reported_even_in_a_short_sweep() -> None:
    assert totals().shortcomings(["rot"], Goals(), 5) == [
        "fault rot: fired 0 times, at least 1 expected"
    ]


def test_the_required_faults_include_frame_faults_and_torn_writes() -> None:
    asked = {"frame_late", "frame_copied", "frame_of_dead", "torn_write"}
    assert asked <= set(fault_kinds())


def test_a_command_that_is_seldom_acknowledged_is_named() -> None:
    few = totals()
    few.commands = Counter(GET=10, LMOVE=9)
    assert few.shortcomings([], Goals(), 200, ["GET", "LMOVE"]) == [
        "LMOVE: acknowledged 9 times, at least 10 expected"
    ]


@pytest.mark.slow
def test_a_cancelled_sweep_starts_no_more_jobs(tmp_path: Path) -> None:
    jobs = [["sh", "-c", 'touch "$0"; sleep 0.1', tmp_path / str(one)] for one in range(400)]
    results = spread(subprocess.call, jobs, 2)
    assert next(results) == 0
    results.close()
    # The few jobs that were already queued for a process cannot be cancelled.
    assert 0 < len(list(tmp_path.iterdir())) < len(jobs) // 2


def test_the_table_is_aligned() -> None:
    broken = totals()
    broken.broken.append(Broken(7, "linearizable", "no order"))
    lines = text_table(rows_of(broken, ["kill", "wipe"], 60.0)).splitlines()
    figures = [line for line in lines if line[-1:].isdigit()]
    assert len({len(line) for line in figures}) == 1
    assert any(line.startswith("violations") and line.endswith(" 1") for line in lines)
