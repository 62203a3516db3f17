"""The last messages and keyspace events of the log, for subscribers that come from another node.

A position names one of them on every node: the index of its log entry, and its number there.
Nothing here is replicated or stored. A node that restarts gets it back by replaying its log.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Final

# Limit: accounted size of what is kept.
RECENT_BYTES_MAX: Final = 32 * 1024 * 1024
# The same for the channels of older events, which are kept without their messages.
_DROPPED_BYTES_MAX: Final = 4 * 1024 * 1024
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
    """A bounded ring of events, which knows how far back it is complete.

    It remembers the channels of the events that it has dropped, so that one application's flood
    of messages does not cost the subscribers of other channels their resumption.

    Attributes:
        complete_after: All events after this position are kept.
    """

    def __init__(self, position: int) -> None:
        """Keep the events after a position."""
        self._events: deque[Event] = deque()
        self.complete_after = self._known_after = position
        # The last position of each subject, event name and kind that was dropped, oldest first.
        self._dropped: OrderedDict[tuple[bytes, bytes, int], int] = OrderedDict()
        self._bytes = self._dropped_bytes = 0

    def add(self, event: Event) -> None:
        self._events.append(event)
        self._bytes += len(event[0]) + len(event[1]) + _EVENT_BYTES
        while self._bytes > RECENT_BYTES_MAX:
            subject, text, kind, position = self._events.popleft()
            self._bytes -= len(subject) + len(text) + _EVENT_BYTES
            self._note_dropped((subject, text if kind > SHARD_CHANNEL else b"", kind), position)

    def _note_dropped(self, name: tuple[bytes, bytes, int], position: int) -> None:
        self.complete_after = max(self.complete_after, position)
        if self._dropped.pop(name, None) is None:
            self._dropped_bytes += len(name[0]) + _EVENT_BYTES
        self._dropped[name] = position
        while self._dropped_bytes > _DROPPED_BYTES_MAX:
            oldest, position = self._dropped.popitem(last=False)
            self._dropped_bytes -= len(oldest[0]) + _EVENT_BYTES
            self.note_missing(position)

    def note_missing(self, position: int) -> None:
        """Record that an event up to this position is not known at all."""
        self._known_after = max(self._known_after, position)
        self.complete_after = max(self.complete_after, position)

    def dropped_after(self, position: int) -> list[Event] | None:
        """Return one empty event for each channel that lacks some after a position, if known."""
        if position < self._known_after:
            return None
        events = []
        for name, last in reversed(self._dropped.items()):
            if last <= position:
                break
            events.append((name[0], name[1], name[2], last))
        return events

    def after(self, position: int) -> list[Event]:
        events = []
        for event in reversed(self._events):
            if event[3] <= position:
                break
            events.append(event)
        events.reverse()
        return events
