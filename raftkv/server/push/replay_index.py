"""Finds the recent events of one subscriber, without reading those of all others each time.

After a failover, thousands of subscribers ask for about the same events.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile

from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.state.recent_messages import KEYEVENT, KEYSPACE, SHARD_CHANNEL, Event, RecentMessages


def notifications_of(event: Event) -> list[tuple[bytes, bytes]]:
    """Return the channel and the text of each message that a keyspace event stands for."""
    key, text, kind, _ = event
    database, name, messages = database_of(prefix_in(key)), client_name(key), []
    if kind & KEYSPACE:
        messages.append((b"__keyspace@%d__:%b" % (database, name), text))
    if kind & KEYEVENT:
        messages.append((b"__keyevent@%d__:%b" % (database, text), name))
    return messages


class ReplayIndex:
    """The events of a ring after a position, by channel.

    Attributes:
        start: That position.
        by_channel: The events in order; shard channels are not told apart.
    """

    def __init__(self, position: int) -> None:
        self.start = self._end = position
        self.by_channel: dict[bytes, list[Event]] = {}

    def extend(self, recent: RecentMessages, position: int) -> None:
        """Include all events after `position`. The ring must reach back to it, and to `start`."""
        if position < self.start:
            earlier = takewhile(lambda event: event[3] <= self.start, recent.after(position))
            for channel, events in _grouped(earlier).items():
                self.by_channel.setdefault(channel, [])[:0] = events
            self.start = position
        if later := recent.after(self._end):
            for channel, events in _grouped(later).items():
                self.by_channel.setdefault(channel, []).extend(events)
            self._end = later[-1][3]

    def after(self, position: int, channels: Iterable[bytes]) -> list[Event]:
        """Return the events of these channels, in order."""
        found: dict[int, Event] = {}
        for channel in channels:
            newest_first = reversed(self.by_channel.get(channel, ()))
            for event in takewhile(lambda one: one[3] > position, newest_first):
                found[event[3]] = event
        return [found[one] for one in sorted(found)]


def _grouped(events: Iterable[Event]) -> dict[bytes, list[Event]]:
    groups: dict[bytes, list[Event]] = {}
    for event in events:
        for channel, _ in [event[:2]] if event[2] <= SHARD_CHANNEL else notifications_of(event):
            groups.setdefault(channel, []).append(event)
    return groups
