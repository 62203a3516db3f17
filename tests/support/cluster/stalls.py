"""Helpers for machines on which a process or a sync may stall for a second."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import time
from pathlib import Path

from tests.support.chaos.retries import ask_leader
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.threads import Threads

# A leader survives such a stall, and an election takes half as long as with `PATIENT`.
STEADY = ("timing.election_timeout_ms=[1100, 1500]",)
_SAMPLE_S = 0.02


class StallMonitor(Threads):
    """Measures the longest stall that the machine imposes on a cluster, as a context manager.

    It watches three causes that the nodes cannot influence: this process wakes up late (the
    whole machine paused), a thread of a node waits for a processor (Linux only), or a sync of a
    small file beside the nodes' data is slow. Time that a node spends computing, sleeping or
    stopped by a signal is not a stall of the machine.
    """

    def __init__(self, cluster: RealCluster) -> None:
        self._cluster = cluster
        self._stalls_s = [0.0]
        super().__init__([self._watch_scheduler, self._watch_disk])

    @property
    def longest_s(self) -> float:
        return max(self._stalls_s)

    def _watch_scheduler(self) -> None:
        sampled_s, before = time.monotonic(), self._run_queue_waits_s()
        stopping = False
        while not stopping:
            stopping = self.ended.wait(_SAMPLE_S)
            now_s, waits = time.monotonic(), self._run_queue_waits_s()
            self._stalls_s.append(now_s - sampled_s - _SAMPLE_S)
            self._stalls_s.extend(waits[one] - before[one] for one in waits.keys() & before.keys())
            sampled_s, before = now_s, waits

    def _run_queue_waits_s(self) -> dict[Path, float]:
        """Return how long each thread of each node has waited for a processor in total."""
        waits = {}
        for node in self._cluster.nodes:
            with contextlib.suppress(OSError):  # A thread has ended.
                for path in Path(f"/proc/{node.pid}/task").glob("*/schedstat"):
                    waits[path] = int(path.read_text().split()[1]) / 1e9
        return waits

    def _watch_disk(self) -> None:
        with (self._cluster.directory / "sync-probe").open("wb", buffering=0) as probe:
            while not self.ended.wait(_SAMPLE_S):
                started_s = time.monotonic()
                probe.write(b".")
                os.fsync(probe.fileno())  # noqa: TID251
                self._stalls_s.append(time.monotonic() - started_s)


def set_all(cluster: RealCluster, values: dict[str, bytes]) -> None:
    """Write keys through the current leader, retrying across an unplanned election."""
    writes = [("SET", key, value) for key, value in values.items()]
    assert ask_leader(cluster, writes) == [b"OK"] * len(writes)


def fill_cluster(
    cluster: RealCluster, *, prefix: str, count: int, value_bytes: int
) -> dict[str, bytes]:
    """Write `count` keys as `set_all` does, and return them."""
    value = b"v" * value_bytes
    written = {f"{prefix}:{number}": b"%d:" % number + value for number in range(count)}
    set_all(cluster, written)
    return written


def wait_for_log(node: ClusterNode, words: str) -> None:
    """Wait until the newest process has logged `words`; a thread writes the log with a delay."""
    node.cluster.wait_until(lambda: words in node.log_since_start(), f"{node.id} logs {words!r}")


def is_linked(node: ClusterNode, other: ClusterNode) -> bool:
    """Whether the log of `node` last reported its link to `other` as up."""
    told = re.findall(rf"peer_link_(up|down) node={other.id}\b", node.log_since_start())
    return told[-1:] == ["up"]


def wait_until_linked(cluster: RealCluster) -> None:
    """Wait for every link: nodes can agree before the followers have found each other."""
    pairs = list(itertools.permutations(cluster.nodes, 2))
    cluster.wait_until(lambda: all(is_linked(*pair) for pair in pairs), "all nodes are linked")
