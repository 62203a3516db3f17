#!/usr/bin/env python3
"""Lets the disk of one node hang while clients write through every node.

    python tests/chaos/hanging_disk.py [--faults sync follower] [--duration 6]

  sync         a sync of the leader's log hangs on the event loop, where a fast disk is synced
  thread-sync  the same after slow syncs, which have moved to a thread
  write        a write to the leader's log hangs
  snapshot     the thread that writes the leader's snapshot hangs, but not its log
  everything   the leader's snapshot hangs, and then its log
  slow         each sync of the leader takes 250 ms
  slower       each sync of the leader takes 900 ms, more than an election timeout
  follower     a follower's writes and syncs hang
  frozen       the leader's file system is frozen (needs root, mkfs.ext4 and a loop device)

The nodes use the default timeouts, and followers forward to the leader. For the clients of the
faulty node and for the others, it prints the longest time without an acknowledged write.

Exit code 0: the other nodes served during the fault, no client of the faulty node was left waiting,
a leader with a hanging log stayed deposed, the node caught up afterwards, and every acknowledged
write is there and no refused one. 1: otherwise. The aim (at most 2 s) is only printed.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv import Client
from tests.support.chaos.counted_load import INCR, CountedLoad, Figures, check_all
from tests.support.chaos.hanging_disk import FrozenDisk, GatedDisk
from tests.support.chaos.script import Script
from tests.support.cluster.processes import WAIT_S, ClusterNode, RealCluster

_CONNECTIONS = 4
_WARM_UP_S = 1.0


def hang_snapshot(disk: GatedDisk, node: ClusterNode) -> None:
    disk.hang("snapshot")
    node.call("BGSAVE")


def hang_everything(disk: GatedDisk, node: ClusterNode) -> None:
    hang_snapshot(disk, node)
    time.sleep(0.5)
    disk.hang("write", "sync")


def hang_on_thread(disk: GatedDisk, _node: ClusterNode) -> None:
    disk.delay("sync", 0.01)
    time.sleep(0.2)
    disk.hang("sync")


FAULTS: dict[str, Callable[[Any, ClusterNode], None]] = {
    "sync": lambda disk, _: disk.hang("loop-sync"),
    "thread-sync": hang_on_thread,
    "write": lambda disk, _: disk.hang("write"),
    "snapshot": hang_snapshot,
    "everything": hang_everything,
    "slow": lambda disk, _: disk.delay("sync", 0.25),
    "slower": lambda disk, _: disk.delay("sync", 0.9),
    "follower": lambda disk, _: disk.hang("write", "sync"),
    "frozen": lambda disk, _: disk.hang(),
}
# Faults during which the node may lead.
_HARMLESS = ("snapshot", "slow", "slower")


def longest_call_s(client: Client, seconds: float) -> float:
    """Write with the Python client, which finds the leader itself; return its slowest call."""
    longest_s, end_s = 0.0, time.monotonic() + seconds
    while (begun_s := time.monotonic()) < end_s:
        client.set("python", "1")
        longest_s = max(longest_s, time.monotonic() - begun_s)
        time.sleep(0.01)
    return longest_s


class Trial:
    """One fault of the first node's disk."""

    def __init__(self, script: Script, cluster: RealCluster, client: Client) -> None:
        self._script = script
        self._cluster = cluster
        self._client = client
        self._faulty, *self._healthy = cluster.nodes
        self.own = CountedLoad([cluster.entry(self._faulty)], INCR, _CONNECTIONS)
        self.others = CountedLoad([cluster.entry(one) for one in self._healthy], INCR, _CONNECTIONS)

    def phase(self, name: str, seconds: float, begin: Callable[[], None] = lambda: None) -> float:
        """Call `begin` under load, and print the figures; return the longest pause."""
        with ThreadPoolExecutor(3) as threads:
            running = [threads.submit(one.closed_loop, seconds, 1) for one in self.loads]
            python = threads.submit(longest_call_s, self._client, seconds)
            begin()
        own, others = (one.result() for one in running)
        nodes = self._cluster.nodes
        memory = "/".join(f"{node.memory_bytes() // 1_000_000}" for node in nodes)
        terms = "/".join(str((node.status() or {}).get("term", "-")) for node in nodes)
        say = self._script.say
        say(f"  {name}: memory {memory} MB; terms {terms}; Python client {python.result():.2f} s")
        say(f"    at {self._faulty.id}: {_with_pause(own)}")
        say(f"    elsewhere: {_with_pause(others)}")
        return max(others.gap_s, python.result())

    @property
    def loads(self) -> list[CountedLoad]:
        return [self.own, self.others]

    def require_service(self, *loads: CountedLoad) -> None:
        for load in loads:
            self._cluster.wait_until(
                lambda one=load: one.closed_loop(0.1, 1).done, "writes succeed"
            )

    def require_answers(self) -> None:
        """Wait until all that the faulty node's clients have sent is answered or disconnected."""

        def is_answered() -> bool:
            self.own.closed_loop(0.1, 0)
            return not self.own.unanswered

        self._cluster.wait_until(is_answered, f"the clients of {self._faulty.id} are answered")


def _with_pause(figures: Figures) -> str:
    return f"pause {figures.gap_s:.2f} s, {figures}"


def run_fault(script: Script, cluster: RealCluster, disk: Any, name: str) -> str:
    faulty, other = cluster.nodes[:2]
    cluster.make_leader(other if name == "follower" else faulty)
    script.say(f"{name}: the disk of {faulty.id}")
    stalls = faulty.log_text().count("disk_stalled")
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(Client(cluster.urls, deadline_s=WAIT_S))
        trial = Trial(script, cluster, client)
        for load in trial.loads:
            stack.callback(load.close)
        trial.phase("before", _WARM_UP_S)
        try:
            pause_s = trial.phase(
                "during", script.arguments.duration, lambda: FAULTS[name](disk, faulty)
            )
            if faulty.log_text().count("disk_stalled") > stalls:
                script.say(
                    f"    the event loop of {faulty.id} hangs, and its clients are sent away"
                )
            trial.require_service(trial.others)
            trial.require_answers()
            if name not in _HARMLESS:
                cluster.wait_for_leader(other_than=faulty)
        finally:
            disk.release()
        trial.phase("after", _WARM_UP_S)
        trial.require_service(*trial.loads)
    assert cluster.running == cluster.nodes, f"a node ended\n{cluster.log_tails()}"
    cluster.wait_until_converged()
    writes = check_all(lambda: cluster.wait_for_leader().client, trial.loads)
    script.say(f"  all {writes:,} acknowledged writes are there, and no refused one")
    return f"{name} {pause_s:.2f} s"


def run(script: Script) -> str:
    faults = script.arguments.faults
    with script.cluster("writes.on_follower=proxy") as cluster, contextlib.ExitStack() as stack:
        kinds = {name: FrozenDisk if name == "frozen" else GatedDisk for name in faults}
        disks = {
            kind: stack.enter_context(contextlib.closing(kind(cluster.nodes[0])))
            for kind in set(kinds.values())
        }
        cluster.start_upgraded()
        results = [run_fault(script, cluster, disks[kinds[name]], name) for name in faults]
    return f"writes paused for: {', '.join(results)}; load average {os.getloadavg()[0]:.1f}"


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=6.0, no_via="it compares the clients of each node")
    script.parser.add_argument(
        "--faults", nargs="+", choices=FAULTS, default=list(FAULTS)[:-1], metavar="FAULT",
        help="some of the faults above (all but frozen)",
    )  # fmt: skip
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
