"""Sets the wall clocks of real processes with libfaketime; their monotonic clocks stay real."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.support.cluster.processes import ClusterNode, RealCluster


def _library() -> Path:
    found = sorted(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    if not found:
        pytest.skip("libfaketime is not installed")
    return found[0]


class WallClock:
    """The wall clock of one machine, which a test may set while its processes run.

    Attributes:
        environment: The variables that make a process read this clock.
    """

    def __init__(self, file: Path, error_s: int = 0) -> None:
        self._file = file
        self.environment = {
            "LD_PRELOAD": str(_library()),
            "FAKETIME_TIMESTAMP_FILE": str(file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
        }
        self.set(error_s)

    def set(self, error_s: int) -> None:
        """Put the clock so far ahead of the real time."""
        self._error_s = error_s
        # A process must never read half of the file.
        new = self._file.with_suffix(".new")
        new.write_text(f"{error_s:+d}\n")
        new.replace(self._file)

    def now_s(self) -> float:
        return time.time_ns() / 1e9 + self._error_s


class WallClocks:
    """Gives each node of a cluster its own `WallClock`; create it before the nodes start."""

    def __init__(self, cluster: RealCluster, error_s: int = 0) -> None:
        self._cluster = cluster
        self._clocks = {
            node.id: WallClock(cluster.directory / f"{node.id}.faketime", error_s)
            for node in cluster.nodes
        }
        for node in cluster.nodes:
            node.environment |= self[node].environment

    def __getitem__(self, node: ClusterNode) -> WallClock:
        return self._clocks[node.id]

    def correct(self, error_s: int) -> None:
        """Set all clocks, and wait until every running node reports that the cluster agrees."""
        for clock in self._clocks.values():
            clock.set(error_s)

        def has_followed() -> bool:
            statuses = [node.status() for node in self._cluster.running]
            return all(one and abs(one["clock_error_ms"]) < 1000 for one in statuses)

        self._cluster.wait_until(has_followed, "the cluster's time follows the clocks")
