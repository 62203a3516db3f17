"""Clients that were redirected after a change of leader, and are closed soon.

A client in Sentinel mode may have been sent here by a node that had not heard of the new
leader. It never follows MOVED, but asks again where the master is when its connection ends.
Not at once: closing a socket while more requests of a pipeline arrive would take the replies
with it that are under way, and the client would not know what became of them.
By then the client may be in the right place after all, so `service` looks before it closes.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections.abc import Hashable

from raftkv.seams import Clock

# Pause in its requests after which a client is closed, and the limit for one that goes on
# asking.
_QUIET_MS = 100
_PARTING_MS_MAX = 250


class Parting:
    """All such clients of one node.

    Attributes:
        streams: Their streams; when each was redirected first, and last.
    """

    def __init__(self, clock: Clock) -> None:
        """Start with nobody."""
        self.streams: dict[Hashable, tuple[int, int]] = {}
        self._clock = clock

    def redirected(self, stream: Hashable) -> None:
        """A client was told to ask another node."""
        now_ms = self._clock.now_ms()
        first_ms, _ = self.streams.get(stream, (now_ms, now_ms))
        self.streams[stream] = first_ms, now_ms

    def forget(self, stream: Hashable) -> None:
        """A client is gone already."""
        self.streams.pop(stream, None)

    def take_due(self, now_ms: int) -> set[Hashable]:
        """Return those that have stopped asking, or go on for too long, and forget them."""
        due = {
            stream
            for stream, (first_ms, last_ms) in self.streams.items()
            if now_ms - last_ms >= _QUIET_MS or now_ms - first_ms >= _PARTING_MS_MAX
        }
        for stream in due:
            del self.streams[stream]
        return due
