"""Moments of a cluster's history as text, and what a set of backups covers."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from raftkv.backup.source import Backup
from raftkv.replica.offline.replay import Moment

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


class Range(NamedTuple):
    """A part of the history in which every moment can be restored; both ends are included."""

    first_revision: int
    last_revision: int
    first_ms: int
    last_ms: int

    def __str__(self) -> str:
        revisions = f"revision {self.first_revision}"
        if self.last_revision > self.first_revision:
            revisions = f"revisions {self.first_revision} to {self.last_revision}"
        return f"{revisions}, from {format_time(self.first_ms)} to {format_time(self.last_ms)}"


def format_time(time_ms: int) -> str:
    """Format a Unix time in UTC, so that `--at` reads it back exactly."""
    try:
        time = _EPOCH + time_ms * _MILLISECOND
    except OverflowError:
        return f"{time_ms} ms after 1970"
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_moment(moment: Moment) -> str:
    """Describe a moment that has a revision or a time."""
    return f"revision {moment.revision}" if moment.time_ms is None else format_time(moment.time_ms)


def ranges_of(backups: Sequence[Backup]) -> list[Range]:
    """Return what the result of `open_backups` covers, oldest first, with gaps in between."""
    ranges: dict[int, Range] = {}
    for backup in backups:
        meta = backup.header.meta
        found = Range(meta.revision, backup.until_revision, meta.log_time_ms, backup.until_ms)
        # The backups of one span end at the same entry, and the oldest covers the others.
        first = ranges.get(backup.last_index, found)
        ranges[backup.last_index] = first._replace(
            last_revision=max(first.last_revision, found.last_revision),
            last_ms=max(first.last_ms, found.last_ms),
        )
    return list(ranges.values())
