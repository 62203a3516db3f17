"""A process whose state differs from the others' ends with 3, whatever made it differ.

The simulator has the same defects (tests/sim/test_divergence.py); what only real
processes have is the hash seed, of which each has its own.
"""

from __future__ import annotations

import contextlib
import json
import signal
from pathlib import Path

import pytest

from tests.support.cases import first_short
from tests.support.cluster.processes import ClusterNode, RealCluster, run_raftkv
from tests.support.cluster.wire import ReplyError, Wire

DIVERGED = 3
MODULE = "tests.support.cluster.node_with_defect"


def start(directory: Path, defects: dict[str, str], hash_seeds: str = "111") -> RealCluster:
    """A cluster of processes with the defects named, and these hash seeds."""
    cluster = RealCluster(directory, overrides=["timing.checkpoint_interval_ms=2000"])
    for node, hash_seed in zip(cluster.nodes, hash_seeds, strict=True):
        node.module = MODULE
        defect = defects.get(node.id, "none")
        node.environment = {"DEFECT": defect, "PYTHONHASHSEED": hash_seed}
    try:
        cluster.start()
    except BaseException:
        cluster.close()
        raise
    return cluster


def append(cluster: RealCluster) -> None:
    assert cluster.wait_for_leader().call("APPEND", "key", "value") > 0


def held(node: ClusterNode) -> object:
    """What this very node holds, or None if it is gone."""
    try:
        with Wire(node.client) as wire:
            wire.call("READONLY")
            return wire.call("GET", "key")
    except OSError:
        return None


def check_ended(cluster: RealCluster, victim: ClusterNode) -> None:
    assert victim.wait_for_exit() == DIVERGED
    report = json.loads((victim.data_dir / "diverged.json").read_text())
    assert report["node"] == victim.id
    log = victim.log.read_text()
    assert "state_diverged" in log
    assert "diverged.json" in log
    # The hashes also differ if this node is the last one that has some writes.
    assert "Delete nothing yet" in log
    saved = run_raftkv(
        "export", "-", "--data-dir", str(victim.data_dir), directory=victim.data_dir.parent
    )
    assert saved.returncode == 0, saved.stderr
    # Its word counts no more, and it does not come back with that state.
    code, output = victim.run_to_exit()
    assert code == DIVERGED
    assert "away and start the node again" in output
    assert cluster.wait_for_leader() is not victim
    assert len(cluster.running) == 2


@pytest.mark.parametrize("defect", first_short(["swallowed-exception", "local-clock"]))
def test_a_node_whose_state_diverges_stops(tmp_path: Path, defect: str) -> None:
    with start(tmp_path, {"n2": defect}) as cluster:
        append(cluster)
        check_ended(cluster, cluster["n2"])


@pytest.mark.slow
def test_a_node_that_diverges_through_its_hash_seed_stops(tmp_path: Path) -> None:
    defects = dict.fromkeys(("n1", "n2", "n3"), "set-order")
    with start(tmp_path, defects, hash_seeds="114") as cluster:
        append(cluster)
        check_ended(cluster, cluster["n3"])


@pytest.mark.slow
def test_three_different_state_hashes_raise_an_alarm_but_stop_no_node(tmp_path: Path) -> None:
    defects = dict.fromkeys(("n1", "n2", "n3"), "set-order")
    with start(tmp_path, defects, hash_seeds="124") as cluster:
        append(cluster)
        cluster.wait_until(
            lambda: all("state_differs" in node.log.read_text() for node in cluster.nodes),
            "every node reports a difference",
        )
        assert len(cluster.running) == 3


@pytest.mark.slow
@pytest.mark.long_except("snapshot-follower", "interval-leader")
@pytest.mark.parametrize("leads", [False, True], ids=["follower", "leader"])
@pytest.mark.parametrize("how", ["snapshot", "interval"])
def test_a_key_corrupted_in_memory_stops_its_node(tmp_path: Path, how: str, leads: bool) -> None:
    with start(tmp_path, dict.fromkeys(("n1", "n2", "n3"), "flip")) as cluster:
        append(cluster)
        leader = cluster.wait_for_leader()
        victim = leader if leads else cluster.followers()[0]
        cluster.wait_until(lambda: held(victim) == b"value", "the victim has applied it")
        victim.signal(signal.SIGUSR1)
        cluster.wait_until(lambda: held(victim) != b"value", "the key has flipped")
        if how == "snapshot":
            # It ends before it answers, or as it does.
            with contextlib.suppress(OSError, ReplyError):
                victim.call("RAFT", "SNAPSHOT")
        check_ended(cluster, victim)
        snapshots = victim.data_dir / "snapshots"
        assert not list(snapshots.glob("*.snapshot"))
        assert cluster.wait_for_leader().call("GET", "key") == b"value"
