#!/usr/bin/env python3
"""Two wall clocks of five are wrong, the leader changes again and again, and a lock lives on.

    python tests/chaos/wrong_clocks.py --duration 60 --seed 1

One client takes a lock with a time to live, as `SET lock me NX PX ...`, another one asks for
it all the time. Meanwhile the leadership is handed from node to node, to those with a wrong
clock too, or its holder is killed. The second client must get the lock when the time is
over, within a second (--allowed), and the nodes with wrong clocks must say so.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv.lab.node import WISHES_VARIABLE
from tests.chaos.script import Script
from tests.integration.cluster import Cluster, ClusterNode
from tests.integration.wire import call

WRONG_BY_MS = 30_000
LEADERS = 10


def set_clocks(script: Script, cluster: Cluster) -> list[ClusterNode]:
    """Give two nodes wall clocks that are wrong in opposite directions; return them."""
    wrong = script.random.sample(cluster.nodes, 2)
    for node in cluster.nodes:
        node.module = "raftkv.lab.node"
        node.environment = {WISHES_VARIABLE: str(node.wishes_path)}
        node.wishes.wall_offset_ms = 0
    for node, error_ms in zip(wrong, (WRONG_BY_MS, -WRONG_BY_MS), strict=True):
        node.wishes.wall_offset_ms = error_ms
    return wrong


def take(cluster: Cluster, name: str, ttl_ms: int) -> bool:
    """Ask whoever leads for the lock, once."""
    leader = cluster.leader()
    with contextlib.suppress(OSError):
        if leader is not None:
            return bool(call(leader.client, "SET", "lock", name, "NX", "PX", ttl_ms) == b"OK")
    return False


def change_leader(script: Script, cluster: Cluster, number: int) -> None:
    """Hand the leadership to the next node, or kill who has it."""
    leader = cluster.wait_for_leader()
    if number % 3 == 2:
        leader.kill()
        cluster.wait_for_leader(other_than=leader)
        leader.start()
    else:
        target = cluster.nodes[(cluster.nodes.index(leader) + 1) % len(cluster.nodes)]

        def handed_over() -> bool:
            # A transfer is given up when its target stalls, or has only just started.
            with contextlib.suppress(OSError):
                leader.call("RAFT", "TRANSFER", target.id)
            return cluster.wait_for_leader() is not leader

        cluster.wait_until(handed_over, f"{leader.id} hands over")
    script.say(f"{cluster.wait_for_leader().id} leads")


def run(script: Script) -> str:
    """Measure how long one lock lives."""
    ttl_s = max(10.0, script.arguments.duration)
    with script.cluster() as cluster:
        wrong = set_clocks(script, cluster)
        script.say(f"the clocks of {wrong[0].id} and {wrong[1].id} are wrong")
        cluster.start()
        cluster.wait_until(lambda: take(cluster, "first", int(ttl_s * 1000)), "the lock is taken")
        taken_s = time.monotonic()
        for number in range(LEADERS):
            change_leader(script, cluster, number)
            pause_s = taken_s + ttl_s * (number + 1) / (LEADERS + 2) - time.monotonic()
            time.sleep(max(0.0, pause_s))
            assert not take(cluster, "second", 1000), f"after {time.monotonic() - taken_s:.1f} s"
        cluster.wait_until(lambda: take(cluster, "second", 1000), "the lock is free")
        lived_s = time.monotonic() - taken_s
        for node in cluster.nodes:
            errors_ms = int(node.info("raft")["raft_clock_error_ms"])
            assert (abs(errors_ms) > WRONG_BY_MS / 2) is (node in wrong), f"{node.id}: {errors_ms}"
            assert ("clock_error" in node.log_text()) is (node in wrong), node.id
        summary = f"a lock of {ttl_s:g} s lived {lived_s:.2f} s through {LEADERS} leaders"
        assert abs(lived_s - ttl_s) <= script.arguments.allowed, summary
        return summary


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=60.0)
    script.parser.set_defaults(nodes=5)
    script.parser.add_argument(
        "--allowed", type=float, default=1.0, metavar="SECONDS",
        help="what the lock may live more or less (1)",
    )  # fmt: skip
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
