"""Messages that answer nothing: what one client listens to and watches.

A message goes out between two replies of its stream. In RESP2, which cannot tell a message
from a reply, a client with subscriptions may only send the commands that change them, as in
Redis.

A watch holds nothing back for a client that reads slowly: `has_room` says when to go on.
A subscriber that leaves more than `limits.push_buffer_bytes_max` of messages unread loses
its subscriptions, is told so after the last whole message, and is closed. Nothing is
dropped from the middle of what it gets.

Invariant: no message comes before the reply to SUBSCRIBE, and none after that to
UNSUBSCRIBE. Both wait until nothing is unanswered, so that their replies and the
messages go through one list in order.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from raftkv.config.schema import Limits
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.resp.encoder import encode_error
from raftkv.seams import Observer
from raftkv.server.clients.memory_budget import Allowance
from raftkv.server.pipeline.request_pipeline import RequestStream
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.pubsub import Encoded, Subscriptions
from raftkv.server.push.watch_index import Watch
from raftkv.server.statistics import Statistics

# What a subscription or a watch takes in memory besides its name or key.
_SUBSCRIPTION_BYTES: Final = 256
_WATCH_BYTES: Final = 512
# Messages of watches handed to the socket, above which they wait in the history.
_ROOM_BYTES: Final = 64 * 1024
TOO_SLOW: Final = "ERR client too slow: messages exceed limits.push_buffer_bytes_max"


@dataclass(frozen=True, slots=True, kw_only=True)
class Senders:
    """Where the mailboxes of a node get their messages from, and what they may take.

    Attributes:
        subscriptions: Who listens to what.
        watches: Who watches what.
        allowance: Memory for both.
        limits: Of the config.
        statistics: Counters of the front-end.
        observer: Hears of clients that are too slow.
    """

    subscriptions: Subscriptions
    watches: WatchHub
    allowance: Allowance
    limits: Limits
    statistics: Statistics
    observer: Observer


class Mailbox:
    """What one client is told; implements `subscriptions.Listener` and `watch_index.Watcher`.

    Attributes:
        channels: Channels that it listens to, in order.
        patterns: Patterns.
        shard_channels: Channels of SSUBSCRIBE.
        watches: By their numbers.
        is_too_slow: It is being closed because it does not take its messages.
    """

    __slots__ = (
        "_message_bytes",
        "_senders",
        "_stream",
        "_watch_bytes",
        "_watch_number",
        "channels",
        "is_too_slow",
        "patterns",
        "shard_channels",
        "watches",
    )

    def __init__(self, senders: Senders, stream: RequestStream) -> None:
        """Start without subscriptions."""
        self._senders = senders
        self._stream = stream
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        self.watches: dict[int, Watch] = {}
        self.is_too_slow = False
        self._watch_number = 0
        # Of messages since the client last took everything.
        self._message_bytes = self._watch_bytes = 0

    @property
    def is_tls(self) -> bool:
        """Whether the client came over TLS."""
        return self._stream.session.is_tls

    def _changed(self, size: int) -> None:
        """Take note of a subscription more or less, which takes so many bytes."""
        self._senders.allowance.used_bytes += size
        self._stream.session.is_subscribed = bool(
            self.channels or self.patterns or self.shard_channels or self.watches
        )
        self._stream.choose_words()

    # ------------------------------------------------------------ subscriptions

    def subscribe(self, kind: str, names: list[bytes]) -> None:
        """Listen to channels or patterns; to those it listens to already, still.

        Args:
            kind: `channels`, `patterns` or `shard_channels`.
            names: Of that kind.

        Raises:
            CommandError: One is too long, or the subscriptions of all connections
                take too much memory. Nothing was done.
        """
        own: dict[bytes, None] = getattr(self, kind)
        if kind == "patterns":
            for name in names:
                compile_pattern(name)
        size = sum(len(name) + _SUBSCRIPTION_BYTES for name in names if name not in own)
        self._senders.allowance.check(size)
        subscriptions = self._senders.subscriptions
        listeners = getattr(subscriptions, kind)
        for name in names:
            if name not in own:
                subscriptions.add(listeners, name, self)
                own[name] = None
                self._changed(len(name) + _SUBSCRIPTION_BYTES)

    def unsubscribe(self, kind: str, name: bytes) -> None:
        """Listen no longer to a channel or pattern, if it does."""
        own: dict[bytes, None] = getattr(self, kind)
        if name in own:
            del own[name]
            subscriptions = self._senders.subscriptions
            subscriptions.remove(getattr(subscriptions, kind), name, self)
            self._changed(-len(name) - _SUBSCRIPTION_BYTES)

    def clear(self) -> None:
        """Listen to nothing and watch nothing any more."""
        for kind in ("channels", "patterns", "shard_channels"):
            for name in list(getattr(self, kind)):
                self.unsubscribe(kind, name)
        for number in list(self.watches):
            self.end_watch(number)

    # ------------------------------------------------------------ watches

    def begin_watch(
        self, key: bytes, *, is_prefix: bool, previous: bool, first_revision: int | None
    ) -> tuple[int, int]:
        """Be told changes of a key, or of those with a prefix.

        Returns:
            The number of the watch, and the revision after which its changes begin.

        Raises:
            CommandError: The watches of all connections take too much memory.
            CompactedError: The first revision is gone.
        """
        size = len(key) + _WATCH_BYTES
        self._senders.allowance.check(size)
        number = self._watch_number + 1
        watch = Watch(self, number, key, is_prefix=is_prefix, previous=previous)
        position = self._senders.watches.add(watch, first_revision)
        self._watch_number = number
        self.watches[number] = watch
        self._changed(size)
        return number, position

    def end_watch(self, number: int) -> bool:
        """End a watch; False if there is none of that number."""
        watch = self.watches.get(number)
        if watch is None:
            return False
        self._senders.watches.remove(watch)
        self.watch_ended(number)
        return True

    def tell_progress(self, number: int) -> None:
        """Tell up to which revision a watch has been told everything."""
        self._senders.watches.tell_progress(self.watches[number])

    def forget_watches(self) -> None:
        """Let go of watches that the hub has forgotten."""
        for number in list(self.watches):
            self.watch_ended(number)

    def watch_ended(self, number: int) -> None:
        """Forget a watch that has ended."""
        watch = self.watches.pop(number)
        self._changed(-len(watch.key) - _WATCH_BYTES)

    # ------------------------------------------------------------ messages

    @property
    def protocol(self) -> int:
        """RESP version of the messages."""
        return self._stream.session.protocol

    @property
    def values_bytes_max(self) -> int:
        """Most bytes of values in one message of a watch."""
        limits = self._senders.limits
        return max(limits.output_buffer_bytes_max // 4, limits.value_bytes_max)

    @property
    def is_writable(self) -> bool:
        """Whether the client takes more; `WatchHub.resume` is called when it does again."""
        return self._stream.client.writable and not self._stream.ending

    def has_room(self) -> bool:
        """Whether the client takes what it is sent, as far as one knows."""
        return self.is_writable and self._watch_bytes < _ROOM_BYTES

    def may_know(self, key: bytes) -> bool:
        """Whether the user may read a key."""
        judge = self._stream.session.judge
        return judge is None or judge.may_read(key)

    def push(self, message: Encoded) -> None:
        """Send a message of a channel, or a monitor its line, unless this client is too slow."""
        if self._stream.ending:
            return
        data = message.encoded(self.protocol)
        size = self._message_bytes + len(data)
        if self._message_bytes and size > self._senders.limits.push_buffer_bytes_max:
            self._end_too_slow()
            return
        self._message_bytes = size
        self._send([data])

    def push_parts(self, parts: list[bytes]) -> int:
        """Send an encoded message of a watch; return its size in bytes."""
        size = sum(map(len, parts))
        if not self._stream.ending:
            self._watch_bytes += size
            self._send(parts)
        return size

    def _send(self, parts: list[bytes]) -> None:
        self._senders.statistics.messages_pushed += 1
        self._stream.push(parts)

    def taken(self) -> None:
        """The client has taken all messages, as far as one knows."""
        self._message_bytes = self._watch_bytes = 0

    def resume(self) -> None:
        """Go on after what the client has just taken."""
        if self.watches:
            self._senders.watches.resume(list(self.watches.values()))

    def _end_too_slow(self) -> None:
        """Tell a client after its last message that there will be no more, and close."""
        senders, stream = self._senders, self._stream
        senders.statistics.connections_closed_slow += 1
        senders.observer.event("subscriber_too_slow", client=stream.client.origin)
        self.clear()
        self.is_too_slow = True
        stream.farewell = encode_error(TOO_SLOW)
        stream.finish_soon()
