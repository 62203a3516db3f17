#!/usr/bin/env python3
"""Keeps a follower down until it needs a snapshot, and disturbs the transfer.

    python tests/chaos/snapshot_catchup.py --duration 60 --seed 1

Nodes take snapshots continuously and keep as little log as possible. Each round kills one follower
and sometimes deletes its directory. Once the log that it needs has been compacted, it restarts
under load. During the snapshot transfer, the follower or the leader may be killed at a random
moment. The follower must catch up by the end of the round.

At the end, every key on every node must hold its last acknowledged write or a later one of unknown
outcome, the state hashes must be equal, and the recorded history must be linearizable.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import shutil
import statistics
import sys
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.script import Script
from tests.support.chaos.verdict import HistoryRecorder, add_report_option
from tests.support.cluster.processes import SMALL_LOG, SMALL_SEGMENTS, ClusterNode, RealCluster
from tests.support.cluster.stalls import fill_cluster
from tests.support.cluster.writers import Load

DISTURBANCES = ("nothing", "follower killed", "leader killed", "directory deleted")
# Small chunks make a transfer long enough to interrupt.
SMALL_CHUNKS = ("limits.snapshot_chunk_bytes=16384",)


class CatchUp:
    """One catch-up run on one cluster.

    Attributes:
        rounds: Number of rounds, by fault.
        catch_up_s: Time from the follower's last start until it has caught up.
    """

    def __init__(self, script: Script, cluster: RealCluster, load: Load) -> None:
        self.rounds: Counter[str] = Counter()
        self.catch_up_s: list[float] = []
        self.installed = 0
        self.bulk_bytes = 0
        self._script = script
        self._random = script.random
        self._cluster = cluster
        self._load = load

    def round(self, disturbance: str) -> None:
        leader = self._cluster.wait_for_leader()
        follower = self._random.choice(self._cluster.others(leader))
        status = self._cluster.wait_until(follower.status, f"{follower.id} answers")
        follower.kill()
        if disturbance == "directory deleted":
            shutil.rmtree(follower.data_dir)
        self._write_until_dropped(status["last_index"] + 1)
        log_before = follower.log_text().count("snapshot_installed")
        started_s = time.monotonic()
        follower.spawn()
        if disturbance == "follower killed":
            follower.wait_until_serving()
            time.sleep(self._random.uniform(0.0, 0.3))
            follower.kill()
            time.sleep(self._random.uniform(0.0, 0.3))
            follower.spawn()
        elif disturbance == "leader killed":
            self._kill_leader_at_random(follower)
        self._cluster.wait_until_caught_up(follower)
        self.catch_up_s.append(time.monotonic() - started_s)
        self.installed += follower.log_text().count("snapshot_installed") - log_before
        self.rounds[disturbance] += 1
        self._load.check_alive()
        self._script.say(
            f"round {self.rounds.total()}: {disturbance}; {follower.id} has caught up in "
            f"{self.catch_up_s[-1]:.1f} s"
        )

    def _write_until_dropped(self, index: int) -> None:
        """Write bulk data until every running node has compacted its log past `index`."""

        def dropped() -> bool:
            self._load.check_alive()
            count, value_bytes = 300, 1000
            # Reuse the keys, so that the log grows but the data does not.
            fill_cluster(self._cluster, prefix="bulk", count=count, value_bytes=value_bytes)
            self.bulk_bytes += count * value_bytes
            return self._cluster.has_dropped(index)

        self._cluster.wait_until(dropped, f"the log before index {index} is dropped")

    def _kill_leader_at_random(self, follower: ClusterNode) -> None:
        """Kill the leader during the transfer, and restart it."""
        follower.wait_until_serving()
        time.sleep(self._random.uniform(0.0, 0.3))
        leader = self._cluster.leader()
        if leader is None or leader is follower:
            return
        leader.kill()
        time.sleep(self._random.uniform(0.0, 0.3))
        leader.start()


def run(script: Script) -> str:
    with script.cluster(*SMALL_LOG, *SMALL_SEGMENTS, *SMALL_CHUNKS) as cluster:
        cluster.start()
        load = Load(
            cluster.entries, writers=script.arguments.clients, random_source=script.random,
            think_s=0.02,
        )  # fmt: skip
        catch_up = CatchUp(script, cluster, load)
        recorder = HistoryRecorder(script, cluster)
        with load, recorder:
            while catch_up.rounds.total() < len(DISTURBANCES) or not script.is_over:
                disturbance = DISTURBANCES[catch_up.rounds.total() % len(DISTURBANCES)]
                with recorder.watching(disturbance):
                    catch_up.round(disturbance)
        cluster.heal()
        status = cluster.wait_until_converged()
        load.check(cluster.addresses)
        verdict = recorder.judge()
        kinds = ", ".join(f"{count} x {kind}" for kind, count in sorted(catch_up.rounds.items()))
        times = catch_up.catch_up_s
        return (
            f"{catch_up.rounds.total()} rounds ({kinds}), {catch_up.installed} snapshots "
            f"installed, {catch_up.bulk_bytes / 1e6:.0f} MB of data; caught up in "
            f"{statistics.median(times):.1f} s, at most {max(times):.1f} s; {load.totals()}; "
            f"every key correct on all nodes, equal state hash at index {status['applied_index']}; "
            f"{verdict}"
        )


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=60.0)
    add_report_option(script.parser)
    script.add_number("--clients", 3, "writing clients")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
