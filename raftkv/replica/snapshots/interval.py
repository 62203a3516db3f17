"""Computes how much new log makes a snapshot due (ADR 64).

A snapshot costs as much as the store holds, so the log between two of them grows with the store.
That keeps the cost of a write constant. The interval is never below `limits.snapshot_log_bytes`;
above it, it is bounded by the time to replay the log and by the free disk space.

A few bytes of log may take seconds to apply, so there is also an interval of measured apply time.
It follows the measured cost of a snapshot (ADR 89).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from raftkv.config.schema import Limits

# Replay takes time for each revision and each entry, however few bytes they have. So a log counts
# as at least this many bytes for each.
REVISION_BYTES = 100
ENTRY_BYTES = 1000
# About how much of a store is written or loaded in a millisecond of processor time.
SNAPSHOT_BYTES_PER_MS = 100_000
# Limit: applying may take this multiple of that estimate before a snapshot is due.
REPLAY_SHARE = 4
# Stands for the apply time of a log that a shutdown snapshot let the node skip.
UNKNOWN_REPLAY_MS = 1 << 40


class UncoveredLog(NamedTuple):
    """The log after the newest snapshot, which a restart replays."""

    size_bytes: int
    entries: int
    revisions: int


def interval_ms(limits: Limits, store_bytes: int, encoded_bytes_per_ms: int) -> int:
    """Return the apply time after which a snapshot is due."""
    interval = REPLAY_SHARE * store_bytes // SNAPSHOT_BYTES_PER_MS
    if limits.snapshot_replay_percent:
        encoding_ms = store_bytes // encoded_bytes_per_ms
        interval = min(interval, encoding_ms * limits.snapshot_replay_percent // 100)
    return max(limits.snapshot_replay_ms, interval)


def shortens_restart(limits: Limits, store_bytes: int, replay_ms: int) -> bool:
    """Whether a log that took `replay_ms` to apply is worth a snapshot at shutdown."""
    return replay_ms >= max(limits.snapshot_replay_ms // 2, store_bytes // SNAPSHOT_BYTES_PER_MS)


def interval_bytes(
    limits: Limits, store_bytes: int, log: UncoveredLog, free_bytes: Callable[[], int]
) -> int:
    """Return the bytes of log after which a snapshot is due.

    Args:
        limits: Has the least interval, and the percentage.
        store_bytes: An upper bound on the size of a snapshot taken now.
        log: Shows how many entries and revisions to expect for each byte.
        free_bytes: Returns the free disk space; not called for a small store.
    """
    interval = store_bytes * limits.snapshot_log_percent // 100
    replay_bytes = log.revisions * REVISION_BYTES + log.entries * ENTRY_BYTES
    if replay_bytes > log.size_bytes:
        interval = interval * log.size_bytes // replay_bytes
    if interval > limits.snapshot_log_bytes:
        # Leave room for the snapshot, and for as much log again while it is written.
        interval = min(interval, free_bytes() - store_bytes)
    return max(interval, limits.snapshot_log_bytes)
