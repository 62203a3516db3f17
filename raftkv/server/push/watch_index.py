"""Watches, and the index that finds those matching a changed key.

`WatchIndex` needs one dict lookup for exact keys, and one walk along the key for prefixes.
Unrelated watches therefore cost a change almost nothing, however many there are.
"""

from __future__ import annotations

from typing import Protocol

from raftkv.kv.catalog.databases import database_of, prefix_in
from raftkv.server.push.prefix_tree import PrefixTree


class Watcher(Protocol):
    """The client interface that a watch needs."""

    @property
    def protocol(self) -> int:
        """RESP version, 2 or 3."""
        ...

    @property
    def values_bytes_max(self) -> int:
        """Maximum total size of the values in one message."""
        ...

    def has_room(self) -> bool:
        """Whether another message may be sent now."""
        ...

    @property
    def is_writable(self) -> bool:
        """Whether the client accepts output; if not, `WatchHub.resume` is called once it does."""
        ...

    def push_parts(self, parts: list[bytes]) -> int:
        """Send an encoded message, even if there is no room; must not raise.

        Returns:
            The message's size in bytes.
        """
        ...

    def watch_ended(self, number: int) -> None:
        """Called when the hub has ended a watch."""
        ...


class KeyWatch:
    """One connection's watch on a key or prefix, and its delivery position.

    Attributes:
        watcher: The connection.
        number: Identifies the watch on that connection.
        key: The key or prefix.
        database: The database of `key`.
        is_prefix: `key` is a prefix.
        previous: Events include the previous value.
        position: Revision up to which everything was delivered; see `WatchHub.reached`.
        told: Revision of the latest message sent.
        is_live: The watch has caught up, and receives changes as they happen.
        is_blocked: The watch is lagging, and waits for its connection to become writable.
        has_ended: The watch receives no further messages.
    """

    __slots__ = (
        "database",
        "has_ended",
        "is_blocked",
        "is_live",
        "is_prefix",
        "key",
        "number",
        "position",
        "previous",
        "told",
        "watcher",
    )

    def __init__(
        self, watcher: Watcher, number: int, key: bytes, *, is_prefix: bool, previous: bool
    ) -> None:
        """Describe a watch; `WatchHub.add` starts it."""
        self.watcher = watcher
        self.number = number
        self.key = key
        self.database = database_of(key)
        self.is_prefix = is_prefix
        self.previous = previous
        self.position = self.told = 0
        self.is_live = self.is_blocked = self.has_ended = False

    def matches(self, key: bytes) -> bool:
        """Whether the watch covers a key."""
        if not self.is_prefix:
            return key == self.key
        # A prefix shorter than the key's database prefix belongs to database 0.
        return key.startswith(self.key) and len(self.key) >= len(prefix_in(key))


# The watches on one key, or on one prefix.
Watches = dict[KeyWatch, None]


class WatchIndex:
    """Watches indexed by key or prefix; truthy while not empty."""

    def __init__(self) -> None:
        self._keys: dict[bytes, Watches] = {}
        self._prefixes: PrefixTree[KeyWatch] = PrefixTree()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, watch: KeyWatch) -> None:
        """Add a watch that is not in the index yet."""
        self._count += 1
        if watch.is_prefix:
            self._prefixes.add(watch.key, watch)
        else:
            self._keys.setdefault(watch.key, {})[watch] = None

    def remove(self, watch: KeyWatch) -> None:
        """Remove a watch that is in the index."""
        self._count -= 1
        if watch.is_prefix:
            self._prefixes.remove(watch.key, watch)
            return
        watches = self._keys[watch.key]
        del watches[watch]
        if not watches:
            del self._keys[watch.key]

    def matching(self, key: bytes) -> list[Watches]:
        """Return the watches that cover a key: those on the key, and those on each prefix."""
        groups = self._prefixes.matching(key, len(prefix_in(key)))
        return [self._keys[key], *groups] if key in self._keys else groups

    def all(self) -> list[KeyWatch]:
        return [*(watch for watches in self._keys.values() for watch in watches), *self._prefixes]
