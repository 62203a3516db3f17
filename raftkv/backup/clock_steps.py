"""Finds the steps of the cluster's clock in a history, and the log times at which it showed a time.

Backups, manifests and entries hold log times, which only rise. People give and read wall times,
which a step skips or repeats.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Final, NamedTuple

from raftkv.backup.moments import Range, format_time
from raftkv.backup.offline.replay import Moment
from raftkv.backup.records import UNREADABLE
from raftkv.backup.s3.bucket import ColdObjectError
from raftkv.backup.source import Backup
from raftkv.engine.ready import KIND_COMMANDS
from raftkv.errors import ProtocolError
from raftkv.kv.apply.batch_codec import decode_batch
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state.wall_time import to_wall_time

# For up to this long before a step, the machines may already have shown the corrected time.
LEAD_MS: Final = 60_000


class Step(NamedTuple):
    """A change of the offset between log time and wall time, at the log time `at_ms`."""

    at_ms: int
    before_ms: int
    after_ms: int

    def __str__(self) -> str:
        direction = "back" if self.after_ms < self.before_ms else "forward"
        old, new = (format_time(self.at_ms + one) for one in (self.before_ms, self.after_ms))
        return f"the cluster's clock was set {direction} from {old} to {new}"


class Timeline(NamedTuple):
    """The offset with which a history begins, and its steps in order."""

    first_offset_ms: int
    steps: list[Step]

    @property
    def newest_offset_ms(self) -> int:
        return self.steps[-1].after_ms if self.steps else self.first_offset_ms

    def offset_at(self, time_ms: int) -> int:
        earlier = (one.after_ms for one in reversed(self.steps) if one.at_ms <= time_ms)
        return next(earlier, self.first_offset_ms)

    def in_wall_time(self, covered: Range) -> Range:
        first_ms, last_ms = (
            to_wall_time(one, self.offset_at(one)) for one in (covered.first_ms, covered.last_ms)
        )
        return covered._replace(first_ms=first_ms, last_ms=last_ms)

    def readings(self, moment: Moment) -> list[Moment]:
        """Return a moment in log time, once for each time that the clocks may have shown it."""
        wall_ms = moment.time_ms
        if wall_ms is None:
            return [moment]
        offsets = [self.first_offset_ms, *(one.after_ms for one in self.steps)]
        starts = [-math.inf, *(one.at_ms - LEAD_MS for one in self.steps)]
        ends = [*(one.at_ms for one in self.steps), math.inf]
        return [
            Moment(time_ms=wall_ms - offset_ms, offset_ms=offset_ms)
            for offset_ms, start_ms, end_ms in zip(offsets, starts, ends, strict=True)
            if start_ms <= wall_ms - offset_ms < end_ms
        ]

    def steps_near(self, wall_ms: int) -> list[Step]:
        """Return the steps that skip or repeat a wall time."""
        return [
            one
            for one in self.steps
            if min(one.before_ms, one.after_ms - LEAD_MS)
            <= wall_ms - one.at_ms
            < max(one.before_ms, one.after_ms)
        ]


def timeline_of(backups: Sequence[Backup]) -> Timeline:
    """Read the log after the newest backup, and between two backups whose clocks differ."""
    # A backup whose clock is unknown is damaged, so a restore replays the log across it.
    known = [(one, one.header.clock) for one in backups if one.header.clock is not None]
    offset_ms = known[0][1].wall_offset_ms if known else 0
    timeline = Timeline(offset_ms, [])
    for (backup, clock), following in zip_longest(known, known[1:]):
        changes: list[tuple[int, int]] = []
        if following is None:
            changes += _logged_offsets(backup, math.inf)
        elif following[1] != clock:
            successor, later = following
            changes += _logged_offsets(backup, successor.header.meta.index)
            # The step may lie in a gap.
            changes.append((later.wall_stepped_ms, later.wall_offset_ms))
        for at_ms, after_ms in changes:
            if after_ms != offset_ms:
                timeline.steps.append(Step(at_ms, offset_ms, after_ms))
                offset_ms = after_ms
    return timeline


def _logged_offsets(backup: Backup, last_index: float) -> Iterator[tuple[int, int]]:
    """Yield the log time and offset of each step after a backup. A replay reports any damage."""
    time_ms = backup.header.meta.log_time_ms
    with contextlib.suppress(*UNREADABLE, ColdObjectError, ProtocolError):
        for block in backup.blocks():
            for record, index, _ in block.entries:
                if index > last_index:
                    return
                if record[0] == KIND_COMMANDS:
                    batch = decode_batch(memoryview(record)[1:])
                    time_ms = max(time_ms, batch.log_time_ms)
                    for command in batch.commands:
                        match command:
                            case (Opcode.SET_WALL_OFFSET, int(offset_ms)):
                                yield time_ms, offset_ms
