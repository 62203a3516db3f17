"""Snapshots of this node that its clients ask for, in the words of Redis: SAVE and BGSAVE.

The replica writes none where the newest holds everything already. Whoever waits for a later
LASTSAVE would wait for ever then, so what counts is when it was last known that nothing is missing.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.seams import Clock, Failure, Slot
from raftkv.server.ports import Replica


class Saves:
    """Begins snapshots, and remembers when one was known to hold everything."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        """Start without any."""
        self._replica = replica
        self._clock = clock
        self._answered_ms = 0

    @property
    def last_ms(self) -> int:
        """Wall clock time at which a snapshot last held everything."""
        return max(self._answered_ms, self._replica.status().saving.saved_ms)

    def begin(self, slot: Slot | None = None) -> None:
        """Take a snapshot; a slot is told `OK` when it is written."""
        self._replica.take_snapshot(_Save(self, slot))

    def answered(self) -> None:
        """Note that a snapshot holds everything now."""
        self._answered_ms = self._clock.wall_ms()


class _Save:
    """Takes the answer of the replica."""

    def __init__(self, saves: Saves, slot: Slot | None) -> None:
        self._saves = saves
        self._slot = slot

    def resolve(self, results: Sequence[object]) -> None:
        """Pass on that it is written."""
        self._saves.answered()
        if self._slot is not None:
            self._slot.resolve(["OK"])

    def fail(self, failure: Failure) -> None:
        """Pass on why there is none."""
        if self._slot is not None:
            self._slot.fail(failure)
