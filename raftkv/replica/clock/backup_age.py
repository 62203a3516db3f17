"""The warnings about a backup or an archive that is older than `[backup]` allows.

Their texts name the limit and not the age, so that those of all nodes are equal and shown once. A
report `is_expected` once this cluster, or the one from whose data it was made, has had one.
"""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import BackupConfig
from raftkv.kv.catalog import cluster_version
from raftkv.types import duration_text

NEVER: Final = -1


def age_ms(time_ms: int, present_ms: int) -> int:
    """Return the time since a reported log time, or `NEVER` if that is 0."""
    return max(0, present_ms - time_ms) if time_ms else NEVER


def backup_warning(
    passed_ms: int, config: BackupConfig, version: int, *, is_expected: bool = False
) -> str:
    """Return the warning about the newest backup at this cluster version, or an empty string."""
    if passed_ms == NEVER and not (config.warn_if_none or is_expected):
        return ""
    late = "the last backup is older than {} (backup.age_seconds_max)"
    return _warning(passed_ms, config.age_seconds_max, version, "backup", late, "create")


def archive_warning(
    passed_ms: int, config: BackupConfig, version: int, *, is_expected: bool = False
) -> str:
    """Return the warning about the archive at this cluster version, or an empty string."""
    if passed_ms == NEVER and not (config.warn_if_none or is_expected):
        return ""
    late = "the archive is more than {} behind (backup.archive_lag_seconds_max)"
    return _warning(passed_ms, config.archive_lag_seconds_max, version, "archive", late, "follow")


def _warning(passed_ms: int, max_s: int, version: int, what: str, late: str, tool: str) -> str:
    # A node that has applied nothing cannot tell.
    if not max_s or version == cluster_version.UNKNOWN or 0 <= passed_ms <= max_s * 1000:
        return ""
    if version < cluster_version.BACKUP_TIMES:
        return f"no {what} can be recorded until all members are upgraded: finish the upgrade"
    never = f"no {what} of this cluster is recorded"
    cause = never if passed_ms == NEVER else late.format(duration_text(max_s))
    return f"{cause}: check the job that runs `raftkv backup {tool}`"
