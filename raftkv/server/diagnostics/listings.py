"""Builds long client lists in slices, so that other clients are served meanwhile.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from raftkv.server.clients.flush_queue import FlushQueue

# Limit: clients per slice, which then takes about 5 ms.
SLICE_CLIENTS: Final = 500


class Listings:
    """A queue of generators that yield between slices.

    One runs at a time, so only one unfinished list takes memory.
    """

    def __init__(self, flush_queue: FlushQueue) -> None:
        self._flush_queue = flush_queue
        self._queue: deque[Iterator[None]] = deque()
        self._is_scheduled = False

    def start(self, listing: Iterator[None]) -> None:
        """Queue a listing; if it is the only one, run its first slice now."""
        self._queue.append(listing)
        if len(self._queue) == 1:
            self.tick()

    def tick(self) -> None:
        if self._queue and not self._is_scheduled:
            self._run_slice()

    def _run_slice(self) -> None:
        self._is_scheduled = False
        if next(self._queue[0], True):
            self._queue.popleft()
            self._flush_queue.flush_soon()
        if self._queue:
            self._is_scheduled = self._flush_queue.call_soon(self._run_slice) is not None
