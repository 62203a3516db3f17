"""Spikes of latency: how long the slowest took, second by second, for LATENCY.

Bounded: of each kind, the last seconds that had any. Owner: `slow_runs`.
"""

from __future__ import annotations

from collections import deque

# Limit: as many as Redis keeps of each kind.
_SECONDS_KEPT = 160


class _Kind:
    """Spikes of one kind.

    Attributes:
        seconds: Unix time and the longest of that second, in milliseconds.
        longest_ms: Of all since the last reset.
    """

    def __init__(self) -> None:
        self.seconds: deque[tuple[int, int]] = deque(maxlen=_SECONDS_KEPT)
        self.longest_ms = 0


class Spikes:
    """All kinds."""

    def __init__(self) -> None:
        """Start without any."""
        self._kinds: dict[str, _Kind] = {}

    def note(self, name: str, wall_seconds: int, taken_ms: int) -> None:
        """Note that something of a kind took so long."""
        kind = self._kinds.setdefault(name, _Kind())
        kind.longest_ms = max(kind.longest_ms, taken_ms)
        if kind.seconds and kind.seconds[-1][0] == wall_seconds:
            taken_ms = max(taken_ms, kind.seconds.pop()[1])
        kind.seconds.append((wall_seconds, taken_ms))

    def latest(self) -> list[tuple[str, int, int, int]]:
        """Return for each kind its name, the last second, its longest, and the longest of all."""
        return [(name, *kind.seconds[-1], kind.longest_ms) for name, kind in self._kinds.items()]

    def history(self, name: str) -> list[tuple[int, int]]:
        """Return the seconds of a kind and their longest, oldest first."""
        kind = self._kinds.get(name)
        return list(kind.seconds) if kind is not None else []

    def clear(self, names: list[str] | None = None) -> int:
        """Forget some kinds, or all; return how many there were."""
        chosen = list(self._kinds) if names is None else names
        return sum(self._kinds.pop(name, None) is not None for name in chosen)
