"""Incremental syncing of large files while they are written.

Syncing a large file only at the end flushes all of it at once, and the WAL syncs that clients wait
for queue up after it. A new 16 MiB segment delays a typical 2 ms sync to 20 ms; in steps of 1 MiB,
to 5 ms. The steps take longer in total than one sync, so they pay off on a worker, but not where
the log itself is waiting.
"""

from __future__ import annotations

from raftkv.errors import DiskFullError, NoSpaceAtSyncError
from raftkv.seams import DiskFile

# Maximum unsynced data in a growing file.
UNSYNCED_BYTES_MAX = 1024 * 1024


def sync_disposable(file: DiskFile) -> None:
    """Sync a file that nothing depends on yet, so that lack of space is not fatal. Blocks.

    After an error the content cannot be trusted: delete the file, or rewrite all of it.

    Raises:
        DiskFullError: The file system had no space for data that it had accepted.
        DiskFailedError: The node must stop.
    """
    try:
        file.sync()
    except NoSpaceAtSyncError as error:
        raise DiskFullError(str(error)) from error


class IncrementalSync:
    """Syncs a file periodically while it is written, so that the final sync is short."""

    def __init__(self, file: DiskFile) -> None:
        self._file = file
        self._unsynced_bytes = 0

    def note_written(self, size: int) -> None:
        """Count `size` written bytes, and sync if enough have accumulated. Blocks.

        Raises:
            DiskFullError: See `sync_disposable`.
            DiskFailedError: The node must stop.
        """
        self._unsynced_bytes += size
        if self._unsynced_bytes >= UNSYNCED_BYTES_MAX:
            self._unsynced_bytes = 0
            sync_disposable(self._file)


def allocate_in_steps(file: DiskFile, wanted: int) -> None:
    """Durably fill an empty file with `wanted` zero bytes, syncing in steps. Blocks.

    Raises:
        DiskFullError: There is too little space; the file may have grown.
        DiskFailedError: The node must stop.
    """
    size = 0
    while size < wanted:
        size = min(size + UNSYNCED_BYTES_MAX, wanted)
        file.allocate(size)
        sync_disposable(file)
