"""Saves and restores what a client's push messages depend on: subscriptions, tracking and its id.

Invariant: the gateway gets a subscriber's position together with the messages up to it, and only a
node that has every later message restores that subscriber.

Runs only on the event loop thread.
"""

from __future__ import annotations

import enum
import secrets
import struct
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.state.local.recent_messages import POSITIONS_PER_ENTRY
from raftkv.resp import gateway_frames as frames
from raftkv.resp.gateway_frames import encode_frame
from raftkv.seams import Failure
from raftkv.server.client_control import ClientServices, ManagedConnection
from raftkv.server.clients.registry import ClientRegistry
from raftkv.server.push.acl_recheck import first_refusal
from raftkv.server.push.pubsub import KINDS
from raftkv.server.push.redirect_targets import (
    IDS_PER_TERM,
    RANDOM_ID_BITS,
    awaits_invalidations,
    has_only_cache_channel,
)
from raftkv.server.push.tracked_client import Modes

# A log index and a number in that entry; the leader's term and the cluster's time.
_POSITION: Final = struct.Struct("<QIqq")
_NOWHERE: Final = _POSITION.pack(0, 0, 0, 0)
_POSITION_INTERVAL_MS: Final = 1000
_TICKS_PER_INTERVAL: Final = 16
_NAME_BYTES: Final = 64


class Options(msgspec.Struct, array_like=True):
    """The body of an OPTIONS frame. A later release may append fields that have defaults."""

    client_id: int
    wants_notices: bool = False
    tracking: Modes | None = None
    prefixes: tuple[bytes, ...] = ()
    caching: bool = False
    # Only written if true.
    is_redirect_target: bool = False


_OPTIONS: Final = msgspec.msgpack.Decoder(Options)


class Obstacle(enum.Enum):
    """Why a client is not restored. All but the first are final."""

    BEHIND = "this node has not applied all messages that it has received"
    DENIED = "it may no longer subscribe to its channels or track its keys"
    MISSED = "the messages that it has missed are not kept, or durable-pubsub was off"
    OVERLOOKED = "PUBSUB has counted the subscribers without it"
    EVICTED = "it was evicted, and its missed messages would fill the memory again"
    NO_ROOM = "its subscriptions, prefixes or missed messages exceed a limit"


class PushState:
    """Tracks how much of one connection's push state its gateway has.

    Attributes:
        held_bytes: Size of the subscriptions that wait for the client's login.
    """

    def __init__(self, connection: ManagedConnection, services: ClientServices) -> None:
        self._connection = connection
        self._services = services
        self._context = context = services.context
        self._push = services.push
        self._targets = services.push.targets
        self._term = context.replica.term
        # No other leader issues this id, so the client can keep it.
        client_id = self._term * IDS_PER_TERM + connection.number % IDS_PER_TERM
        if connection.settings.is_setting_up:
            client_id = 1 << RANDOM_ID_BITS | secrets.randbits(RANDOM_ID_BITS)
        services.clients.renumber(connection, client_id)
        self._changed: dict[tuple[str, bytes], None] = {}
        connection.mailbox.changed = self._changed
        self._options: Options | None = None
        self._flags = self._position_due_ms = self.held_bytes = 0
        self._names: list[list[bytes]] = [[] for _ in KINDS]
        self._position = _NOWHERE
        # Whether the gateway knows that the client is a target, and that it is pinned.
        self._known_role = (False, False)

    # ------------------------------------------------------------ saving

    @property
    def has_news(self) -> bool:
        """Whether the gateway is due a frame, although there is no message."""
        is_subscribed = self._connection.settings.is_subscribed
        is_position_due = is_subscribed and self._context.clock.now_ms() >= self._position_due_ms
        return is_position_due or self.has_new_role

    @property
    def has_new_role(self) -> bool:
        """Whether another client's REDIRECT has changed this one's options."""
        settings = self._connection.settings
        return settings.is_redirect_target and self._known_role != (True, settings.is_pinned_target)

    def option_changes(self) -> list[bytes]:
        """Return an OPTIONS frame, unless the gateway has it."""
        connection, settings = self._connection, self._connection.settings
        options = Options(connection.number, settings.wants_notices)
        if (tracked := self._services.tracking.of(connection)) is not None:
            options.tracking, options.caching = tracked.modes, tracked.caching
            options.prefixes = tracked.prefixes
        self._known_role = (settings.is_redirect_target, settings.is_pinned_target)
        options.is_redirect_target = settings.is_redirect_target and not settings.is_pinned_target
        flags = self._flags_for(options.tracking)
        if (options, flags) == (self._options, self._flags):
            return []
        self._options, self._flags = options, flags
        fields = msgspec.structs.astuple(options)
        body = msgspec.msgpack.encode(fields if options.is_redirect_target else fields[:-1])
        return [encode_frame(frames.OPTIONS, flags, body)]

    def suspend(self) -> bytes:
        """Return a frame that forbids resuming until the next `option_changes`; call that first."""
        self._flags |= frames.NOT_RESUMABLE
        return encode_frame(frames.OPTIONS, self._flags)

    def _flags_for(self, tracking: Modes | None) -> int:
        connection, settings = self._connection, self._connection.settings
        flags = frames.NOT_RESUMABLE * settings.is_pinned_target
        if settings.protocol == 3:
            flags |= frames.WANTS_NOTICES * settings.wants_notices
        if tracking is not None and tracking.redirect:
            flags |= frames.REDIRECTS
        elif tracking is not None and settings.protocol == 3:
            flags |= frames.HAS_CACHE
        if awaits_invalidations(connection):
            if settings.protocol == 3:
                flags |= frames.HAS_CACHE
            elif settings.is_subscribed:
                flags |= frames.HAS_CACHE_CHANNEL
        return flags

    def subscription_changes(self) -> list[bytes]:
        """Return the changed subscriptions and the position; all messages so far must go along."""
        connection, replica = self._connection, self._context.replica
        if not (self._changed or connection.settings.is_subscribed):
            return []
        index, number = divmod(self._push.events.position(), POSITIONS_PER_ENTRY)
        if connection.pipeline.ending:
            # It gets no more messages, so it must not be resumed if CLOSE is lost.
            return [encode_frame(frames.OPTIONS, frames.NOT_RESUMABLE)]
        changes = [
            encode_frame(
                frames.SUBSCRIPTION,
                name in getattr(connection.mailbox, kind),
                b"%c%b" % (KINDS.index(kind), name),
            )
            for kind, name in self._changed
        ]
        self._changed.clear()
        self._position_due_ms = self._context.clock.now_ms() + _POSITION_INTERVAL_MS // 4
        position = _POSITION.pack(index, number, self._term, replica.store.present_ms)
        return [*changes, encode_frame(frames.POSITION, 0, position)]

    # ------------------------------------------------------------ leaving

    def note_lost(self) -> None:
        """The link has ended, and the gateway will probably restore the client on another."""
        self._targets.note_lost(self._connection.number)
        # Until then, nobody tracks the keys that it has read.
        self._targets.empty_cache(_target_in(self._options))

    def note_closed(self) -> None:
        self._targets.note_closed(self._connection.number)

    def note_relayed(self) -> None:
        """The client stays on this node from now on, and so must its target."""
        self.note_closed()
        if (tracked := self._services.tracking.of(self._connection)) is not None:
            self._targets.mark_target_of(tracked)

    # ------------------------------------------------------------ restoring

    def receive(self, kind: int, body: bytes) -> None:
        """Keep a frame from an earlier link until `restore`.

        Raises:
            ProtocolError, msgspec.DecodeError: It is malformed.
        """
        if kind == frames.OPTIONS:
            self._options = _OPTIONS.decode(body)
            if not IDS_PER_TERM <= self._options.client_id < 1 << 63:
                raise ProtocolError("a gateway's client has an invalid id")
        elif kind == frames.POSITION and len(body) == _POSITION.size:
            self._position = body
        elif kind == frames.SUBSCRIPTION and body and body[0] < len(KINDS):
            self._names[body[0]].append(body[1:])
            self.held_bytes += len(body) + _NAME_BYTES
            if self.held_bytes > self._context.config.limits.uncommitted_bytes_max:
                raise ProtocolError("subscriptions exceed limits.uncommitted_bytes_max")
        else:
            raise ProtocolError(f"unknown gateway frame {kind}")

    @property
    def will_track(self) -> bool:
        """Whether `restore` would turn CLIENT TRACKING on."""
        return self._options is not None and self._options.tracking is not None

    def restore(self) -> Obstacle | None:
        """Restore a client that has its login again, and queue the messages that it has missed."""
        connection, tracking = self._connection, self._services.tracking
        options = self._options
        names, self._names, self.held_bytes = self._names, [[] for _ in KINDS], 0
        try:
            if options is not None:
                self._restore_options(options)
        except CommandError:
            return Obstacle.NO_ROOM
        if self._push.absent.was_evicted(connection.number):
            return Obstacle.EVICTED
        was_counted = self._push.absent.release(connection.number)
        if any(names):
            self._push.events.catch_up()
        try:
            for kind, of_kind in zip(KINDS, names, strict=True):
                if of_kind:
                    connection.mailbox.subscribe(kind, of_kind)
        except CommandError:
            return Obstacle.NO_ROOM
        self._changed.clear()
        if first_refusal(connection, monitors=False, tracked=tracking.of(connection)) is not None:
            return Obstacle.DENIED
        if has_only_cache_channel(connection.mailbox):
            self._push.count_delay.note_restored(names)
        elif any(names) and (obstacle := self._replay(names, was_counted=was_counted)):
            return obstacle
        self._rejoin_redirects()
        return None

    def _rejoin_redirects(self) -> None:
        """Empty the caches that depend on this client, now that it misses no more changes."""
        connection, tracking = self._connection, self._services.tracking
        # A gateway that knows its client as a target empties that cache itself.
        is_known = connection.settings.is_redirect_target
        if self._targets.note_returned(connection.number) and not is_known:
            self._targets.empty_cache(connection.number)
        if (tracked := tracking.of(connection)) is not None and tracked.modes.redirect:
            tracking.invalidate_all(tracked)

    def invalidation_after_replay(self) -> bytes:
        """Invalidate all keys, since kept results may be outdated; return the client's message."""
        connection, tracking = self._connection, self._services.tracking
        if (tracked := tracking.of(connection)) is None:
            return b""
        if tracked.modes.redirect:
            tracking.invalidate_all(tracked)
            return b""
        return frames.INVALIDATE_ALL if connection.settings.protocol == 3 else b""

    def _restore_options(self, options: Options) -> None:
        connection, services = self._connection, self._services
        previous = services.clients.renumber(connection, options.client_id)
        if previous is not None and previous.pipeline.proposer.numbering is not None:
            # The node has not noticed the loss of that link.
            previous.pipeline.proposer.numbering.source.hand_back()
        connection.settings.wants_notices = options.wants_notices
        connection.settings.is_redirect_target = options.is_redirect_target
        if options.tracking is not None:
            # The keys that it has read are not restored, so its whole cache is invalidated.
            connection.translate_keys()
            services.tracking.begin(connection, options.tracking, [*options.prefixes], _Ignored())
            tracked = services.tracking.clients[connection]
            tracked.caching = options.caching
            if connection.transaction.queue is not None:
                tracked.see([[b"MULTI"], *connection.transaction.queue])

    def _replay(self, names: list[list[bytes]], *, was_counted: bool) -> Obstacle | None:
        events, delay = self._push.events, self._push.count_delay
        pipeline = self._connection.pipeline
        index, number, term, time_ms = _POSITION.unpack(self._position)
        position = index * POSITIONS_PER_ENTRY + number
        if position > events.position():
            return Obstacle.BEHIND
        mailbox = self._connection.mailbox
        if not events.can_replay(position, mailbox):
            return Obstacle.MISSED
        channels = [*mailbox.channels, *mailbox.shard_channels]
        if not was_counted and delay.has_overlooked(term, time_ms, channels):
            return Obstacle.OVERLOOKED
        events.replay(position, mailbox)
        delay.note_restored(names)
        pipeline.flush_soon()
        return Obstacle.NO_ROOM if pipeline.ending else None


def _target_in(options: Options | None) -> int:
    """Return the CLIENT ID that invalidations are redirected to, or 0."""
    return 0 if options is None or options.tracking is None else options.tracking.redirect


class _Ignored:
    """Takes the reply to a CLIENT TRACKING that no client has sent."""

    def resolve(self, _results: Sequence[object]) -> None:
        pass

    def fail(self, _failure: Failure) -> None:
        pass


class PositionTimer:
    """Gives each resumable subscriber a position every second, a few of them at each tick.

    Otherwise that of an idle one would fall out of the recent messages.
    """

    def __init__(self, clients: ClientRegistry[Any]) -> None:
        self._clients = clients
        self._due: list[ManagedConnection] = []
        self._next_ms = self._per_tick = 0

    def tick(self, now_ms: int, *, is_on: bool) -> None:
        if is_on and now_ms >= self._next_ms and not self._due:
            self._next_ms = now_ms + _POSITION_INTERVAL_MS
            self._due = [one for one in self._clients.all() if one.settings.is_subscribed]
            self._per_tick = len(self._due) // _TICKS_PER_INTERVAL + 1
        for _ in range(min(self._per_tick, len(self._due))):
            pipeline = self._due.pop().pipeline
            if pipeline.proposer.numbering is not None and pipeline.client.writable:
                pipeline.flush_soon()
