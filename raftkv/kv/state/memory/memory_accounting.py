"""The accounted size of keys and values, to which `maxmemory` applies.

The sizes are constants rather than measurements, because the limit is enforced when a log entry is
applied, and must act identically on every Python version and machine. They approximate 64-bit
CPython 3.11.

A key costs the bytes of its name and value, plus 290 for its entry (33 each for the headers of key
and value, 96 for the tuple, 32 for a revision, 96 for its share of a bucket), plus 112 if it has a
deadline. A collection costs the bytes of its elements plus `Collection.overhead_bytes` per element.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from raftkv.kv.state.memory.entry_memory import OVERSHOOT_BYTES_MAX

# `hot_loops.set_run` inlines the formula for strings.
ENTRY_BYTES: Final = 290
DEADLINE_BYTES: Final = 112
# Stands for "no limit": larger than any dataset.
UNLIMITED: Final = 1 << 61  # Compiled code keeps this in a register, unlike 1 << 62.
# Part of the log format: how far consumers may exceed the ceiling, besides a 256th of it; and the
# size up to which scripts, and leases, need no room below it.
_CONSUMER_BYTES: Final = 2 * 1024 * 1024
_SIDE_BYTES_FREE: Final = 1024 * 1024


def bytes_of(key: bytes, value: Any, deadline_ms: int) -> int:
    """Return the accounted size of a key; `deadline_ms` is 0 if it does not expire."""
    if type(value) is bytes:
        size = len(key) + len(value) + ENTRY_BYTES
    else:
        size = len(key) + value.content_bytes + value.size * value.overhead_bytes + ENTRY_BYTES
    return size + DEADLINE_BYTES if deadline_ms else size


def headroom_above(capacity: int) -> int:
    """Return the most headroom that caches get above a capacity; part of the log format."""
    return capacity // 8


def consumer_ceiling(ceiling: int) -> int:
    """Return the size that a command which takes work may reach above a ceiling."""
    return ceiling + _CONSUMER_BYTES + ceiling // 256


class DatabaseLimit(NamedTuple):
    """The memory limit of one database.

    Attributes:
        bytes_max: The size that a command which adds data may reach.
        ceiling: Where the allowance of the other commands begins. It is above `bytes_max` if the
            database was larger when the limit was set.
    """

    bytes_max: int
    ceiling: int


class DatasetSize:
    """The accounted size of all keys, and its limits.

    Attributes:
        used: The sum of `bytes_of`; the keyspace updates it with each write.
        maxmemory: The replicated limit, or 0 for none.
        capacity: The replicated size that the nodes have memory for, or 0 if they have plenty.
        limit: The lower of the two, or 0 for none.
        bound: The same plus the headroom of caches, or `UNLIMITED` for none.
        ceiling: The size that no command may take the dataset past, or `UNLIMITED` for none.
        database_limits: By database, in order; replaced on change.
    """

    __slots__ = (
        "_headroom",
        "bound",
        "capacity",
        "ceiling",
        "database_limits",
        "limit",
        "maxmemory",
        "used",
    )

    def __init__(self) -> None:
        self.used = self.maxmemory = self.capacity = self.limit = self._headroom = 0
        self.bound = self.ceiling = UNLIMITED
        self.database_limits: dict[int, DatabaseLimit] = {}

    def set_limit(self, maxmemory: int) -> None:
        """Set the size above which commands that may add data are refused; 0 for none."""
        self.maxmemory = maxmemory
        self.bound = maxmemory + self._headroom if maxmemory else UNLIMITED
        self.limit = maxmemory
        if capacity := self.capacity:
            self.limit = min(capacity, maxmemory or UNLIMITED)
            self.bound = min(self.bound, capacity + min(self._headroom, headroom_above(capacity)))

    def set_capacity(self, capacity: int, ceiling: int = 0) -> None:
        """Set the two limits that follow from the nodes' memory; 0 for none."""
        self.capacity, self.ceiling = capacity, ceiling or UNLIMITED
        self.set_limit(self.maxmemory)

    def set_database_limits(self, limits: dict[int, DatabaseLimit]) -> None:
        self.database_limits = dict(sorted(limits.items()))

    @property
    def stored_ceiling(self) -> int:
        """The ceiling, or 0 for none."""
        return 0 if self.ceiling == UNLIMITED else self.ceiling

    def has_room_beside(self, held: int, added: int) -> bool:
        """Whether scripts or leases, which are not part of the dataset, may grow from `held` bytes.

        The leader lowers the ceiling as they use up memory, but not below a minimum. So they must
        also fit below it by themselves.
        """
        if added <= 0 or held + added <= _SIDE_BYTES_FREE:
            return True
        return max(self.used, held) + added <= self.ceiling

    def set_headroom(self, headroom: int) -> None:
        self._headroom = headroom
        self.set_limit(self.maxmemory)

    def overshoot_limit(self) -> int:
        """Return the maximum size that a transaction or script starting now may reach."""
        return max(self.bound + OVERSHOOT_BYTES_MAX, self.used)
