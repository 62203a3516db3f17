"""Latency histograms of a node.

Recording costs a few clock reads and bisections per batch, and nothing per command. The replica
records through `replica.ports.Stopwatch` and from its sync worker.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from typing import Final

# Upper bucket bounds in milliseconds; one more bucket holds everything slower.
BOUNDS_MS: Final[tuple[float, ...]] = (
    0.2, 0.3, 0.5, 0.7, 1.0, 1.5, 2.0, 3.0, 5.0, 7.0, 10.0, 15.0, 20.0, 30.0, 50.0, 70.0,
    100.0, 150.0, 200.0, 300.0, 500.0, 700.0, 1000.0, 2000.0, 5000.0,
)  # fmt: skip
_BOUNDS_S: Final = tuple(bound / 1000 for bound in BOUNDS_MS)


class Latencies:
    """One latency histogram.

    Attributes:
        bounds_ms: `BOUNDS_MS`.
        counts: Observations per bucket, not cumulative.
        sum_s: Sum of all observations, in seconds.
    """

    bounds_ms: Final = BOUNDS_MS

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_MS) + 1)
        self.sum_s = 0.0

    # Returns the start time to pass to `end`.
    def begin(self) -> float:
        return time.perf_counter()

    def end(self, begun_s: float, clients: int) -> None:
        """Record the time elapsed since `begun_s`, as one sample for each client that waited."""
        taken_s = time.perf_counter() - begun_s
        self.counts[bisect_left(_BOUNDS_S, taken_s)] += clients
        self.sum_s += taken_s * clients

    def count(self, taken_s: float, times: int = 1) -> None:
        """Record a duration measured by the caller."""
        self.counts[bisect_left(_BOUNDS_S, taken_s)] += times
        self.sum_s += taken_s * times


class Timings:
    """All histograms of a node; `observe.prometheus_metrics` describes each one."""

    def __init__(self) -> None:
        self.write = Latencies()
        self.read = Latencies()
        self.commit = Latencies()
        self.apply = Latencies()
        self.sync = Latencies()
        self.loop_lag = Latencies()
