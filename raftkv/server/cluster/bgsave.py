"""Snapshots requested by SAVE and BGSAVE, and the time that LASTSAVE reports.

The replica skips a snapshot if the newest one is up to date. A client polling LASTSAVE would then
wait forever, so LASTSAVE reports when a snapshot was last known to be up to date.

Called only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.seams import Clock, Completion, Failure
from raftkv.server.ports import Replica


class SaveTracker:
    """Starts snapshots and records when one was last up to date."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        self._replica = replica
        self._clock = clock
        self._completed_ms = 0
        # The time of the newest snapshot when `completed` was called.
        self._saved_ms: int | None = None

    @property
    def last_ms(self) -> int:
        """Wall clock time at which a snapshot was last known to be up to date."""
        saved_ms = self._replica.status().saving.saved_ms
        # The later event need not have the higher time, since the clock may have been set back.
        return self._completed_ms if saved_ms == self._saved_ms else saved_ms

    def begin(self, completion: Completion | None = None) -> None:
        """Take a snapshot, and resolve `completion`, if given, with `OK` once it is written."""
        self._replica.snapshots.take(_Save(self, completion))

    def completed(self) -> None:
        """Record that the newest snapshot is up to date now."""
        self._completed_ms = self._clock.wall_ms()
        self._saved_ms = self._replica.status().saving.saved_ms


class _Save:
    """Receives the result of one snapshot request and passes it on to the client."""

    def __init__(self, saves: SaveTracker, completion: Completion | None) -> None:
        self._saves = saves
        self._completion = completion

    def resolve(self, results: Sequence[object]) -> None:
        self._saves.completed()
        if self._completion is not None:
            self._completion.resolve(["OK"])

    def fail(self, failure: Failure) -> None:
        if self._completion is not None:
            self._completion.fail(failure)
