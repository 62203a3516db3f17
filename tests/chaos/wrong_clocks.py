#!/usr/bin/env python3
"""Checks a lock's TTL while two of five wall clocks are wrong and the leader keeps changing.

    python tests/chaos/wrong_clocks.py --duration 60 --seed 1

One client takes a lock with `SET lock me NX PX ...`, and another keeps trying to take it. Meanwhile
leaders are killed, or leadership is transferred, also to the nodes with wrong clocks. The second
client must get the lock within --allowed seconds of its expire time, and the nodes with wrong
clocks must report them.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv.lab.fault_flags import FAULT_FLAGS_VARIABLE
from tests.support.chaos.script import Script
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.wire import call

WRONG_BY_MS = 30_000
LEADERS = 10


def set_clocks(script: Script, cluster: RealCluster) -> list[ClusterNode]:
    """Give two nodes wall clocks that are wrong in opposite directions; return them."""
    wrong = script.random.sample(cluster.nodes, 2)
    for node in cluster.nodes:
        node.module = "raftkv.lab.node"
        node.environment = {FAULT_FLAGS_VARIABLE: str(node.fault_flags_path)}
        node.fault_flags.wall_offset_ms = 0
    for node, error_ms in zip(wrong, (WRONG_BY_MS, -WRONG_BY_MS), strict=True):
        node.fault_flags.wall_offset_ms = error_ms
    return wrong


def take(cluster: RealCluster, name: str, ttl_ms: int) -> bool:
    """Try once to take the lock on the current leader."""
    leader = cluster.leader()
    with contextlib.suppress(OSError):
        if leader is not None:
            return bool(call(leader.client, "SET", "lock", name, "NX", "PX", ttl_ms) == b"OK")
    return False


def when_free(addresses: list[str], from_s: float, until_s: float) -> float:
    """Poll all nodes for the lock during an interval; return the time when it was granted."""
    time.sleep(max(0.0, from_s - time.monotonic()))
    while time.monotonic() < until_s:
        for address in addresses:
            with contextlib.suppress(OSError):
                if call(address, "SET", "lock", "second", "NX", "PX", 1000) == b"OK":
                    return time.monotonic()
        time.sleep(0.02)
    raise AssertionError("the lock does not become free")


def change_leader(script: Script, cluster: RealCluster, number: int) -> None:
    """Transfer leadership to the next node, or kill the leader."""
    leader = cluster.wait_for_leader()
    if number % 3 == 2:
        cluster.fail_over(leader)
    else:
        target = cluster.nodes[(cluster.nodes.index(leader) + 1) % len(cluster.nodes)]

        def handed_over() -> bool:
            # A transfer is aborted if its target stalls or has only just started.
            with contextlib.suppress(OSError):
                leader.call("RAFT", "TRANSFER", target.id)
            return cluster.wait_for_leader() is not leader

        cluster.wait_until(handed_over, f"{leader.id} transfers leadership")
    script.say(f"{cluster.wait_for_leader().id} leads")


def run(script: Script) -> str:
    """Measure how long one lock takes to expire."""
    ttl_s = max(10.0, script.arguments.duration)
    with script.cluster() as cluster:
        wrong = set_clocks(script, cluster)
        script.say(f"the clocks of {wrong[0].id} and {wrong[1].id} are wrong")
        cluster.start()
        cluster.wait_until(lambda: take(cluster, "first", int(ttl_s * 1000)), "the lock is taken")
        taken_s = time.monotonic()
        step_s = ttl_s / (LEADERS + 2)
        asked_s = taken_s + LEADERS * step_s
        leaders = 0
        # Use a thread: on a slow machine, the lock may expire during a leader change.
        with ThreadPoolExecutor(1) as second:
            freed = second.submit(when_free, cluster.entries, asked_s, taken_s + 2 * ttl_s)
            while leaders < LEADERS and time.monotonic() < asked_s:
                change_leader(script, cluster, leaders)
                leaders += 1
                time.sleep(max(0.0, taken_s + leaders * step_s - time.monotonic()))
                if (now_s := time.monotonic()) < asked_s:
                    assert not take(cluster, "second", 1000), f"after {now_s - taken_s:.1f} s"
            lived_s = freed.result() - taken_s

        def all_know() -> bool:
            return all(
                (abs(int(node.info("raft")["raft_clock_error_ms"])) > WRONG_BY_MS / 2)
                == ("clock_error" in node.log_text())
                == (node in wrong)
                for node in cluster.nodes
            )

        cluster.wait_until(all_know, "exactly the nodes with wrong clocks report them")
        summary = f"a lock of {ttl_s:g} s lived {lived_s:.2f} s through {leaders} leaders"
        assert leaders >= LEADERS // 2, summary
        assert abs(lived_s - ttl_s) <= script.arguments.allowed, summary
        return summary


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=60.0)
    script.parser.set_defaults(nodes=5)
    script.add_number("--allowed", 1.0, "tolerance for the lock's lifetime", "SECONDS")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
