"""How much of the disk is kept for the next snapshot, and when that is looked at.

The image of a store takes no more than its data counts for: `kv.state.memory_accounting` counts
more for each key and element than their frames in an image take, and so do history and sessions.

Owner: replica.compaction. Tests: tests/unit/replica/log/test_disk_reserve.py.
"""

from __future__ import annotations

from raftkv.config.schema import Limits
from raftkv.kv.store import KvStore

INTERVAL_MS = 10_000
# Between two steps towards a large reserve.
STEP_PAUSE_MS = 100
# What a lease with its keys counts for, and an image without any data.
_LEASE_BYTES = 500
_EMPTY_BYTES = 64 * 1024
# Segments that the log may still take beside the reserve: the next ones, and as many again.
_SEGMENTS_LEFT = 4


class ReserveSize:
    """Says how large the reserve shall be, now and then."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._next_ms = 0
        self.left_bytes = _SEGMENTS_LEFT * limits.wal_segment_bytes

    def due(self, now_ms: int) -> bool:
        """Whether it is time to look at the reserve."""
        return now_ms >= self._next_ms

    def wanted_bytes(self, store: KvStore, now_ms: int) -> int:
        """Return what the next snapshot may take; it is looked at again later."""
        self._next_ms = now_ms + INTERVAL_MS
        data = store.dataset_bytes + store.history.byte_count + store.session_bytes
        data += _LEASE_BYTES * store.lease_count + _EMPTY_BYTES
        # The log can still bring a segment when no other can be had.
        return min(data + self._limits.wal_segment_bytes, self._limits.disk_reserve_bytes_max)

    def go_on(self, now_ms: int) -> None:
        """The reserve is not yet as large as it was to be."""
        self._next_ms = now_ms + STEP_PAUSE_MS
