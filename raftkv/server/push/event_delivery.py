"""Delivers the keyspace events and the messages of applied entries to this node's subscribers.

As in Redis, `notify-keyspace-events` selects the event classes, and whether an event is published
on `__keyspace@0__:<key>`, `__keyevent@0__:<event>` or both. Every node records the events of the
commands that it applies (`kv.commands.events`), so they are never sent to peers. They go to the
subscribers that may read the key.

Invariant: a subscriber has got everything in the log up to `position`, or its connection is
closing.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile
from typing import Final

from raftkv.errors import format_traceback
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.state.local.event_queue import EventQueue
from raftkv.kv.state.local.recent_messages import (
    KEYEVENT,
    KEYSPACE,
    SHARD_CHANNEL,
    Event,
    RecentMessages,
    end_of_entry,
)
from raftkv.kv.state.system.settings import event_flags
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.push import gaps
from raftkv.server.push.mailbox import Mailbox
from raftkv.server.push.pubsub import KINDS, Subscriptions

# Limits: events delivered per call of `turn`. Within them, each call takes a quarter of the queue,
# so that delivery keeps up with a steady load, and one large command does not stall the node.
_TURN_EVENTS_MIN: Final = 1024
_TURN_EVENTS_MAX: Final = 16 * 1024
# The same for their size, so that subscribers can read between the large messages of a burst.
_TURN_BYTES_MIN: Final = 1024 * 1024
_INDEX_KEPT_MS: Final = 2000
_SKIPPED: Final = "this node has installed a snapshot, or could not queue all events"


class EventDelivery:
    """Publishes the events that the store queues.

    Attributes:
        queue: The events that wait for delivery.
    """

    def __init__(self, context: PipelineContext, subscriptions: Subscriptions) -> None:
        self._context = context
        self._subscriptions = subscriptions
        self.queue = EventQueue(lambda: bool(subscriptions.channels or subscriptions.patterns))
        self._index: ReplayIndex | None = None
        self._index_ends_ms = 0
        store = context.replica.store
        self.queue.recent = store.event_queue.recent
        store.event_queue = self.queue

    def position(self) -> int:
        """Return how far the subscribers have got the log's events."""
        self._close_after_gap()
        if self.queue.events:
            return self.queue.events[0][3] - 1
        return end_of_entry(self._context.replica.store.applied_index)

    def turn(self) -> None:
        """Deliver a bounded number of events, and schedule another call if more are waiting."""
        events, size = self.queue.events, self.queue.queued_bytes
        count = min(max(len(events) // 4, _TURN_EVENTS_MIN), _TURN_EVENTS_MAX)
        self._deliver(count, size - max(size // 4, _TURN_BYTES_MIN))
        if events:
            self._context.flush_queue.flush_soon()

    def catch_up(self) -> None:
        """Deliver all that waits, before a subscription begins or ends."""
        if self.queue.recent is not None:
            self._context.accounts.follow()
            self._deliver(len(self.queue.events))
        else:
            self._close_after_gap()

    def _deliver(self, count_max: int, left_bytes: int = 0) -> None:
        context, queue, subscriptions = self._context, self.queue, self._subscriptions
        self._close_after_gap()
        messages, has_subscribers = 0, any(subscriptions.by_kind)
        for _ in range(min(count_max, len(queue.events))):
            event = queue.take()
            messages += event[2] <= SHARD_CHANNEL
            if has_subscribers and not _publish(event, subscriptions):
                self._close(gaps.is_pattern, gaps.UNMATCHED)
            if queue.queued_bytes <= left_bytes:
                break
        if context.replica.is_leader:
            context.statistics.messages_published += messages
        else:
            context.statistics.messages_received += messages

    def can_replay(self, position: int, mailbox: Mailbox) -> bool:
        """Whether all events after a position that concern a subscriber are kept."""
        lacking = None if self.queue.recent is None else self.queue.recent.dropped_after(position)
        if not lacking:
            return lacking is not None
        own = self._subscriptions.only(mailbox, [getattr(mailbox, kind) for kind in KINDS])
        dropped = own.matcher.dropped
        return not _channels_of(own, _grouped(lacking)) and own.matcher.dropped == dropped

    def replay(self, position: int, mailbox: Mailbox) -> None:
        """Deliver those events to one subscriber."""
        assert self.queue.recent is not None
        position = max(position, self.queue.recent.complete_after)
        if self._index is None or self._index.start < self.queue.recent.complete_after:
            self._index = ReplayIndex(position)
        self._index_ends_ms = self._context.clock.now_ms() + _INDEX_KEPT_MS
        self._index.extend(self.queue.recent, position)
        own = self._subscriptions.only(mailbox, [getattr(mailbox, kind) for kind in KINDS])
        dropped = own.matcher.dropped
        events = self._index.after(position, _channels_of(own, self._index.by_channel))
        if own.matcher.dropped != dropped or not all(_publish(event, own) for event in events):
            mailbox.end_after_gap(gaps.UNMATCHED)

    def _close_after_gap(self) -> None:
        if self.queue.has_gap:
            self.queue.has_gap = False
            self._close(gaps.any_subscription, _SKIPPED)
        if self.queue.lacks_events:
            self.queue.lacks_events = False
            if event_flags(self._context.replica.store.settings):
                self._close(gaps.may_get_events, _SKIPPED)

    def _close(self, concerns: gaps.Concerns, reason: str) -> None:
        gaps.close_after_gap(self._subscriptions, self._context.observer, concerns, reason)

    def tick(self) -> None:
        """Report the events that were lost since the last call."""
        context, queue = self._context, self.queue
        self._close_after_gap()
        if self._index is not None and context.clock.now_ms() >= self._index_ends_ms:
            self._index = None
        context.statistics.messages_dropped += queue.dropped
        queue.dropped = 0
        if queue.failure is not None:
            context.observer.event("listener_failed", traceback=format_traceback(queue.failure))
            queue.failure = None


def _channels_of(own: Subscriptions, by_channel: dict[bytes, list[Event]]) -> list[bytes]:
    """Return those of the channels that a subscription covers."""
    channels = [one for one in (*own.channels, *own.shard_channels) if one in by_channel]
    return [*channels, *filter(own.has_pattern_for, by_channel)] if own.patterns else channels


def _publish(event: Event, subscriptions: Subscriptions) -> bool:
    """Deliver an event; return False if it may have missed some patterns."""
    subject, text, kind, _ = event
    dropped = subscriptions.matcher.dropped
    if kind <= SHARD_CHANNEL:
        subscriptions.deliver(subject, text, sharded=kind == SHARD_CHANNEL)
    else:
        for channel, message in notifications_of(event):
            subscriptions.deliver(channel, message, key=subject)
    return subscriptions.matcher.dropped == dropped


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

    After a failover, thousands of subscribers ask for about the same events. Each finds its own
    here, without reading those of all others.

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
