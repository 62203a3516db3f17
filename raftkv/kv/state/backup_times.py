"""How recent the cluster's backup and archive are, stored as replicated state."""

from __future__ import annotations

import enum
from typing import NamedTuple


class BackupKind(enum.IntEnum):
    """What `Opcode.BACKUP_DONE` reports, as a position in `BackupTimes`; part of the log format."""

    BACKUP = 0
    ARCHIVE = 1


class BackupTimes(NamedTuple):
    """The log times up to which the newest backup and the archive are complete; 0 for never."""

    backup_ms: int = 0
    archive_ms: int = 0
