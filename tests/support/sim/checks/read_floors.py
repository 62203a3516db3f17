"""Tracks what clients have seen, which is the minimum that later reads must see.

A reply exposes everything that was applied at that time. A later linearizable read must see at
least that, and a bounded read at least what was exposed longer ago than its bound.
"""

from __future__ import annotations

from bisect import bisect_right

from tests.support.sim.world import World


class Floors:
    """The highest index exposed to any client, over time."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._times_ms: list[float] = [float("-inf")]
        self._indexes: list[int] = [0]

    def note(self, index: int) -> None:
        """Record a reply from a store that had applied `index`."""
        if index > self._indexes[-1]:
            self._times_ms.append(self._world.now_ms)
            self._indexes.append(index)

    @property
    def now(self) -> int:
        """The index that a linearizable read starting now must see."""
        return self._indexes[-1]

    def at(self, time_ms: float) -> int:
        """Return the highest index exposed at or before `time_ms`."""
        return self._indexes[bisect_right(self._times_ms, time_ms) - 1]
