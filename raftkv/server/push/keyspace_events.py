"""Publishes keyspace notifications to this node's subscribers.

As in Redis, `notify-keyspace-events` selects the event classes, and whether an event is published
on `__keyspace@0__:<key>`, `__keyevent@0__:<event>` or both. Every node records the events of the
commands that it applies (`kv.apply.event_rules`), so they are never relayed. They are delivered at
most once, to the subscribers that may read the key.
"""

from __future__ import annotations

from typing import Final

from raftkv.config.event_flags import normalize_event_flags
from raftkv.errors import format_traceback
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.state.event_queue import EventQueue
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.push.pubsub import Subscriptions

# Limits: events delivered per call of `turn`. Within them, each call takes a quarter of the queue,
# so that delivery keeps up with a steady load, and one large command does not stall the node.
_TURN_EVENTS_MIN: Final = 1024
_TURN_EVENTS_MAX: Final = 16 * 1024


class KeyspaceEvents:
    """Publishes the keyspace events that the store queues.

    Attributes:
        queue: The events that wait for delivery.
    """

    def __init__(self, context: PipelineContext, subscriptions: Subscriptions) -> None:
        self._context = context
        self._subscriptions = subscriptions
        self.queue = EventQueue(
            normalize_event_flags(context.config.notifications.keyspace_events),
            lambda: bool(subscriptions.channels or subscriptions.patterns),
        )
        context.replica.store.event_queue = self.queue

    @property
    def setting(self) -> str:
        """The value of `notify-keyspace-events`."""
        store = self._context.replica.store
        return self.queue.setting(store.settings, store.cluster_version)

    def turn(self) -> None:
        """Deliver a bounded number of events, and schedule another call if more are waiting."""
        context, queue, deliver = self._context, self.queue, self._subscriptions.deliver
        count = min(max(len(queue.events) // 4, _TURN_EVENTS_MIN), _TURN_EVENTS_MAX)
        for key, event in queue.take(count):
            database, name = database_of(prefix_in(key)), client_name(key)
            if "K" in queue.flags:
                deliver(b"__keyspace@%d__:%b" % (database, name), event, key=key)
            if "E" in queue.flags:
                deliver(b"__keyevent@%d__:%b" % (database, event), name, key=key)
        if queue.events:
            context.flush_queue.flush_soon()

    def tick(self) -> None:
        """Report the events that were lost since the last call."""
        context, queue = self._context, self.queue
        context.statistics.messages_dropped += queue.dropped
        queue.dropped = 0
        if queue.failure is not None:
            context.observer.event("listener_failed", traceback=format_traceback(queue.failure))
            queue.failure = None
