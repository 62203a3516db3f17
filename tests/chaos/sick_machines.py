#!/usr/bin/env python3
"""Checks that one sick machine does not stop the cluster.

    python tests/chaos/sick_machines.py --faults 30 --seed 1

One machine at a time gets a full disk, a low memory limit, a flipped bit or a deletion in any file,
or a slow or hanging disk. Beside a slow disk, another node is also down for a while. As soon as
`raftkv health --strict` passes, which may be before damage is found, another node is replaced or
restarted. Nobody intervenes, except to free the resource, to delete files that were set aside, and
to restart a follower that ran out of memory.

The clients are those of resumed_clients.py, and a producer of large jobs. They may see no error but
OOM, nothing may be lost or repeated, and the history must be linearizable. In the end all nodes are
killed, and must start from their files.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import random
import re
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import network
from tests.support.chaos.illnesses import MIB, Illness, SickCluster
from tests.support.chaos.leader_faults import schedule
from tests.support.chaos.plain_clients import RedisPy
from tests.support.chaos.plain_load import Ledger, Worker
from tests.support.chaos.plain_run import judge, wait_for_all, working
from tests.support.chaos.script import Script
from tests.support.chaos.verdict import add_report_option
from tests.support.cluster.processes import ClusterNode, run_raftkv
from tests.support.waiting import wait_until

SETTINGS = (
    f"limits.batch_bytes_max={2 * MIB}",
    f"limits.wal_segment_bytes={4 * MIB}",
    f"limits.snapshot_log_bytes={8 * MIB}",
    f"limits.snapshot_keep_log_bytes={4 * MIB}",
    "storage.scrub_interval_seconds=1",
    f"storage.scrub_bytes_per_second={64 * MIB}",
)
LEADER_SHARE = 0.6
THINK_S = 0.15
GREEN_S_MAX = 90.0
_OOM = re.compile(r"\bOOM |OutOfMemoryError")


class Operator:
    """Does the little that a person may do."""

    def __init__(self, script: Script, cluster: SickCluster) -> None:
        self._script = script
        self._cluster = cluster
        self._health = ""

    def wait_until_green(self, starved: ClusterNode | None = None) -> None:
        """Wait for `health --strict`. Only the node that had little memory may have exited."""
        cluster = self._cluster

        def is_green() -> bool:
            for node in cluster.nodes:
                if node is starved and not node.is_running:
                    self._restart_starved(node)
                assert node.is_running, f"{node.id} exited\n{node.log_tail()}"
                shutil.rmtree(node.data_dir / "damaged", ignore_errors=True)
            options = ("--strict", "--profile", str(cluster.files / "profile.toml"))
            health = run_raftkv("health", *options, directory=cluster.directory)
            self._health = health.stdout + health.stderr
            return health.returncode == 0

        wait_until(is_green, "health --strict", GREEN_S_MAX, details=lambda: self._health)

    def _restart_starved(self, node: ClusterNode) -> None:
        roles = re.findall(r"leader_changed.*?role\W+(\w+)", node.log_since_start())
        assert roles[-1] != "leader", f"{node.id} ran out of memory as the leader"
        assert "memory" in node.log_tail().lower(), f"{node.id} exited\n{node.log_tail()}"
        self._script.say(f"  {node.id} ran out of memory, and exited with {node.wait_for_exit()}")
        node.start()

    def renew(self, node: ClusterNode, how: str) -> None:
        """Restart a node, or replace it with an empty one."""
        self._script.say(f"  green; {how} {node.id}")
        if how == "restart":
            assert node.stop() == 0, f"{node.id} did not stop cleanly\n{node.log_tail()}"
        else:
            node.kill()
            node.wipe()
        node.start()

    def wait_for_check(self, node: ClusterNode, since_ms: float) -> None:
        """Wait until a node has reread its files, so that only one machine is ill at a time."""

        def has_checked() -> bool:
            assert node.is_running, f"{node.id} exited\n{node.log_tail()}"
            return (node.status() or {}).get("file_check_time_ms", 0) > since_ms

        self._cluster.wait_until(has_checked, f"{node.id} has checked its files")


@contextlib.contextmanager
def without_compound_requests(cluster: SickCluster, workers: list[Worker]) -> Iterator[None]:
    """Libraries raise one error for a pipeline, so the history would lack its other replies."""
    before = {one: one.work for one in workers if one.work in (Worker.pipeline, Worker.watch)}
    for worker in before:
        worker.work = Worker.count
    wait_for_all(cluster, list(before))
    yield
    wait_for_all(cluster, workers)
    for worker, work in before.items():
        worker.work = work


def sicken(script: Script, cluster: SickCluster, workers: list[Worker], kind: str) -> None:
    operator, dice = Operator(script, cluster), random.Random(script.random.getrandbits(64))
    leader = cluster.wait_for_leader()
    node = leader if dice.random() < LEADER_SHARE else dice.choice(cluster.others(leader))
    other, how = dice.choice(cluster.others(node)), dice.choice(("replace", "restart"))
    script.say(f"{kind}: {'leader' if node is leader else 'follower'} {node.id}")
    illness = Illness(cluster, node, dice, lambda: wait_for_all(cluster, workers))
    with contextlib.ExitStack() as stack:
        if kind == "memory":
            stack.enter_context(without_compound_requests(cluster, workers))
        script.say(f"  {getattr(illness, kind)()}")
        struck_ms = time.time_ns() / 1e6
        operator.wait_until_green(node if kind == "memory" else None)
        operator.renew(other, how)
    if kind in ("flip", "delete"):
        operator.wait_for_check(node, struck_ms)
    illness.close()
    operator.wait_until_green()
    wait_for_all(cluster, workers)


def run(script: Script) -> str:
    ledger, faults, options = Ledger(), 0, script.arguments
    with SickCluster(
        script.directory, script.profile, size=options.nodes, overrides=SETTINGS
    ) as cluster:
        cluster.start()
        url = cluster.urls[0]
        with contextlib.closing(RedisPy(url, "first", 2)) as client:
            Worker(client.name, client, ledger, 0).prepare()
        for node in cluster.nodes:
            assert node.call("SAVE") == b"OK"
        with working(script, url, ledger) as workers:
            for worker in workers:
                worker.think_s = THINK_S
            wait_for_all(cluster, workers)
            for kind in schedule(script, options.only):
                sicken(script, cluster, workers, kind)
                faults += 1
                if kind == "memory":
                    for error in [*filter(_OOM.search, ledger.problems)]:
                        ledger.problems.remove(error)
                assert not ledger.problems, "\n".join(ledger.problems[:20])
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        with contextlib.closing(RedisPy(url, "last", 2)) as client:
            Worker(client.name, client, ledger, 0).finish()
        cluster.wait_until_converged()
        logs = "".join(node.log_text() for node in cluster.nodes)
    counts = f"{logs.count('handing_over')} handovers and {logs.count('file_repaired')} repairs"
    return f"{counts} in {judge(script, ledger, faults)}"


def main() -> int:
    network.enter()
    script, kinds = Script(__doc__, default_duration_s=0.0), Illness.KINDS
    add_report_option(script.parser)
    script.parser.set_defaults(via="resume")
    script.add_number("--faults", 30, f"minimum number; every {len(kinds)} include each kind")
    script.parser.add_argument(
        "--only", nargs="+", choices=kinds, default=kinds, help="the kinds of faults"
    )
    return script.main(run, None)


if __name__ == "__main__":
    sys.exit(main())
