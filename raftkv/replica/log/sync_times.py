"""Measures how long the syncs of the log take."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from statistics import median_low
from typing import Final

from raftkv.seams import Clock

_SAMPLES: Final = 5


class SyncTimes:
    """The durations of the latest syncs, and of the one that is running.

    A sync ends on the thread that runs it, so a busy event loop does not look like a slow disk.
    That thread only sets `_ended_ms`.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._latest: deque[int] = deque(maxlen=_SAMPLES)
        self._begun_ms = 0
        self._ended_ms: int | None = 0

    def begin(self) -> None:
        """Record that a sync is submitted."""
        self._begun_ms, self._ended_ms = self._clock.now_ms(), None

    def run(self, sync: Callable[[], object]) -> None:
        """Run the submitted sync, on any thread."""
        sync()
        self._ended_ms = self._clock.now_ms()

    def finish(self) -> int:
        """Count the sync that has run, and return when it ended."""
        self._ended_ms = ended_ms = self._ended_ms or self._begun_ms
        self._latest.append(ended_ms - self._begun_ms)
        return ended_ms

    def running_ms(self, now_ms: int) -> int:
        """Return how long the running sync has taken so far, or 0."""
        return now_ms - self._begun_ms if self._ended_ms is None else 0

    @property
    def latest_ms(self) -> int:
        """The duration of the last completed sync, or 0."""
        return self._latest[-1] if self._latest else 0

    @property
    def typical_ms(self) -> int:
        """The median of the latest syncs, or 0."""
        return median_low(self._latest) if self._latest else 0
