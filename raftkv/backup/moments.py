"""Moments of a cluster's history as text, and what a set of backups covers."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from raftkv.backup.offline.replay import Moment
from raftkv.backup.source import Backup

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


class Range(NamedTuple):
    """A part of the history in which every moment can be restored; both ends are included.

    Its times are log times, until `Timeline.in_wall_time` translates them for display.
    """

    first_revision: int
    last_revision: int
    first_ms: int
    last_ms: int

    def joined(self, later: Range) -> Range:
        return self._replace(
            last_revision=max(self.last_revision, later.last_revision),
            last_ms=max(self.last_ms, later.last_ms),
        )

    def covers(self, moment: Moment) -> bool:
        if moment.revision is not None:
            return self.first_revision <= moment.revision <= self.last_revision
        return moment.time_ms is not None and self.first_ms <= moment.time_ms <= self.last_ms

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
    if moment.time_ms is None:
        return f"revision {moment.revision}"
    return format_time(moment.time_ms + moment.offset_ms)


def ranges_of(backups: Sequence[Backup]) -> list[Range]:
    """Return what backups cover if their files are intact, oldest first, with gaps in between."""
    ranges: dict[int, Range] = {}
    for backup in backups:
        meta = backup.header.meta
        found = Range(meta.revision, backup.until_revision, meta.log_time_ms, backup.until_ms)
        # The backups of one span end at the same entry, and the oldest covers the others.
        ranges[backup.last_index] = ranges.get(backup.last_index, found).joined(found)
    return list(ranges.values())
