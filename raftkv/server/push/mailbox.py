"""One client's subscriptions and watches, and the delivery of their push messages.

A message is sent between two replies. RESP2 cannot distinguish a message from a reply, so, as in
Redis, a RESP2 subscriber may send only subscription commands.

Watches buffer nothing for a slow client: they pause until `has_room` is true. A subscriber with
more than `limits.push_buffer_bytes_max` of unread messages loses its subscriptions, receives an
error after the last complete message, and is disconnected. No message is dropped from the middle of
the sequence.

Invariant: no message precedes the reply to SUBSCRIBE, and none follows the reply to UNSUBSCRIBE.
Both commands wait until no request is pending, so their replies and the messages pass through one
list in order.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from raftkv.config.schema import Limits
from raftkv.kv.algorithms.glob_match import check_pattern
from raftkv.resp.encoder import encode_error
from raftkv.seams import Observer
from raftkv.server.clients.memory_budget import check_room
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.pubsub import PushMessage, Subscriptions
from raftkv.server.push.watch_index import KeyWatch
from raftkv.server.statistics import ServerStatistics
from raftkv.system.fair_share import Budget, Holding

# Memory overhead of a subscription or a watch, excluding its name or key.
_SUBSCRIPTION_BYTES: Final = 256
_WATCH_BYTES: Final = 512
# Bytes of watch messages handed to the socket; further changes wait in the history.
_ROOM_BYTES: Final = 64 * 1024
TOO_SLOW: Final = "ERR client too slow: messages exceed limits.push_buffer_bytes_max"


@dataclass(slots=True, kw_only=True)
class PushSources:
    """The message sources and limits that all mailboxes of a node share.

    Attributes:
        subscriptions: The Pub/Sub subscriptions.
        watches: The watches.
        memory_budget: Memory budget for both.
        limits: The configured limits.
        statistics: The server's counters.
        observer: Receives the log event for a slow subscriber.
        buffer_bytes_max: `limits.push_buffer_bytes_max`, which CONFIG SET can change.
    """

    subscriptions: Subscriptions
    watches: WatchHub
    memory_budget: Budget[bytes]
    limits: Limits
    statistics: ServerStatistics
    observer: Observer
    buffer_bytes_max: int = field(init=False)

    def __post_init__(self) -> None:
        self.buffer_bytes_max = self.limits.push_buffer_bytes_max


def _subscription_bytes(kind: str, name: bytes) -> int:
    """Return the accounted size of a subscription; a long pattern is far larger once compiled."""
    compiled = 16 * max(0, len(name) - 64) if kind == "patterns" else 0
    return len(name) + _SUBSCRIPTION_BYTES + compiled


class Mailbox:
    """One client's push messages; implements `pubsub.Subscriber` and `watch_index.Watcher`.

    Attributes:
        channels: Subscribed channels, in subscription order.
        patterns: Subscribed patterns.
        shard_channels: Channels subscribed with SSUBSCRIBE.
        watches: Watches by number.
        is_too_slow: The client is being disconnected for not reading its messages.
        changed: The kind and name of each subscription whose change a gateway has yet to learn;
            None without a gateway.
        measure_unread: Returns how much unread output is the client's own fault, if something else
            can delay its output.
    """

    __slots__ = (
        "_memory",
        "_message_bytes",
        "_pipeline",
        "_senders",
        "_watch_bytes",
        "_watch_number",
        "changed",
        "channels",
        "is_too_slow",
        "measure_unread",
        "patterns",
        "shard_channels",
        "watches",
    )

    def __init__(self, senders: PushSources, pipeline: RequestPipeline) -> None:
        self._senders = senders
        self._pipeline = pipeline
        self._memory = Holding(senders.memory_budget)
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        self.watches: dict[int, KeyWatch] = {}
        self.is_too_slow = False
        self.changed: dict[tuple[str, bytes], None] | None = None
        self.measure_unread: Callable[[], int] | None = None
        self._watch_number = 0
        # Bytes of messages sent since the client's output was last drained.
        self._message_bytes = self._watch_bytes = 0

    @property
    def is_tls(self) -> bool:
        """Whether the client connected over TLS."""
        return self._pipeline.settings.is_tls

    def _changed(self, size: int) -> None:
        """Account for an added or removed subscription; `size` is the change in bytes."""
        self._memory.add(size)
        self._pipeline.settings.is_subscribed = bool(
            self.channels or self.patterns or self.shard_channels or self.watches
        )
        self._pipeline.update_run_commands()

    # ------------------------------------------------------------ subscriptions

    def subscribe(self, kind: str, names: list[bytes]) -> None:
        """Subscribe to channels or patterns; existing subscriptions are kept.

        Args:
            kind: `channels`, `patterns` or `shard_channels`.
            names: The channels or patterns.

        Raises:
            CommandError: A pattern is too long, or the shared memory budget would be exceeded.
                Nothing was changed.
        """
        own: dict[bytes, None] = getattr(self, kind)
        if kind == "patterns":
            for name in names:
                check_pattern(name)
        size = sum(_subscription_bytes(kind, name) for name in names if name not in own)
        check_room(self._memory, self._pipeline.settings.user, size)
        subscriptions = self._senders.subscriptions
        listeners = getattr(subscriptions, kind)
        for name in names:
            if name not in own:
                subscriptions.add(listeners, name, self)
                own[name] = None
                self._subscription_changed(kind, name, 1)

    def unsubscribe(self, kind: str, name: bytes) -> None:
        """Unsubscribe from a channel or pattern, if subscribed."""
        own: dict[bytes, None] = getattr(self, kind)
        if name in own:
            del own[name]
            subscriptions = self._senders.subscriptions
            subscriptions.remove(getattr(subscriptions, kind), name, self)
            self._subscription_changed(kind, name, -1)

    def _subscription_changed(self, kind: str, name: bytes, sign: int) -> None:
        if self.changed is not None:
            self.changed[kind, name] = None
        self._changed(sign * _subscription_bytes(kind, name))

    def clear(self) -> None:
        """Remove all subscriptions and watches."""
        for kind in ("channels", "patterns", "shard_channels"):
            for name in list(getattr(self, kind)):
                self.unsubscribe(kind, name)
        for number in list(self.watches):
            self.end_watch(number)

    # ------------------------------------------------------------ watches

    def begin_watch(
        self, key: bytes, *, is_prefix: bool, previous: bool, first_revision: int | None
    ) -> tuple[int, int]:
        """Start watching a key or a prefix.

        Returns:
            The watch's number, and the revision after which delivery starts.

        Raises:
            CommandError: The shared memory budget would be exceeded.
            CompactedError: `first_revision` has been compacted.
        """
        size = len(key) + _WATCH_BYTES
        check_room(self._memory, self._pipeline.settings.user, size)
        number = self._watch_number + 1
        watch = KeyWatch(self, number, key, is_prefix=is_prefix, previous=previous)
        position = self._senders.watches.add(watch, first_revision)
        self._watch_number = number
        self.watches[number] = watch
        self._changed(size)
        return number, position

    def end_watch(self, number: int) -> bool:
        """End a watch; return False if there is none with that number."""
        watch = self.watches.get(number)
        if watch is None:
            return False
        self._senders.watches.remove(watch)
        self.watch_ended(number)
        return True

    def send_progress(self, number: int) -> None:
        """Send a progress message with the revision up to which a watch is complete."""
        self._senders.watches.send_progress(self.watches[number])

    def forget_watches(self) -> None:
        """Drop this client's watches after `WatchHub` has discarded them."""
        for number in list(self.watches):
            self.watch_ended(number)

    def watch_ended(self, number: int) -> None:
        """Drop a watch that has ended."""
        watch = self.watches.pop(number)
        self._changed(-len(watch.key) - _WATCH_BYTES)

    # ------------------------------------------------------------ messages

    @property
    def protocol(self) -> int:
        """RESP version of the messages."""
        return self._pipeline.settings.protocol

    @property
    def values_bytes_max(self) -> int:
        """Maximum total size of the values in one watch message."""
        limits = self._senders.limits
        return max(limits.output_buffer_bytes_max // 4, limits.value_bytes_max)

    @property
    def is_writable(self) -> bool:
        """Whether the client accepts output; `WatchHub.resume` is called when it does again."""
        return self._pipeline.client.writable and not self._pipeline.ending

    def has_room(self) -> bool:
        """Whether another watch message may be sent now."""
        return self.is_writable and self._watch_bytes < _ROOM_BYTES

    def may_read_key(self, key: bytes) -> bool:
        """Whether the user may read a key."""
        acl_checker = self._pipeline.settings.acl_checker
        return acl_checker is None or acl_checker.may_read(key)

    def push(self, message: PushMessage) -> None:
        """Send a Pub/Sub, MONITOR or tracking message; disconnect a client that is too slow."""
        if self._pipeline.ending:
            return
        data, text = message.encoded(self.protocol), message.long_text
        size = len(data) + len(text)
        unread, room = self._message_bytes, self._senders.buffer_bytes_max - size
        measure = self.measure_unread
        if unread > room and measure is not None and not self._pipeline.replies.holds_messages:
            unread = min(unread, measure())
        if unread and unread > room:
            self._end_too_slow()
            return
        self._message_bytes = unread + size
        self._send([data, text, b"\r\n"] if text else [data])

    def push_parts(self, parts: list[bytes]) -> int:
        """Send an encoded watch message; return its size in bytes."""
        size = sum(map(len, parts))
        if not self._pipeline.ending:
            self._watch_bytes += size
            self._send(parts)
        return size

    def _send(self, parts: list[bytes]) -> None:
        self._senders.statistics.messages_pushed += 1
        self._pipeline.push(parts)

    def taken(self) -> None:
        """Record that the client's output has been drained."""
        self._message_bytes = self._watch_bytes = 0

    def resume(self) -> None:
        """Resume the watches that waited for the client to read."""
        if self.watches:
            self._senders.watches.resume(list(self.watches.values()))

    def end_after_gap(self, reason: str) -> None:
        """Close the connection, because it may have missed a message."""
        self._end(f"ERR messages were lost: {reason}")

    def _end_too_slow(self) -> None:
        senders, pipeline = self._senders, self._pipeline
        senders.statistics.connections_closed_slow += 1
        senders.observer.event("subscriber_too_slow", client=pipeline.client.origin)
        self.is_too_slow = True
        self._end(TOO_SLOW)

    def _end(self, error: str) -> None:
        """Send a final error after the client's last message, and close the connection."""
        self.clear()
        self._pipeline.farewell = encode_error(error)
        if self._pipeline.backlog.blocked is not None:
            self._pipeline.quit()
        self._pipeline.finish_soon()
