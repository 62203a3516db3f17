"""Queues the keyspace events of applied commands for this node's subscribers.

The store records events only while the flags enable some and the node has subscribers. The queue is
not replicated, so no result may depend on it. It outlives a store that a snapshot replaces.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from raftkv.config.event_flags import parse_event_flags
from raftkv.kv.catalog import cluster_version
from raftkv.kv.state.entries import DEADLINE, Entry, own_deadline
from raftkv.kv.state.settings import KEYSPACE_EVENTS, UNSET, Settings

# Limit: accounted size of the events that wait for delivery. Further ones are dropped.
QUEUED_BYTES_MAX: Final = 64 * 1024 * 1024
# Accounted size of an event besides its key.
_EVENT_BYTES: Final = 128


class EventQueue:
    """Decides which events are enabled, and holds them until the server takes them.

    Attributes:
        configured: The flags in this node's config file, which apply before cluster version 4.
        override: Flags set on this node before cluster version 4. They apply until flags are set
            for the cluster.
        has_own_flags: Whether either of these may enable events.
        flags: The flags of the last batch that was recorded.
        events: The stored key and the name of each event, oldest first.
        dropped: Events that did not fit; the server resets it.
        failure: An unexpected exception that lost a command's events; the server resets it.
    """

    def __init__(self, configured: str = "", has_subscribers: Callable[[], bool] = bool) -> None:
        self.configured = configured
        self.override: str | None = None
        self.has_own_flags = bool(configured)
        self.flags: frozenset[str] = frozenset()
        self.events: deque[tuple[bytes, bytes]] = deque()
        self.dropped = 0
        self.failure: Exception | None = None
        self._has_subscribers = has_subscribers
        self._bytes = 0
        self._final_count = 0

    def set_override(self, flags: str) -> None:
        self.override, self.has_own_flags = flags, bool(flags or self.configured)

    def setting(self, settings: Settings, version: int) -> str:
        """Return the effective `notify-keyspace-events` flags for these settings and version."""
        shared = settings.get(KEYSPACE_EVENTS, UNSET)
        if shared.override is not None:
            self.override = None
            return shared.override.decode()
        if self.override is not None:
            return self.override
        is_shared = version >= cluster_version.SHARED_SETTINGS
        return shared.configured.decode() if is_shared else self.configured

    def begin_batch(self, settings: Settings, version: int) -> bool:
        """Return whether the events of the next batch must be recorded."""
        text = self.setting(settings, version)
        if not ("K" in text or "E" in text) or not self._has_subscribers():
            return False
        self.flags = parse_event_flags(text)
        return True

    def add(self, event_class: str, name: bytes, key: bytes) -> None:
        """Queue an event if its class is enabled."""
        if event_class not in self.flags:
            return
        if self._bytes >= QUEUED_BYTES_MAX:
            self.dropped += 1
            return
        self._bytes += len(key) + _EVENT_BYTES
        self.events.append((key, name))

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
            self._bytes -= len(self.events.pop()[0]) + _EVENT_BYTES

    def take(self, count_max: int) -> Iterator[tuple[bytes, bytes]]:
        """Remove and yield the oldest events. Call this only between batches."""
        for _ in range(min(count_max, len(self.events))):
            event = self.events.popleft()
            self._bytes -= len(event[0]) + _EVENT_BYTES
            yield event
