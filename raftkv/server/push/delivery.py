"""Delivers the store's changes to watches, keyspace subscribers and tracking clients.

An internal error in one kind of delivery disconnects only the clients that use it.
"""

from __future__ import annotations

from collections.abc import Mapping

from raftkv.config.schema import Limits
from raftkv.errors import format_traceback
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.commands.messages import message_command
from raftkv.kv.state.system.settings import DURABLE_PUBSUB
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.push.absent_subscribers import AbsentSubscribers
from raftkv.server.push.client_tracking import Tracking
from raftkv.server.push.count_delay import CountDelay
from raftkv.server.push.event_delivery import EventDelivery
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.mailbox import PushSources
from raftkv.server.push.paced_output import OutputPacer
from raftkv.server.push.pubsub import Subscriptions
from raftkv.server.push.redirect_targets import RedirectTargets
from raftkv.server.push.sentinel_events import SentinelEvents
from raftkv.server.push.tracked_client import TrackedConnection
from raftkv.system.fair_share import Budget
from raftkv.transport.shared_parts import SharedParts


class PushDelivery:
    """Owns the sources of a node's push messages, and decides when they send."""

    def __init__(
        self,
        context: PipelineContext,
        clients: Mapping[int, TrackedConnection],
        memory_budget: Budget[bytes],
    ) -> None:
        replica = context.replica
        self._context = context
        self._clients = clients
        self._ticked_ms = context.clock.now_ms()
        self._watches_paused = False
        self.subscriptions = Subscriptions(context.clock.now_ms)
        self.watches = WatchHub(
            lambda: replica.history,
            replica.held,
            self._wake_watches,
            lambda: replica.store.wall_offset_ms,
        )
        self.count_delay = CountDelay(context)
        self.targets = RedirectTargets(context, clients, self.count_delay)
        self.tracking = Tracking(
            context.table,
            replica,
            self.targets,
            memory_budget,
            behind_ms=context.config.timing.election_timeout_ms[1],
            wake=context.flush_queue.flush_soon,
            used=self._route_changes,
        )
        self.watches.on_gap = self.tracking.changes_missed
        self.events = EventDelivery(context, self.subscriptions)
        self._queue, self._table = self.events.queue, context.table
        self.absent = AbsentSubscribers()
        self.shared_parts = SharedParts()
        self.pacer = OutputPacer(context.flush_queue)
        self._expects_setting = context.config.notifications.durable_pubsub is not False
        self.follow_setting()
        addresses = context.leader_tracker.addresses
        self.sentinel_events = SentinelEvents(replica, addresses, self.subscriptions)
        self.senders = PushSources(
            subscriptions=self.subscriptions,
            watches=self.watches,
            memory_budget=memory_budget,
            limits=context.config.limits,
            statistics=context.statistics,
            observer=context.observer,
        )

    def send_changes(self) -> None:
        """Pass newly applied changes to watches, tracking and keyspace subscribers."""
        if (self.watches.count or self.watches.on_change is not None) and not self._watches_paused:
            self._notify_watches()
        if self._queue.events:
            self.events.turn()

    def follow_setting(self) -> None:
        """Make messages writes or local commands, as `durable-pubsub` says.

        Until a node that starts has caught up with a leader, it expects the setting to be on,
        unless its config file or its log says otherwise.
        """
        is_on = self._queue.recent is not None
        if self._expects_setting:
            replica = self._context.replica
            is_behind = not replica.has_leader or replica.applied_term < replica.term
            self._expects_setting = is_behind and DURABLE_PUBSUB not in replica.store.settings
            is_on = is_on or self._expects_setting
        if is_on != self._table.logs_messages:
            self._table.log_messages(self._parse_message if is_on else None)

    def _parse_message(self, arguments: list[bytes], _limits: Limits) -> Command:
        """PUBLISH | SPUBLISH channel message"""
        name, channel, text = arguments
        sharded = name.lower() == b"spublish"
        receivers = self.subscriptions.receivers(channel, sharded=sharded)
        return message_command(channel, text, receivers, sharded=sharded)

    def tick(self, now_ms: int) -> None:
        """Count dropped messages, and send the watches' progress."""
        self.events.tick()
        self.count_delay.follow_leader()
        self.targets.tick()
        self.absent.expire(now_ms, leads=self._context.leader_tracker.leads)
        self._context.statistics.messages_dropped += self.subscriptions.matcher.renew()
        self.watches.tick(now_ms - self._ticked_ms)
        self._ticked_ms = now_ms

    def send_invalidations(self) -> None:
        """Send cache invalidations."""
        try:
            self.tracking.turn()
        except Exception as error:
            self._context.observer.event(
                "tracking_failed", error=repr(error), traceback=format_traceback(error)
            )
            # Their caches may be stale; losing the connection makes them flush.
            for client in [*self._clients.values()]:
                if self.tracking.of(client) is not None:
                    self.tracking.end(client)
                    client.pipeline.break_off(error)

    def _notify_watches(self) -> None:
        """Send new changes to watches."""
        try:
            self.watches.turn()
        except Exception as error:
            # It is unknown what was delivered, so watchers must resume from their last revision.
            self._context.observer.event(
                "watches_failed", error=repr(error), traceback=format_traceback(error)
            )
            self.watches.forget_all()
            self.tracking.changes_missed()
            for client in [*self._clients.values()]:
                if client.mailbox.watches:
                    client.mailbox.forget_watches()
                    client.pipeline.break_off(error)

    def _wake_watches(self, pause_s: float) -> None:
        """Schedule delivery to the watches, after a delay of `pause_s` seconds."""
        if pause_s:
            self._watches_paused = True
            self._context.flush_queue.call_later(pause_s, self._resume_watches)
        else:
            self._context.flush_queue.flush_soon()

    def _resume_watches(self) -> None:
        self._watches_paused = False
        self._context.flush_queue.flush_soon()

    def _route_changes(self) -> None:
        """Subscribe CLIENT TRACKING to key changes while any client uses it."""
        self.watches.on_change = self.tracking.changed if self.tracking else None
