"""Reserves disk space for the next snapshot, so that a node with a full disk can compact its log.

The reserve is the preallocated file `snapshots/reserve`. If free space is too low, a snapshot is
written into this file itself, so that neither the log nor another process can claim the space in
between.

Invariants: the file grows only while much more space is free, so it never fills the disk; space
that a snapshot used is reclaimed first; after a restart the file is either unchanged or absent.
"""

from __future__ import annotations

from raftkv.errors import DiskFullError
from raftkv.seams import Disk

RESERVE_NAME = "snapshots/reserve"
# The reserve uses at most 1/FREE_SHARE of the free space.
FREE_SHARE = 4
# Maximum growth per call, so that the worker stays available for other jobs.
STEP_BYTES = 64 * 1024 * 1024


class DiskReserve:
    """A preallocated file that reserves disk space for the next snapshot."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._lent_bytes = 0

    def size(self) -> int:
        """Return the size of the reserve in bytes."""
        if not self._disk.exists(RESERVE_NAME):
            return 0
        file = self._disk.open(RESERVE_NAME)
        try:
            return file.size()
        finally:
            file.close()

    def adjust(self, wanted_bytes: int, left_bytes: int) -> bool:
        """Move the reserve one step towards a target size. Blocks; run it on a worker.

        Args:
            wanted_bytes: The target size.
            left_bytes: Space to leave for the log, which does not count as free.

        Returns:
            Whether to call again right away.

        Raises:
            DiskFailedError: The node must stop.
        """
        if not wanted_bytes:
            self.release()
            return False
        size = self.size()
        free = self._disk.free_bytes() + size - left_bytes
        goal = min(wanted_bytes, max(size, free // FREE_SHARE))
        # A small difference is not worth resizing the file.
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
        """Grow the file to `goal` bytes; return whether there was enough space."""
        if not size:
            self.release()
        file = self._disk.open(RESERVE_NAME, create=not size)
        try:
            file.take(goal)
        except DiskFullError:
            # Another writer took the space first, or a quota applies.
            file.truncate(size)
            return False
        finally:
            file.close()
        return True

    def lend_as(self, name: str) -> bool:
        """Rename the reserve to `name` for a snapshot to overwrite; False if there is none."""
        size = self.size()
        if not size:
            return False
        self._lent_bytes = size
        self._disk.rename(RESERVE_NAME, name)
        return True

    def reclaim_unused(self) -> None:
        """Immediately re-reserve the part of the reserve that the snapshot did not use."""
        goal = min(self._lent_bytes, self._disk.free_bytes())
        if goal > 0:
            self._extend(0, goal)

    def restore(self, left_bytes: int) -> None:
        """Regrow the reserve that a snapshot used, once compaction has freed space. Blocks.

        Args:
            left_bytes: Space to leave for the log.

        Raises:
            DiskFailedError: The node must stop.
        """
        size = self.size()
        goal = min(self._lent_bytes, size + self._disk.free_bytes() - left_bytes)
        self._lent_bytes = 0
        if goal > size:
            self._extend(size, goal)

    def take_back(self, name: str) -> None:
        """Turn an abandoned snapshot file into the disk reserve, keeping its space allocated."""
        if self._disk.exists(name):
            self._disk.rename(name, RESERVE_NAME)
        self._lent_bytes = 0

    def release(self) -> None:
        """Delete the reserve, freeing its space."""
        if self._disk.exists(RESERVE_NAME):
            self._disk.remove(RESERVE_NAME)
