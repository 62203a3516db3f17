"""Disconnects clients shortly after they were redirected following a leader change.

A Sentinel client may have been sent here by a node that did not yet know the new leader. Such a
client never follows MOVED, but it looks up the master again when its connection closes.

The close is delayed: closing a socket while pipelined requests are still arriving would discard
replies in transit, leaving the client unsure of their outcome. This node may have become the
leader by then, so `service` checks again before it closes.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Hashable

from raftkv.seams import Clock

# A client is closed after this much silence, or after the maximum delay if it keeps sending.
_QUIET_MS = 100
_DELAY_MS_MAX = 250


class RedirectedClients:
    """The redirected clients that are waiting to be closed.

    Attributes:
        pipelines: Times of the first and the last redirect, by pipeline.
    """

    def __init__(self, clock: Clock) -> None:
        self.pipelines: dict[Hashable, tuple[int, int]] = {}
        self._clock = clock

    def redirected(self, pipeline: Hashable) -> None:
        """Record that a client received MOVED."""
        now_ms = self._clock.now_ms()
        first_ms, _ = self.pipelines.get(pipeline, (now_ms, now_ms))
        self.pipelines[pipeline] = first_ms, now_ms

    def forget(self, pipeline: Hashable) -> None:
        """Drop a client that has already disconnected."""
        self.pipelines.pop(pipeline, None)

    def take_due(self, now_ms: int) -> set[Hashable]:
        """Remove and return the clients that have stopped sending or reached the maximum delay."""
        due = {
            pipeline
            for pipeline, (first_ms, last_ms) in self.pipelines.items()
            if now_ms - last_ms >= _QUIET_MS or now_ms - first_ms >= _DELAY_MS_MAX
        }
        for pipeline in due:
            del self.pipelines[pipeline]
        return due
