"""How long things take on a node, as histograms.

Owns the bounds and the counts; a few readings of a clock and searches a batch, nothing a
command.

Who calls: the replica, through `replica.ports.Stopwatch`; its sync worker; `observe.loop_lag`.
`observe.prometheus_metrics` and `observe.reports` read.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from typing import Final

# Upper bounds, in milliseconds; what takes longer has a place of its own behind the last.
BOUNDS_MS: Final = (
    0.2, 0.3, 0.5, 0.7, 1.0, 1.5, 2.0, 3.0, 5.0, 7.0, 10.0, 15.0, 20.0, 30.0, 50.0, 70.0,
    100.0, 150.0, 200.0, 300.0, 500.0, 700.0, 1000.0, 2000.0, 5000.0,
)  # fmt: skip
_BOUNDS_S: Final = tuple(bound / 1000 for bound in BOUNDS_MS)


class Latencies:
    """One histogram.

    Attributes:
        bounds_ms: `BOUNDS_MS`.
        counts: How many ended within each bound and above the one before.
        sum_s: All their times together.
    """

    bounds_ms: Final = BOUNDS_MS

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_MS) + 1)
        self.sum_s = 0.0

    def begin(self) -> float:
        """Return the time now."""
        return time.perf_counter()

    def end(self, begun_s: float, clients: int) -> None:
        """Count what ends now, once for each client who waited for it."""
        self.count(time.perf_counter() - begun_s, clients)

    def count(self, taken_s: float, times: int = 1) -> None:
        """Count a time that somebody else has measured."""
        self.counts[bisect_left(_BOUNDS_S, taken_s)] += times
        self.sum_s += taken_s * times


class Timings:
    """All histograms of a node; `observe.prometheus_metrics` says what each one means."""

    def __init__(self) -> None:
        self.write = Latencies()
        self.read = Latencies()
        self.commit = Latencies()
        self.apply = Latencies()
        self.sync = Latencies()
        self.loop_lag = Latencies()
