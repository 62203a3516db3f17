"""What a visitor breaks by hand holds until he takes it back, and is told with its reason."""

from __future__ import annotations

import signal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.lab.manual_faults import SLOW_S, ManualFaults, RefusedError
from raftkv.lab.reports import Reports
from tests.support.lab.fakes import FakeLinks, FakeProcess, FaultyNode
from tests.support.observe.views import view


class Told:
    def __init__(self) -> None:
        self.lines: list[str] = []

    def report_event(self, kind: str, text: str) -> None:
        self.lines.append(f"{kind}: {text}")

    def explain(self, text: str) -> None:
        self.lines.append(text)


@pytest.fixture
def cluster(tmp_path: Path) -> Any:
    nodes = [FaultyNode(tmp_path, f"n{number}") for number in (1, 2, 3)]
    return SimpleNamespace(nodes=nodes, voters=nodes, links=FakeLinks(), leader=nodes[0])


@pytest.fixture
def told() -> Told:
    return Told()


@pytest.fixture
def manual_faults(cluster: Any, told: Told) -> ManualFaults:
    reports = Reports(cluster.nodes)
    for name, entry in view(3).items():
        reports._take(name, reports.latest[name], {
            "format": 1, "node": name, "nodes": {name: entry}, "events": [],
        })  # fmt: skip
    return ManualFaults(cluster, reports, told, lambda: told.lines.append("filled"))


def test_a_cable_is_cut_in_both_directions_and_mended(
    cluster: Any, manual_faults: ManualFaults, told: Told
) -> None:
    manual_faults.cut("n2", "n1")
    assert cluster.links.closed == {("n1", "n2"), ("n2", "n1")}
    assert told.lines[0] == "hurt: the link between n1 and n2 is cut"
    assert told.lines[1].startswith("n1 is the leader and stores its writes on n3 too")
    with pytest.raises(RefusedError, match="already cut"):
        manual_faults.cut("n1", "n2")
    manual_faults.restore("n1", "n2")
    assert not cluster.links.closed
    with pytest.raises(RefusedError):
        manual_faults.restore("n1", "n2")


def test_a_kill_is_reported_with_the_former_role_of_the_node(
    cluster: Any, manual_faults: ManualFaults, told: Told
) -> None:
    manual_faults.inject("kill", "n1")
    assert not cluster.nodes[0].is_running
    assert told.lines[0] == "hurt: n1, the leader, is killed with SIGKILL"
    assert "n2 reaches a majority, so a leader can be elected" in told.lines[1]
    with pytest.raises(RefusedError, match="is not running"):
        manual_faults.inject("freeze", "n1")
    manual_faults.revert("kill", "n1")
    assert cluster.nodes[0].is_running


def test_a_kill_ends_a_freeze(cluster: Any, manual_faults: ManualFaults) -> None:
    manual_faults.inject("freeze", "n1")
    manual_faults.inject("kill", "n1")
    assert manual_faults.held == [("kill", "n1")]
    manual_faults.revert("kill", "n1")
    assert cluster.nodes[0].can_respond()


@pytest.mark.parametrize("order", [1, -1])
def test_a_full_disk_does_not_count_towards_the_majority(manual_faults, told, order):
    for kind, name in [("disk", "n2"), ("kill", "n3")][::order]:
        manual_faults.inject(kind, name)
    explanation = [line for line in told.lines if line != "filled"][-1]
    assert "Writes stop: the disk is full on n2" in explanation


def test_of_two_slow_nodes_the_other_stays_slow(cluster: Any, manual_faults: ManualFaults) -> None:
    manual_faults.inject("slow", "n1")
    manual_faults.inject("slow", "n2")
    manual_faults.revert("slow", "n1")
    delays = cluster.links.delays_s
    assert (delays["n1", "n2"], delays["n2", "n3"], delays["n1", "n3"]) == (SLOW_S, SLOW_S, 0)


def test_revert_all_undoes_every_fault(
    cluster: Any, manual_faults: ManualFaults, told: Told
) -> None:
    manual_faults.revert_all()
    assert not told.lines
    process = cluster.nodes[1].process
    assert isinstance(process, FakeProcess)
    manual_faults.inject("freeze", "n2")
    manual_faults.inject("disk", "n2")
    assert told.lines[-1] == "filled"
    manual_faults.inject("clock", "n3")
    manual_faults.cut("n1", "n3")
    manual_faults.revert_all()
    assert process.signals == [signal.SIGSTOP, signal.SIGCONT]
    assert not cluster.nodes[1].fault_flags.disk_full
    assert not cluster.nodes[2].fault_flags.wall_offset_ms
    assert not cluster.links.closed
    assert not manual_faults.held


@pytest.mark.parametrize(
    ("kind", "node"), [("drop", "n1"), ("kill", "n4"), ("kill", "../n1"), ("", "")]
)
def test_an_unknown_fault_or_node_is_refused(manual_faults: ManualFaults, kind: str, node: str):
    with pytest.raises(RefusedError):
        manual_faults.inject(kind, node)
    with pytest.raises(RefusedError):
        manual_faults.cut("n1", "n1" if node in ("n1", "") else node)
