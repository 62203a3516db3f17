"""Queues the keyspace events and the messages of applied commands for this node's subscribers.

The store records keyspace events only while the flags enable some, and the node has subscribers or
may have to resume some. The queue is not replicated, so no result may depend on it. It outlives a
store that a snapshot replaces.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.config.event_flags import parse_event_flags
from raftkv.kv.state.entries import DEADLINE, Entry, own_deadline
from raftkv.kv.state.local.recent_messages import (
    KEYEVENT,
    KEYSPACE,
    POSITIONS_PER_ENTRY,
    Event,
    RecentMessages,
    end_of_entry,
)
from raftkv.kv.state.system.settings import Settings, event_flags, logs_messages

# Limit: accounted size of the events that wait for delivery. Further ones are dropped.
QUEUED_BYTES_MAX: Final = 64 * 1024 * 1024
# Messages may take this many times as much: a single one can be as large as a request.
_MESSAGE_FACTOR: Final = 4
# Accounted size of an event besides its key and name.
_EVENT_BYTES: Final = 128


class EventQueue:
    """Decides which events are enabled, and holds them until the server takes them.

    Attributes:
        flags: The flags of the last batch that was recorded.
        events: Those that wait for delivery, oldest first.
        queued_bytes: Their accounted size.
        recent: Those that were taken; None unless `durable-pubsub` is on.
        settings: The settings that `recent` follows.
        has_gap: Subscribers have missed something while that was on; the server resets it.
        lacks_events: The same while it was off, when only keyspace events are queued.
        dropped: Events that did not fit; the server resets it.
        failure: An unexpected exception that lost a command's events; the server resets it.
    """

    def __init__(self, has_subscribers: Callable[[], bool] | None = None) -> None:
        """Without `has_subscribers`, no server takes the events; they go to `recent` at once."""
        self.flags: frozenset[str] = frozenset()
        self.events: deque[Event] = deque()
        self.recent: RecentMessages | None = None
        self.settings: Settings = {}
        self.has_gap = False
        self.lacks_events = False
        self.dropped = 0
        self.failure: Exception | None = None
        self._has_subscribers = has_subscribers
        self.queued_bytes = 0
        self._final_count = self._position = self._kind = 0

    def begin_batch(self, settings: Settings) -> bool:
        """Return whether the keyspace events of the next batch must be recorded."""
        text = event_flags(settings)
        self._kind = KEYSPACE * ("K" in text) | KEYEVENT * ("E" in text)
        if not self._kind:
            return False
        if self.recent is None and (self._has_subscribers is None or not self._has_subscribers()):
            return False
        self.flags = parse_event_flags(text)
        return True

    def end_batch(self, index: int, settings: Settings) -> None:
        """Follow a change of `durable-pubsub`."""
        if self._has_subscribers is None:
            while self.events:
                self.take()
        if settings is self.settings:
            return
        self.settings = settings
        if not logs_messages(settings):
            self.recent = None
        elif self.recent is None:
            self.recent = RecentMessages(end_of_entry(index))

    def skip_to(self, index: int, settings: Settings) -> None:
        """Continue after a snapshot, which holds no messages."""
        self._position = end_of_entry(index)
        self._note_gap()
        self.end_batch(index, settings)
        self._note_gap()

    def begin_entry(self, index: int) -> None:
        self._position = index * POSITIONS_PER_ENTRY

    def _note_gap(self) -> None:
        if self.recent is not None:
            self.has_gap = True
            self.recent.note_missing(end_of_entry(self._position // POSITIONS_PER_ENTRY))
        else:
            self.lacks_events = True

    def fail(self, error: Exception) -> None:
        """Record that a command's events are lost."""
        self.failure = error
        self._note_gap()

    def add(self, event_class: str, name: bytes, key: bytes) -> None:
        """Queue a keyspace event if its class is enabled."""
        if event_class in self.flags:
            self._append(key, name, self._kind, QUEUED_BYTES_MAX)

    def add_messages(self, messages: list[tuple[bytes, bytes, int]]) -> None:
        """Queue the messages of a command."""
        for channel, text, kind in messages:
            self._append(channel, text, kind, _MESSAGE_FACTOR * QUEUED_BYTES_MAX)

    def _append(self, subject: bytes, text: bytes, kind: int, bytes_max: int) -> None:
        self._position += 1
        if self.queued_bytes >= bytes_max:
            self.dropped += 1
            self._note_gap()
        else:
            self.queued_bytes += len(subject) + len(text) + _EVENT_BYTES
            self.events.append((subject, text, kind, self._position))

    def add_expired(self, key: bytes, entry: Entry, log_time_ms: int) -> None:
        """Queue the events for a key that is removed because its TTL or its lease has expired."""
        if 0 < entry[DEADLINE] <= log_time_ms and own_deadline(entry) != entry[DEADLINE]:
            # The last field of a hash has expired.
            self.add("h", b"hexpired", key)
            self.add("g", b"del", key)
        else:
            self.add("x", b"expired", key)

    def begin_command(self) -> None:
        """Commit the events queued so far, so that `roll_back` keeps them."""
        self._final_count = len(self.events)

    def roll_back(self) -> None:
        """Drop the events since `begin_command`."""
        while len(self.events) > self._final_count:
            subject, text, _, _ = self.events.pop()
            self.queued_bytes -= len(subject) + len(text) + _EVENT_BYTES

    def take(self) -> Event:
        """Remove and return the oldest event. Call this only between batches."""
        event = self.events.popleft()
        self.queued_bytes -= len(event[0]) + len(event[1]) + _EVENT_BYTES
        if self.recent is not None:
            self.recent.add(event)
        return event
