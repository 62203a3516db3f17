"""Returns memory to the operating system after the store has shrunk, as by a flush.

Python returns only arenas of 1 MiB that are wholly empty, and every arena holds keys of all ages.
So a few thousand small objects that outlive the keys would keep all of them. Those that a node can
do without are dropped here; the others are stored in arrays or buffers.
"""

from __future__ import annotations

from collections.abc import Callable

from raftkv.kv.store import KvStore

SIZE_POLL_S = 0.5
# The store has shrunk if it has lost half of its greatest size, and at least this much.
SHRUNK_BYTES_MIN = 16 * 1024 * 1024


class MemoryRelease:
    """Watches the size of the store.

    Args:
        on_shrunk: Called first. Lazy free usually still holds the arenas then, so what is dropped
            now causes no pause.
        on_freed: Called once lazy free has finished.
    """

    def __init__(self, on_shrunk: Callable[[], None], on_freed: Callable[[], None]) -> None:
        self._on_shrunk = on_shrunk
        self._on_freed = on_freed
        self._peak_bytes = 0
        self._is_freeing = False

    def check(self, store: KvStore) -> None:
        """Call this every `SIZE_POLL_S`, between the replica's turns."""
        size = store.dataset.used + store.history.byte_count
        if size <= min(self._peak_bytes // 2, self._peak_bytes - SHRUNK_BYTES_MIN):
            self._peak_bytes = size
            self._is_freeing = True
            self._on_shrunk()
        self._peak_bytes = max(self._peak_bytes, size)
        if self._is_freeing and not store.status.is_viewed and not store.free_slice():
            self._is_freeing = False
            self._on_freed()
