"""The keys of one cache in the order of their last use, with their sizes.

One dict of millions of keys would stop the node whenever it is resized or freed, so the keys are
spread over several. Each is in the order of use, and a counter tells the order between them. No
result depends on which dict holds a key.
"""

from __future__ import annotations

from itertools import islice
from operator import itemgetter
from typing import Final

# A prime, because a dict places its keys by the low bits of the same hash.
SHARDS: Final = 31
# The oldest keys are looked up in bulk: this many from each dict.
_OLDEST_PER_SHARD: Final = 128
# A *use* is one integer: a multiple of `_TICK` that grows with each use, plus the key's size.
_TICK: Final = 1 << 44
_SIZE_MASK: Final = _TICK - 1


class LruOrder:
    """An exact LRU order.

    Attributes:
        used_bytes: The sum of the keys' sizes.
        shards: The last use of each key; do not modify.
    """

    __slots__ = ("_oldest", "_time", "shards", "used_bytes")

    def __init__(self) -> None:
        self.used_bytes = self._time = 0
        self.shards: list[dict[bytes, int]] = [{} for _ in range(SHARDS)]
        # Candidates for `pop_oldest`, the next one last. A key that was used since is skipped.
        self._oldest: list[tuple[bytes, int]] = []

    def __len__(self) -> int:
        return sum(map(len, self.shards))

    def size_of(self, key: bytes) -> int:
        """Return a key's size, or 0 if it is absent."""
        return self.shards[hash(key) % SHARDS].get(key, 0) & _SIZE_MASK

    def put(self, key: bytes, size: int) -> None:
        """Make a key the most recently used one, or remove it if `size` is 0."""
        shard = self.shards[hash(key) % SHARDS]
        self.used_bytes += size - (shard.pop(key, 0) & _SIZE_MASK)
        if size:
            self._time += _TICK
            shard[key] = self._time + size

    def touch(self, key: bytes) -> None:
        """Make a key the most recently used one, if it is present."""
        shard = self.shards[hash(key) % SHARDS]
        if use := shard.pop(key, 0):
            self._time += _TICK
            shard[key] = self._time + (use & _SIZE_MASK)

    def expedite(self, key: bytes) -> None:
        """Make a present key the next result of `pop_oldest`."""
        self._oldest.append((key, self.shards[hash(key) % SHARDS][key]))

    def pop_oldest(self) -> bytes:
        """Remove and return the least recently used key; the order must not be empty."""
        while True:
            if not self._oldest:
                self._find_oldest()
            key, use = self._oldest.pop()
            shard = self.shards[hash(key) % SHARDS]
            if shard.get(key) == use:
                del shard[key]
                self.used_bytes -= use & _SIZE_MASK
                return key

    def _find_oldest(self) -> None:
        found: list[tuple[bytes, int]] = []
        complete_until = self._time + _TICK
        for shard in self.shards:
            found += islice(shard.items(), _OLDEST_PER_SHARD)
            if len(shard) > _OLDEST_PER_SHARD:
                complete_until = min(complete_until, found[-1][1])
        found.sort(key=itemgetter(1), reverse=True)
        self._oldest = [item for item in found if item[1] <= complete_until]
