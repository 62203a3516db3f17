"""Each fault hurts while it lasts, and undoes its own part only."""

from __future__ import annotations

import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.lab import faults
from tests.support.lab.fakes import FakeLinks, FakeNode, FakeProcess


@pytest.fixture
def nodes(tmp_path: Path) -> list[FakeNode]:
    return [FakeNode(tmp_path, f"n{number}") for number in (1, 2, 3)]


def test_nested_partitions_each_restore_only_their_own_links() -> None:
    links = FakeLinks()
    with ExitStack() as outer:
        outer.enter_context(faults.cut(links, links.of("n1")))
        with faults.cut(links, links.directions):
            assert links.closed == set(links.directions)
        assert links.closed == links.of("n1")
        assert links.is_cut_off("n2")
    assert not links.closed


def test_link_delays_are_removed_when_the_fault_ends() -> None:
    links = FakeLinks()
    with faults.slow_links(links, links.between(["n1"], ["n2"]), 0.1):
        assert links.delays_s == {("n1", "n2"): 0.1, ("n2", "n1"): 0.1}
    assert set(links.delays_s.values()) == {0.0}


def test_killed_nodes_are_restarted_when_the_fault_ends(nodes: list[FakeNode]) -> None:
    with faults.killed(nodes[:2]):
        assert [node.is_running for node in nodes] == [False, False, True]
        nodes[1].spawn("limits.clients_max=5")
    assert [len(node.started) for node in nodes] == [2, 2, 1]
    assert nodes[1].started[-1][-2:] == ["--set", "limits.clients_max=5"]


def test_a_freeze_is_reverted_even_if_a_node_was_killed_meanwhile(nodes: list[FakeNode]) -> None:
    with faults.frozen(nodes[:2]):
        assert [node.is_paused for node in nodes] == [True, True, False]
        nodes[0].kill()
    assert not any(node.is_paused for node in nodes)
    process = nodes[1].process
    assert isinstance(process, FakeProcess)
    assert process.signals == [signal.SIGSTOP, signal.SIGCONT]


def test_disk_and_clock_faults_set_and_restore_their_flags(nodes: list[FakeNode]) -> None:
    first, second, _ = nodes
    first.fault_flags.sync_delay_us = 500
    with (
        faults.slow_disks({first: 0.2, second: 0.1}),
        faults.full_disks([second]),
        faults.wrong_clocks({first: -60_000}),
    ):
        assert (first.fault_flags.sync_delay_us, second.fault_flags.sync_delay_us) == (
            200_000,
            100_000,
        )
        assert (first.fault_flags.disk_full, second.fault_flags.disk_full) == (0, 1)
        assert first.fault_flags.wall_offset_ms == -60_000
    assert (first.fault_flags.sync_delay_us, second.fault_flags.sync_delay_us) == (500, 0)
    assert (second.fault_flags.disk_full, first.fault_flags.wall_offset_ms) == (0, 0)


def test_a_wiped_node_has_an_empty_directory(nodes: list[FakeNode]) -> None:
    node = nodes[0]
    (node.data_dir / "wal").mkdir(parents=True)
    (node.data_dir / "identity").touch()
    node.kill()
    node.wipe()
    assert list(node.data_dir.iterdir()) == []
