"""The last messages and keyspace events of the log, for subscribers that come from another node.

A position names one of them on every node: the index of its log entry, and its number there.
Nothing here is replicated or stored. A node that restarts gets it back by replaying its log.
"""

from __future__ import annotations

from collections import deque
from typing import Final

# Limit: accounted size of what is kept.
RECENT_BYTES_MAX: Final = 32 * 1024 * 1024
_EVENT_BYTES: Final = 224
POSITIONS_PER_ENTRY: Final = 1 << 32

# Where an event is published. A keyspace event has one or both of the last two.
CHANNEL: Final = 1
SHARD_CHANNEL: Final = 2
KEYSPACE: Final = 4
KEYEVENT: Final = 8

# The channel and the message, or the stored key and the event's name; where; and the position.
type Event = tuple[bytes, bytes, int, int]


def end_of_entry(index: int) -> int:
    """Return the position after all events of a log entry."""
    return (index + 1) * POSITIONS_PER_ENTRY - 1


class RecentMessages:
    """A bounded ring of events, which knows how far back it is complete."""

    def __init__(self, position: int) -> None:
        """Keep the events after a position."""
        self._events: deque[Event] = deque()
        self._complete_after = position
        self._bytes = 0

    def add(self, event: Event) -> None:
        self._events.append(event)
        self._bytes += len(event[0]) + len(event[1]) + _EVENT_BYTES
        while self._bytes > RECENT_BYTES_MAX:
            subject, text, _, position = self._events.popleft()
            self._bytes -= len(subject) + len(text) + _EVENT_BYTES
            self.note_missing(position)

    def note_missing(self, position: int) -> None:
        """Record that an event up to this position is not kept."""
        self._complete_after = max(self._complete_after, position)

    def reaches(self, position: int) -> bool:
        """Whether all events after a position are kept."""
        return position >= self._complete_after

    def after(self, position: int) -> list[Event]:
        events = []
        for event in reversed(self._events):
            if event[3] <= position:
                break
            events.append(event)
        events.reverse()
        return events
