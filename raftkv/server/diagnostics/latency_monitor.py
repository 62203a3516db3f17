"""The samples behind LATENCY: the peak latency of each event, per second.

Only the most recent seconds with a sample are kept. `slowlog_sampler` supplies them.
"""

from __future__ import annotations

from collections import deque

# Limit: samples per event, as in Redis.
_SECONDS_KEPT = 160


class _Event:
    """The samples of one latency event.

    Attributes:
        seconds: Pairs of Unix time and that second's peak latency in milliseconds.
        longest_ms: The peak since the last reset.
    """

    def __init__(self) -> None:
        self.seconds: deque[tuple[int, int]] = deque(maxlen=_SECONDS_KEPT)
        self.longest_ms = 0


class LatencyMonitor:
    """The samples of all latency events, by name."""

    def __init__(self) -> None:
        self._events: dict[str, _Event] = {}

    def note(self, name: str, wall_seconds: int, taken_ms: int) -> None:
        """Record a latency sample for the event `name`."""
        event = self._events.setdefault(name, _Event())
        event.longest_ms = max(event.longest_ms, taken_ms)
        if event.seconds and event.seconds[-1][0] == wall_seconds:
            taken_ms = max(taken_ms, event.seconds.pop()[1])
        event.seconds.append((wall_seconds, taken_ms))

    def latest(self) -> list[tuple[str, int, int, int]]:
        """Return each event's name, latest sample time, latest latency and all-time maximum."""
        return [
            (name, *event.seconds[-1], event.longest_ms) for name, event in self._events.items()
        ]

    def history(self, name: str) -> list[tuple[int, int]]:
        """Return an event's samples, oldest first."""
        event = self._events.get(name)
        return list(event.seconds) if event is not None else []

    def clear(self, names: list[str] | None = None) -> int:
        """Delete the named events, or all; return how many existed."""
        chosen = list(self._events) if names is None else names
        return sum(self._events.pop(name, None) is not None for name in chosen)
