"""Predicts a node's memory from the shapes of the values that it will hold.

`maxmemory` counts fixed sizes, which are too high for small collections, because a node packs
those. So there are two sums. The constants of the resident one come from measured imports.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from raftkv.config.limits import Limits
from raftkv.kv.algorithms import packed_items, packed_map
from raftkv.kv.rdb.reader import CODES
from raftkv.kv.state.memory.memory_accounting import DEADLINE_BYTES, ENTRY_BYTES
from raftkv.replica.memory.capacity import reserve_of

# An empty node, with its buffers and its recent log.
_BASE_BYTES: Final = 98_000_000
_KEY_BYTES: Final = 215
_DEADLINE_BYTES: Final = 50
_COLLECTION_BYTES: Final = 90
# What one element adds to its content: when `maxmemory` counts it, and in a packed collection.
_ELEMENT_BYTES: Final = {"string": 0} | {one.type_name: one.overhead_bytes for one in CODES}
_PACKED_BYTES: Final = {"hash": 4, "list": 2, "set": 2, "zset": 10, "stream": 55}
_STREAM_ITEM_BYTES: Final = 41


@dataclass(slots=True)
class Shape:
    """The dimensions of a value.

    Attributes:
        kind: Its type, as TYPE names it.
        size: The number of elements, fields or entries.
        strings: The number of strings in these.
        content: Their total length.
        longest: The length of the longest.
    """

    kind: str
    size: int = 0
    strings: int = 0
    content: int = 0
    longest: int = 0

    def add(self, size: int, strings: list[bytes]) -> None:
        """Count `size` more elements, which consist of these strings."""
        lengths = list(map(len, strings))
        self.size += size
        self.strings += len(lengths)
        self.content += sum(lengths)
        self.longest = max(self.longest, max(lengths, default=0))

    def is_packed(self) -> bool:
        """Whether a node stores the value compactly."""
        if self.kind == "hash":
            return self.content + _PACKED_BYTES["hash"] * self.size <= packed_map.PACKED_BYTES_MAX
        is_short = self.longest <= packed_items.ITEM_BYTES_MAX
        return self.kind == "stream" or (is_short and packed_items.fits(self.size, self.content))


@dataclass
class Footprint:
    """What the keys so far will take in a node.

    Attributes:
        keys: The number of keys in each database.
        expiring: How many of them have a TTL.
        counted: The bytes that `maxmemory` and cache rules count for each database.
        heap: The bytes that all keys really take.
    """

    keys: Counter[int] = field(default_factory=Counter)
    expiring: Counter[int] = field(default_factory=Counter)
    counted: Counter[int] = field(default_factory=Counter)
    heap: int = 0

    def add(self, database: int, key: bytes, shape: Shape, *, expires: bool) -> None:
        """Count one key."""
        content = len(key) + shape.content
        counted = real = shape.size * _ELEMENT_BYTES[shape.kind]
        if shape.kind == "stream":
            counted += shape.strings * _STREAM_ITEM_BYTES
        if shape.kind in _PACKED_BYTES:
            real = shape.size * _PACKED_BYTES[shape.kind] if shape.is_packed() else real
            real += _COLLECTION_BYTES
        self.keys[database] += 1
        self.expiring[database] += expires
        self.counted[database] += content + counted + ENTRY_BYTES + expires * DEADLINE_BYTES
        self.heap += content + real + _KEY_BYTES + expires * _DEADLINE_BYTES

    def resident_bytes(self) -> int:
        """Return the size of a node's process after the import."""
        return _BASE_BYTES + self.heap

    def limit_bytes(self) -> int:
        """Return a limit with room for the reserve, the history, and installing a snapshot."""
        limit = needed = self.resident_bytes() + self.heap + Limits().history_bytes_max
        while limit - reserve_of(limit) < needed:
            limit = needed + reserve_of(limit)
        return limit
