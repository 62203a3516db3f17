"""How recent the cluster's backup and archive are, stored as replicated state."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

# Stands for a time: only the cluster from whose data this one was made had such a report.
EXPECTED: Final = 1


class BackupKind(enum.IntEnum):
    """What `Opcode.BACKUP_DONE` reports, as a position in `BackupTimes`; part of the log format."""

    BACKUP = 0
    ARCHIVE = 1


class BackupTimes(NamedTuple):
    """The log times up to which the newest backup and the archive are complete; 0 for never."""

    backup_ms: int = 0
    archive_ms: int = 0

    def for_new_cluster(self) -> BackupTimes:
        """Forget the times, but not which tools have reported."""
        return BackupTimes(min(self.backup_ms, EXPECTED), min(self.archive_ms, EXPECTED))

    def reported(self) -> BackupTimes:
        """Return the times with 0 in place of `EXPECTED`."""
        return BackupTimes(*[0 if time_ms == EXPECTED else time_ms for time_ms in self])
