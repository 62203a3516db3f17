#!/usr/bin/env python3
"""Repeatedly kills one, several or all nodes (kill -9) while clients write.

    python tests/chaos/kill_storm.py --duration 60 --rounds 12 --seed 1

Clients write continuously, half of the time to a few hot keys. At random moments, with writes in
flight, the script kills and restarts all nodes, a majority, the leader, or each node in turn. At
the end, every key on every node must hold its last acknowledged write or a later one of unknown
outcome, and the state hashes must be equal. The history of a few recording clients must be
linearizable. The seed determines the writes and kills, but not process scheduling.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import sys
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.script import Script
from tests.support.chaos.verdict import HistoryRecorder, add_report_option, wait_for_writes
from tests.support.cluster.processes import SMALL_LOG, SMALL_SEGMENTS, ClusterNode, RealCluster
from tests.support.cluster.writers import Load

MODES = ("all at once", "majority", "leader", "in turn")


class Storm:
    """One kill storm on one cluster.

    Attributes:
        kills: Number of killed processes.
        in_flight: For each kill, the number of clients waiting for replies.
    """

    def __init__(self, script: Script, cluster: RealCluster, load: Load) -> None:
        self.kills = 0
        self.in_flight: list[int] = []
        self.rounds: Counter[str] = Counter()
        self._script = script
        self._random = script.random
        self._cluster = cluster
        self._load = load

    def round(self, mode: str) -> None:
        """Wait for writes to resume, kill at a random moment, and restart the killed nodes."""
        wait_for_writes(self._cluster, self._load)
        time.sleep(self._random.uniform(0.0, 1.5))
        if mode == "in turn":
            for node in self._random.sample(self._cluster.nodes, len(self._cluster.nodes)):
                self._kill([node])
                self._bring_back([node])
                wait_for_writes(self._cluster, self._load)
        else:
            victims = self._victims(mode)
            self._kill(victims)
            time.sleep(self._random.uniform(0.0, 1.0))
            self._bring_back(victims)
        self.rounds[mode] += 1
        self._load.check_alive()
        self._script.say(f"round {self.rounds.total()}: {mode}; {self._load.acknowledged} writes")

    def _victims(self, mode: str) -> list[ClusterNode]:
        nodes = self._cluster.nodes
        if mode == "leader":
            return [self._cluster.wait_for_leader()]
        count = len(nodes) if mode == "all at once" else len(nodes) // 2 + 1
        return self._random.sample(nodes, count)

    def _kill(self, victims: list[ClusterNode]) -> None:
        self.in_flight.append(self._load.in_flight)
        for node in victims:
            assert node.process is not None
            node.process.kill()
        for node in victims:
            node.kill()
        self.kills += len(victims)

    def _bring_back(self, victims: list[ClusterNode]) -> None:
        for node in self._random.sample(victims, len(victims)):
            time.sleep(self._random.uniform(0.0, 0.3))
            node.spawn()
        for node in victims:
            node.wait_until_serving()


def run(script: Script) -> str:
    rounds: int = script.arguments.rounds
    settings = (*SMALL_LOG, *SMALL_SEGMENTS) if script.arguments.small_log else ()
    with script.cluster(*settings) as cluster:
        cluster.start()
        load = Load(cluster.entries, writers=script.arguments.clients, random_source=script.random)
        storm = Storm(script, cluster, load)
        started_s = time.monotonic()
        end_s = started_s + script.arguments.duration
        recorder = HistoryRecorder(script, cluster)
        with load, recorder:
            modes: list[str] = []
            while storm.rounds.total() < rounds or time.monotonic() < end_s:
                modes = modes or script.random.sample(MODES, len(MODES))
                mode = modes.pop()
                with recorder.watching(mode):
                    storm.round(mode)
            load_s = time.monotonic() - started_s
        cluster.heal()
        status = cluster.wait_until_converged()
        load.check(cluster.addresses)
        verdict = recorder.judge()
        kinds = ", ".join(f"{count} x {mode}" for mode, count in sorted(storm.rounds.items()))
        waiting = storm.in_flight
        return (
            f"{load_s:.0f} s of load from {len(load.writers)} clients, "
            f"{storm.rounds.total()} rounds ({kinds}), {storm.kills} processes killed, "
            f"{sum(one > 0 for one in waiting)} of {len(waiting)} times with writes in flight "
            f"(mean {sum(waiting) / len(waiting):.1f} clients); {load.totals()}; every key correct "
            f"on all {len(cluster.nodes)} nodes, equal state hash {status['state_hash']} "
            f"at index {status['applied_index']}; {verdict}"
        )


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=60.0)
    add_report_option(script.parser)
    script.add_number("--rounds", 12, "minimum number of rounds")
    script.add_number("--clients", 8, "writing clients")
    script.parser.add_argument(
        "--small-log", action="store_true", help="take snapshots often and keep little log"
    )
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
