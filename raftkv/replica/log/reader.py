"""Reads old log entries back from the WAL, for followers that are far behind.

The engine keeps only the newest entries in memory, and requests others with `Ready.wanted`. The
main thread plans a read and the background worker performs it. The result goes into the next step,
where the engine checks whether it is still needed.

The same worker deletes segments, and runs its jobs in order, so a segment is never deleted under a
read that was planned earlier. A read that finds damage reports it, and ends without entries once
the files are repaired.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING

from raftkv.engine.ready import EntriesRead, LogEntry, WantedEntries
from raftkv.seams import Disk, Worker
from raftkv.storage.damage import damaged
from raftkv.types import Index

if TYPE_CHECKING:
    from raftkv.storage.wal import Wal
    from raftkv.storage.wal_reader import ReadJob


class LogReader:
    """Performs the WAL reads that the engine requests."""

    def __init__(
        self,
        *,
        disk: Disk,
        wal: Wal,
        background: Worker,
        deliver: Callable[[EntriesRead], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._disk = disk
        self._wal = wal
        self._background = background
        self._deliver = deliver
        self._fail = fail
        self._failed: list[Index] = []

    def start(self, wanted: Iterable[WantedEntries]) -> None:
        """Start the reads. The engine limits how many are in progress."""
        for first, last, bytes_max in wanted:
            job = self._wal.read_job(first, last, bytes_max)
            self._background.submit(job.run, partial(self._read, first, job))

    def retry(self) -> None:
        """End the failed reads, so that the engine asks again for what it still needs."""
        while self._failed:
            self._deliver(EntriesRead(self._failed.pop(), []))

    def _read(self, first: Index, job: ReadJob, outcome: list[LogEntry] | BaseException) -> None:
        if isinstance(outcome, BaseException):
            self._failed.append(first)
            self._fail(outcome)
        elif not outcome and first >= self._wal.retained_from():
            # Compaction did not remove it, so something outside the node did.
            self._failed.append(first)
            self._fail(damaged(self._disk, job.missing, 0, f"entry {first} is not in the WAL"))
        else:
            self._deliver(EntriesRead(first, outcome))
