#!/usr/bin/env python3
"""Measures how long writes pause when the leader is killed under load.

    python tests/chaos/failover.py --kills 20 --seed 1

The nodes use the default timeouts and the real disk and network. Clients write continuously. The
leader is killed (kill -9) at a random moment with writes in flight, and restarted once the others
have taken over. The gap of a kill is the longest interval around it in which no write was
acknowledged. The recorded history must be linearizable.

A busy machine lengthens the gaps; the summary shows the load average.

Exit code 0: all promises held, and the gaps are within --median-max and --gap-max. 1: otherwise.
"""

from __future__ import annotations

import os
import random
import statistics
import sys
import time
from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import timeline_page
from tests.support.chaos.load import Load, now_us
from tests.support.chaos.script import Script
from tests.support.chaos.verdict import (
    add_report_option,
    judge,
    require_ok,
    wait_for_writes,
    write_course,
)
from tests.support.cluster.processes import RealCluster


def gap_ms(acknowledged_us: Sequence[int], killed_us: int, end_us: int) -> float:
    """Return the longest gap between acknowledged writes that ended after a kill."""
    first = max(0, bisect_left(acknowledged_us, killed_us) - 1)
    last = bisect_left(acknowledged_us, end_us)
    moments = [*acknowledged_us[first:last], end_us]
    return max(b - a for a, b in pairwise(moments)) / 1000


def kill_leader(
    script: Script, cluster: RealCluster, load: Load
) -> tuple[float, timeline_page.FaultSpan]:
    """Kill the leader once; return the gap in milliseconds and the data for the timeline."""
    leader = cluster.wait_for_leader()
    wait_for_writes(cluster, load)
    time.sleep(script.random.uniform(0.2, 0.7))
    in_flight = load.wait_for_flight()
    killed_us = now_us()
    leader.kill()
    wait_for_writes(cluster, load)
    end_us = now_us()
    gap = gap_ms(load.recorder.acknowledged_us, killed_us, end_us)
    script.say(f"{leader.id} killed with {in_flight} operations in flight: {gap:.0f} ms")
    leader.start()
    cluster.wait_until_caught_up(leader)
    return gap, timeline_page.FaultSpan("kill -9", killed_us, end_us)


def run(script: Script) -> str:
    arguments = script.arguments
    with script.cluster() as cluster:
        if arguments.source:
            for node in cluster.nodes:
                node.environment = node.environment | {
                    "PYTHONPATH": str(arguments.source.resolve())
                }
        cluster.start()
        load = Load(
            cluster.entries, clients=arguments.clients, dice=script.random,
            think_s=arguments.think_ms / 1000,
        )  # fmt: skip
        kills: list[tuple[float, timeline_page.FaultSpan]] = []
        with load:
            while len(kills) < arguments.kills or not script.is_over:
                kills.append(kill_leader(script, cluster, load))
        status = cluster.wait_until_converged()
    result, verdict = judge(script, load.recorder)
    write_course(script, load, [fault for _, fault in kills], verdict)
    require_ok(script, result, verdict)
    gaps = [gap for gap, _ in kills]
    median_s, most_s = statistics.median(gaps) / 1000, max(gaps) / 1000
    summary = (
        f"{len(gaps)} times kill -9 of the leader under {arguments.clients} clients: gap without "
        f"an acknowledged write median {median_s:.2f} s, max {most_s:.2f} s, min "
        f"{min(gaps) / 1000:.2f} s; {load.acknowledged} writes acknowledged; load average "
        f"{os.getloadavg()[0]:.1f} on {os.cpu_count()} processors; equal state hash at index "
        f"{status['applied_index']}; {verdict}"
    )
    too_slow = f"too slow: {summary}"
    assert median_s <= arguments.median_max, too_slow
    assert most_s <= arguments.gap_max, too_slow
    return summary


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0)
    parser = script.parser
    add_report_option(parser)
    parser.set_defaults(seed=random.SystemRandom().getrandbits(32))
    parser.add_argument("--source", type=Path, metavar="DIR", help="has the nodes' raftkv package")
    script.add_number("--kills", 20, "minimum kills")
    script.add_number("--clients", 8, "clients")
    script.add_number("--think-ms", 2.0, "pause after each operation of a client", "MS")
    script.add_number("--median-max", 0.7, "limit for the median gap, in seconds", "S")
    script.add_number("--gap-max", 1.5, "limit for every gap, in seconds", "S")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
