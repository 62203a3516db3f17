"""Space that is kept for the next snapshot, because that is what frees log on a full disk.

Owns the file `snapshots/reserve`. Its blocks are taken and hold nothing. A snapshot that
finds too little space is written into this very file, so that neither the log nor another
process can take the space in between.

Invariant: the file grows only while far more than it takes is free, and never fills a
disk; what a snapshot has used of it is taken again first of all. Whoever starts finds it
as it was, or not at all.

Who calls: `storage.snapshots`, and `replica.log.disk_reserve` on a worker.
"""

from __future__ import annotations

from raftkv.errors import DiskFullError
from raftkv.seams import Disk

RESERVE_NAME = "snapshots/reserve"
# Of what is free, the reserve takes one part in so many at most.
FREE_SHARE = 4
# Limit: what is taken at once, because the worker has other things to do.
STEP_BYTES = 64 * 1024 * 1024


class DiskReserve:
    """The reserve of one data directory."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._lent_bytes = 0

    def size(self) -> int:
        """How much is kept, in bytes."""
        if not self._disk.exists(RESERVE_NAME):
            return 0
        file = self._disk.open(RESERVE_NAME)
        try:
            return file.size()
        finally:
            file.close()

    def adjust(self, wanted_bytes: int, left_bytes: int) -> bool:
        """Bring the reserve nearer to a size. Blocks; run it on a worker.

        Args:
            wanted_bytes: What it should be.
            left_bytes: Free space that the log needs anyway, and is not counted as free.

        Returns:
            Whether there is more to be done at once.

        Raises:
            DiskFailedError: The node must stop.
        """
        if not wanted_bytes:
            self.give_up()
            return False
        size = self.size()
        free = self._disk.free_bytes() + size - left_bytes
        goal = min(wanted_bytes, max(size, free // FREE_SHARE))
        # A little more or less is not worth a change of the file.
        if goal <= 0 or size * 7 // 8 <= goal <= size * 9 // 8:
            return False
        if goal < size:
            file = self._disk.open(RESERVE_NAME)
            file.truncate(goal)
            file.close()
            return False
        step = min(goal, size + STEP_BYTES)
        return self._extend(size, step) and step < goal

    def _extend(self, size: int, goal: int) -> bool:
        """Let the file grow; returns whether there was space."""
        if not size:
            self.give_up()
        file = self._disk.open(RESERVE_NAME, create=not size)
        try:
            file.take(goal)
        except DiskFullError:
            # Somebody was faster, or has a quota.
            file.truncate(size)
            return False
        finally:
            file.close()
        return True

    def hand_over(self, name: str) -> bool:
        """Let the reserve have another name, for a file that is written into its space."""
        size = self.size()
        if not size:
            return False
        self._lent_bytes = size
        self._disk.rename(RESERVE_NAME, name)
        return True

    def keep_rest(self) -> None:
        """Take at once what a snapshot has left of the reserve, before anybody else does."""
        goal = min(self._lent_bytes, self._disk.free_bytes())
        if goal > 0:
            self._extend(0, goal)

    def restore(self, left_bytes: int) -> None:
        """Take again what a snapshot was given, now that it has freed something. Blocks.

        Args:
            left_bytes: Free space that the log needs first.

        Raises:
            DiskFailedError: The node must stop.
        """
        size = self.size()
        goal = min(self._lent_bytes, size + self._disk.free_bytes() - left_bytes)
        self._lent_bytes = 0
        if goal > size:
            self._extend(size, goal)

    def take_back(self, name: str) -> None:
        """Keep the space of a file that is not wanted any more."""
        self._disk.rename(name, RESERVE_NAME)
        self._lent_bytes = 0

    def give_up(self) -> None:
        """Let everybody have the space."""
        if self._disk.exists(RESERVE_NAME):
            self._disk.remove(RESERVE_NAME)
