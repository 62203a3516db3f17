"""Computes how much disk space to reserve for the next snapshot, and how often to check.

A snapshot is never larger than the store's accounted size: `kv.state.memory.memory_accounting`
counts more per key and element than their encoding takes, and the same holds for history and
sessions.
"""

from __future__ import annotations

from raftkv.config.schema import Limits
from raftkv.kv.store import KvStore

INTERVAL_MS = 10_000
# Pause between two steps when a large reserve is grown.
STEP_PAUSE_MS = 100
# Bytes counted for a lease with its keys, and for an empty snapshot.
_LEASE_BYTES = 500
_EMPTY_BYTES = 64 * 1024
# WAL segments that must still fit beside the reserve: twice the number that the log needs next.
_SEGMENTS_LEFT = 4


def store_bytes(store: KvStore) -> int:
    """Return the accounted size of everything large that a snapshot of the store holds."""
    data = store.dataset.used + store.history.byte_count + store.status.session_bytes
    return data + _LEASE_BYTES * store.status.lease_count


class ReserveSize:
    """Periodically computes how much disk space to reserve for the next snapshot."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._next_ms = 0
        self.left_bytes = _SEGMENTS_LEFT * limits.wal_segment_bytes

    def due(self, now_ms: int) -> bool:
        """Whether it is time to check the reserve."""
        return now_ms >= self._next_ms

    def wanted_bytes(self, store: KvStore, now_ms: int) -> int:
        """Return an upper bound on the size of the next snapshot, and schedule the next check."""
        self._next_ms = now_ms + INTERVAL_MS
        data = store_bytes(store) + _EMPTY_BYTES
        # The data can still grow by one segment after the disk has filled up.
        return min(data + self._limits.wal_segment_bytes, self._limits.disk_reserve_bytes_max)

    def go_on(self, now_ms: int) -> None:
        """Schedule the next check soon, because the reserve has not reached its target."""
        self._next_ms = now_ms + STEP_PAUSE_MS
