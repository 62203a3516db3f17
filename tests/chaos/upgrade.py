#!/usr/bin/env python3
"""Upgrades a cluster of the previous release node by node while clients write.

    python tests/chaos/upgrade.py --seed 1

That release is checked out from git. At every step, leadership moves to the restarted node, and
then away from it by kill -9. An upgraded node receives a snapshot from an old leader and vice
versa, and one node is rolled back midway. At the end, all nodes must switch to the new cluster
version, and a node that is rolled back after the switch must do no harm. Every key must hold its
last acknowledged write on every node, and the recorded history must be linearizable. Some clients
write through scripts and functions.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv.kv.catalog import cluster_version
from tests.support.chaos.script import Script
from tests.support.chaos.script_writers import ScriptWriter, add_script_writers
from tests.support.chaos.verdict import HistoryRecorder, add_report_option, wait_for_writes
from tests.support.cluster.processes import SMALL_LOG, SMALL_SEGMENTS, ClusterNode, RealCluster
from tests.support.cluster.stalls import fill_cluster
from tests.support.cluster.writers import Load
from tests.support.releases import RELEASES, check_out

PREVIOUS = [one.commit for one in RELEASES.values() if one.commit][-1]


class Upgrade:
    """One rolling upgrade of one cluster.

    Attributes:
        steps: The completed steps.
        snapshots: Number of required snapshot installations that happened.
    """

    def __init__(self, script: Script, cluster: RealCluster, load: Load, source: Path) -> None:
        self.steps = 0
        self.snapshots = 0
        self._script = script
        self._cluster = cluster
        self._load = load
        self._old = {"PYTHONPATH": str(source)}

    def add_scripts(self) -> None:
        """Add clients that write through Lua."""
        cluster = self._cluster
        leader = cluster.wait_for_leader().client
        add_script_writers(self._load, cluster.entries, leader, self._script.random)

    def course(self, recorder: HistoryRecorder) -> None:
        """Upgrade the nodes one by one, passing through every mix of versions."""
        first, second, third = self._script.random.sample(self._cluster.nodes, 3)
        with recorder.watching("upgrade one node from a snapshot"):
            self._restart(first, upgraded=True, misses_log=True)
            self._lead(first)
        with recorder.watching("send a snapshot to an old node"):
            self._restart(second, upgraded=False, misses_log=True)
            self._fail_over()
        with recorder.watching("roll the upgraded node back"):
            self._restart(first, upgraded=False)
            self._lead(first)
            self._fail_over()
        with recorder.watching("upgrade all"):
            for node in (first, second, third):
                self._restart(node, upgraded=True)
                self._lead(node)
                self._fail_over()
        with recorder.watching("use the new formats"):
            self._wait_for_switch()
            wait_for_writes(self._cluster, self._load)
            for node in (first, second, third):
                self._lead(node)
            self._restart(second, upgraded=True, misses_log=True)
            self._fail_over()
        with recorder.watching("roll a node back after the switch"):
            self._take_back_too_late(second)

    def _restart(self, node: ClusterNode, *, upgraded: bool, misses_log: bool = False) -> None:
        """Stop a node gracefully and restart it in the given version."""
        self._cluster.wait_until_settled()
        code = node.stop()
        assert code == 0, f"{node.id} ended with {code}: {node.log_tail()}"
        if misses_log:
            # The node's log grew until it stopped; only the leader's is sure to be as long.
            leader = self._cluster.wait_for_leader()
            status = self._cluster.wait_until(leader.status, f"{leader.id} answers")
            self._write_until_dropped(int(status["last_index"]) + 1)
        node.environment = {} if upgraded else dict(self._old)
        node.start()
        self._cluster.wait_until_caught_up(node)
        if misses_log:
            self._cluster.wait_until(
                lambda: "snapshot_installed" in node.log_since_start(), f"{node.id} got a snapshot"
            )
            self.snapshots += 1
        self._done(f"{node.id} runs the {'new' if upgraded else 'old'} version")

    def _take_back_too_late(self, node: ClusterNode) -> None:
        """Roll back after the switch: the old version must neither serve nor modify the data."""
        node.stop()
        node.environment = dict(self._old)
        code = node.run_to_exit()[0]
        assert code != 0
        node.environment = {}
        node.start()
        self._cluster.wait_until_caught_up(node)
        self._done(f"{node.id} ended with {code} in the old version, and is back")

    def _lead(self, node: ClusterNode) -> None:
        """Transfer leadership to a node."""
        self._cluster.make_leader(node)
        self._done(f"{node.id} leads")

    def _fail_over(self) -> None:
        """Kill the leader and restart it in the same version."""
        leader = self._cluster.wait_for_leader()
        leader.kill()
        self._cluster.wait_for_leader(other_than=leader)
        wait_for_writes(self._cluster, self._load)
        leader.start()
        self._cluster.wait_until_caught_up(leader)
        self._done(f"{leader.id} was killed and is back")

    def _done(self, what: str) -> None:
        wait_for_writes(self._cluster, self._load)
        for node in self._cluster.nodes:
            assert node.is_running, f"{node.id} has ended: {node.log_tail()}"
        self.steps += 1
        self._script.say(f"{what}; {self._load.acknowledged} writes")

    def _write_until_dropped(self, index: int) -> None:
        """Write until every running node has compacted its log past `index`."""

        def dropped() -> bool:
            fill_cluster(self._cluster, prefix="bulk", count=300, value_bytes=1000)
            return self._cluster.has_dropped(index)

        self._cluster.wait_until(dropped, f"the log before index {index} is dropped")

    def _wait_for_switch(self) -> None:
        def switched() -> bool:
            statuses = [node.status() for node in self._cluster.nodes]
            return all(
                one is not None and one.get("level") == cluster_version.NEWEST for one in statuses
            )

        self._cluster.wait_until(switched, "all nodes use the new cluster version")


def run(script: Script) -> str:
    """Upgrade one cluster and return the summary."""
    source = check_out(PREVIOUS, script.directory / "earlier")
    with script.cluster(*SMALL_LOG, *SMALL_SEGMENTS) as cluster:
        for node in cluster.nodes:
            node.environment = {"PYTHONPATH": str(source)}
        cluster.start()
        load = Load(cluster.entries, writers=3, random_source=script.random, think_s=0.02)
        upgrade = Upgrade(script, cluster, load, source)
        upgrade.add_scripts()
        recorder = HistoryRecorder(script, cluster)
        with load, recorder:
            upgrade.course(recorder)
        status = cluster.wait_until_converged()
        load.check(cluster.addresses)
        scripted = [one.counted.acknowledged for one in load.writers if type(one) is ScriptWriter]
        assert all(scripted), "a client executed no script"
        verdict = recorder.judge()
        return (
            f"from {PREVIOUS} in {upgrade.steps} steps, {upgrade.snapshots} snapshots between "
            f"versions; {load.totals()}; {sum(scripted)} writes by scripts; "
            f"every key correct on all nodes, equal state hash at index "
            f"{status['applied_index']}; {verdict}"
        )


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0)
    add_report_option(script.parser)
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
