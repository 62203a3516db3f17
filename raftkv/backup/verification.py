"""Reads every file of a history once, and finds out which of its moments can really be restored."""

from __future__ import annotations

import os
from typing import Final, NamedTuple

from raftkv.backup.log_replay import LogReplay, blocks_up_to
from raftkv.backup.moments import Range
from raftkv.backup.records import UNREADABLE
from raftkv.backup.source import Backup, BackupHistory
from raftkv.errors import RaftKvError

_SHORT_ITEMS_MAX: Final = 2_000_000


class ArchiveSegment(NamedTuple):
    """An intact backup, and its log up to the next one.

    Attributes:
        last_index: The last entry that can be restored.
        failure: Why the entry after it cannot; None if the segment is whole.
    """

    backup: Backup
    last_index: int
    range: Range
    failure: RaftKvError | None


class ArchiveVerdict(NamedTuple):
    """The segments of a history, oldest first, and everything that is wrong with its files."""

    segments: list[ArchiveSegment]
    problems: list[RaftKvError]

    @property
    def runs(self) -> list[ArchiveSegment]:
        """The segments joined wherever no gap separates them."""
        runs: list[ArchiveSegment] = []
        for one in self.segments:
            last = runs[-1] if runs else None
            if last and not last.failure and last.last_index == one.backup.header.meta.index:
                runs[-1] = one._replace(backup=last.backup, range=last.range.joined(one.range))
            else:
                runs.append(one)
        return runs


def verify_history(history: BackupHistory, *, replays: bool = False) -> ArchiveVerdict:
    """Check all checksums, and with `replays` also the state hashes.

    Without `replays`, data is loaded only to find the last good revision before damage.
    """
    problems = list(history.problems)
    segments: list[ArchiveSegment] = []
    # Newest first, because a segment ends at the next backup that is intact.
    for backup in reversed(history):
        successor = segments[-1].backup if segments else None
        if successor and successor.header.meta.index > backup.last_index:
            successor = None
        try:
            segment = _verify_segment(backup, successor, replays=replays)
            if not (segment.failure and history.has_expired(backup.header.meta.index)):
                segments.append(segment)
        except UNREADABLE as error:
            if not history.has_expired(backup.header.meta.index):
                problems.append(error)
    segments.reverse()
    return ArchiveVerdict(segments, [*problems, *(one.failure for one in segments if one.failure)])


def is_short(history: BackupHistory) -> bool:
    """Whether its files can be verified in seconds, in passing. A pipe cannot be read again."""
    if not all(os.path.isfile(one.name) for one in history):
        return False
    entries = history[-1].last_index - history[0].header.meta.index if history else 0
    return entries + sum(one.header.meta.keys for one in history) <= _SHORT_ITEMS_MAX


def _verify_segment(backup: Backup, successor: Backup | None, *, replays: bool) -> ArchiveSegment:
    meta = backup.header.meta
    index, revision, time_ms = backup.last_index, backup.until_revision, backup.until_ms
    if successor:
        end = successor.header.meta
        index, revision, time_ms = end.index, end.revision, end.log_time_ms
    failure = None
    if not replays:
        backup.verify()
    if replays or not _is_readable(backup, index):
        replay = LogReplay(backup)
        replay.run(index)
        if successor:
            replay.check(successor.header.meta.state_hash)
        if failure := replay.failure:
            index, revision, time_ms = replay.good
    return ArchiveSegment(
        backup, index, Range(meta.revision, revision, meta.log_time_ms, time_ms), failure
    )


def _is_readable(backup: Backup, last_index: int) -> bool:
    try:
        for _ in blocks_up_to(backup, last_index):
            pass
    except UNREADABLE:
        return False
    return True
