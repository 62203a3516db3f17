"""Redis keyspace notifications.

As in Redis, `CONFIG SET notify-keyspace-events` selects the event classes, and whether a change is
published on `__keyspace@0__:<key>`, `__keyevent@0__:<event>` or both. Events are derived from the
history, not from commands, so they are the same on every node. An event therefore describes a key's
change by the name of the Redis command that most commonly causes it.

Events are delivered at most once, to this node's subscribers that may read the key. `WatchHub`
calls this module for each change.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.commands.generic import type_name
from raftkv.kv.commands.stream_value import Stream
from raftkv.kv.state.entries import DEADLINE, VALUE
from raftkv.kv.state.history import DELETE, EXPIRE, Change
from raftkv.server.push.pubsub import Subscriptions

# In Redis' display order; `A` stands for all flags except K, E, m and n.
_SHOWN: Final = "g$lshzxetd"
_ALL: Final = frozenset(_SHOWN)
_KNOWN: Final = _ALL | frozenset("KEmn")

# Key type -> event class, event for a key that was created or grew, event for one that shrank.
_TYPES: Final = {
    "string": ("$", b"set", b"set"),
    "hash": ("h", b"hset", b"hdel"),
    "list": ("l", b"rpush", b"lpop"),
    "set": ("s", b"sadd", b"srem"),
    "zset": ("z", b"zadd", b"zrem"),
    "stream": ("t", b"xadd", b"xdel"),
}


def parse_flags(text: str) -> frozenset[str]:
    """Parse a value of `notify-keyspace-events`.

    Raises:
        CommandError: It contains an unknown flag.
    """
    flags = set(text)
    if "A" in flags:
        flags = (flags - {"A"}) | _ALL
    if not flags <= _KNOWN:
        raise CommandError("ERR Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    return frozenset(flags)


def show_flags(flags: frozenset[str]) -> str:
    """Format the flags in Redis' order."""
    classes = "A" if flags >= _ALL else "".join(flag for flag in _SHOWN if flag in flags)
    return classes + "".join(flag for flag in "KEmn" if flag in flags)


class KeyspaceEvents:
    """Publishes key changes as keyspace notifications.

    Attributes:
        flags: The enabled flags; initially none.
    """

    def __init__(self, subscriptions: Subscriptions) -> None:
        self.flags: frozenset[str] = frozenset()
        self._subscriptions = subscriptions

    @property
    def is_on(self) -> bool:
        """Whether the flags enable any notification."""
        flags = self.flags
        return bool(flags & {"K", "E"}) and bool(flags - {"K", "E", "m"})

    def changed(self, change: Change) -> None:
        """Publish the enabled events for one change."""
        subscriptions = self._subscriptions
        if subscriptions.channels or subscriptions.patterns:
            for flag, event in events_of(change):
                if flag in self.flags:
                    self._publish(change[2], event)

    def _publish(self, key: bytes, event: bytes) -> None:
        database, name = database_of(prefix_in(key)), client_name(key)
        if "K" in self.flags:
            self._subscriptions.deliver(b"__keyspace@%d__:%b" % (database, name), event, key=key)
        if "E" in self.flags:
            self._subscriptions.deliver(b"__keyevent@%d__:%b" % (database, event), name, key=key)


def events_of(change: Change) -> list[tuple[str, bytes]]:
    """Return the class and name of each event that a change causes."""
    _, kind, _, before, after = change
    if kind == EXPIRE:
        return [("x", b"expired")]
    if kind == DELETE or after is None:
        return [("g", b"del")]
    flag, grown, shrunk = _TYPES[type_name(after[VALUE])]
    events = [("n", b"new")] if before is None else []
    same_type = before is not None and type(before[VALUE]) is type(after[VALUE])
    if before is None or not same_type or before[VALUE] is not after[VALUE]:
        grown_by = len_of(after[VALUE]) - (len_of(before[VALUE]) if same_type and before else 0)
        # A change to a stream's consumer groups alone causes no event.
        if flag != "t" or grown_by:
            events.append((flag, shrunk if grown_by < 0 else grown))
    if after[DEADLINE] != (0 if before is None else before[DEADLINE]):
        if after[DEADLINE]:
            events.append(("g", b"expire"))
        elif before is not None and before[VALUE] is after[VALUE]:
            events.append(("g", b"persist"))
    return events


def len_of(value: object) -> int:
    """Return a collection's element count, or a string's length."""
    if isinstance(value, bytes):
        return len(value)
    return value.length if isinstance(value, Stream) else int(value.size)  # type: ignore[attr-defined]
