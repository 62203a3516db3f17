"""Keeps the leader's LRU order of each cache in step with the store.

Writes arrive through the history. What the history cannot tell, after an election, a flush or a
change of rules, is found by a scan in slices, which keeps the order of the keys that are known.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from operator import itemgetter
from typing import Final

from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.memory.memory_accounting import UNLIMITED
from raftkv.kv.state.system.caches import CacheRules
from raftkv.kv.store import KvStore

# Limit: keys that a scan examines per turn, besides as many as caches received in that turn.
SCAN_SLICE_KEYS: Final = 2048
# A new leader takes the keys of so many revisions as recently used.
_RECENT_REVISIONS: Final = 8192

# A prime, because a dict places its keys by the low bits of the same hash.
SHARDS: Final = 31
# The oldest keys are looked up in bulk: this many from each dict.
_OLDEST_PER_SHARD: Final = 128
# A *use* is one integer: a multiple of `_TICK` that grows with each use, plus the key's size.
_TICK: Final = 1 << 44
_SIZE_MASK: Final = _TICK - 1


class LruOrder:
    """An exact LRU order.

    One dict of millions of keys would stop the node whenever it is resized or freed, so the keys
    are spread over several. Each is in the order of use, and a counter tells the order between
    them. No result depends on which dict holds a key.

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


class CacheIndex:
    """The evictable keys of one store.

    Attributes:
        orders: The keys of each cache.
        room_bytes: What `maxmemory` leaves for all caches; the evictor sets it.
    """

    def __init__(self, store: KvStore, garbage: list[dict[bytes, int]]) -> None:
        """Follow a store until `close`; dicts that are no longer needed are added to `garbage`."""
        self.orders: dict[bytes, LruOrder] = {}
        self.room_bytes = UNLIMITED
        self._store = store
        self._garbage = garbage
        self._changes = store.follow_changes()
        self._rules = CacheRules()
        self._scan: Iterator[None] | None = None
        self._scanned: object = None

    @property
    def is_scanning(self) -> bool:
        """Whether keys may be missing from the orders."""
        return self._scan is not None

    def catch_up(self) -> int:
        """Take in the store's changes, and scan a slice; return the cache keys written."""
        store = self._store
        if store.caches.rules is not self._rules:
            self._set_rules(store.caches.rules)
        keys = self._changes.take()
        written = self.count(keys) if keys else 0
        # A flush does not restart a scan, so that frequent ones cannot keep it from its end.
        if self._scan is None and self._scanned != store.history.cut_count:
            self._scanned, self._scan = store.history.cut_count, self._scan_store()
        if self._scan is not None:
            steps = SCAN_SLICE_KEYS + written
            if len([*islice(self._scan, steps)]) < steps:
                self._scan = None
        return written

    def _set_rules(self, rules: CacheRules) -> None:
        if rules.scopes != self._rules.scopes:
            self._scan = self._scanned = None
        self._rules, before = rules, self.orders
        self.orders = {cache: before.pop(cache, LruOrder()) for cache in rules.sizes}
        self._garbage += [shard for order in before.values() for shard in order.shards]

    def count(self, keys: Mapping[bytes, int | None]) -> int:
        """Count any keys as just used, with these sizes; None is looked up.

        Returns:
            The number of those that are evictable.
        """
        cache_of, sizes, orders = self._rules.cache_of, self._rules.sizes, self.orders
        evictable_bytes, count = self._store.evictable_bytes, 0
        for key, known in keys.items():
            if (cache := cache_of(key)) is not None:
                size = evictable_bytes(key) if known is None else known
                orders[cache].put(key, size)
                count += size > 0
                if size > sizes[cache] or size > self.room_bytes:
                    # It can never stay, so it must not displace the others first.
                    orders[cache].expedite(key)
        return count

    def touch(self, keys: Iterable[bytes]) -> None:
        """Count any keys as just used."""
        cache_of, orders = self._rules.cache_of, self.orders
        for key in keys:
            if (cache := cache_of(key)) is not None:
                orders[cache].touch(key)

    def _scan_store(self) -> Iterator[None]:
        """Correct the orders, one key per step."""
        store, cache_of, orders = self._store, self._rules.cache_of, dict(self.orders)
        for name, order in orders.items():
            for shard in order.shards:
                for key in [*shard]:
                    if cache_of(key) != name or not store.evictable_bytes(key):
                        order.put(key, 0)
                    yield
        has_added = False
        for number in range(BUCKET_COUNT):
            for key in store.keys_of_bucket(number):
                if (cache := cache_of(key)) is not None:
                    size = store.evictable_bytes(key)
                    if size != orders[cache].size_of(key):
                        orders[cache].put(key, size)
                        has_added = True
                yield
        if has_added:
            history = store.history
            first = max(history.compacted, history.revision - _RECENT_REVISIONS)
            for key in [one[2] for one in history.changes_after(first, 4 * _RECENT_REVISIONS)]:
                self.touch((key,))
                yield

    def close(self) -> None:
        self._changes.close()
        self._set_rules(CacheRules())
