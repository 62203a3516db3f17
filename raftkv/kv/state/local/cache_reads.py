"""Counts this node's reads of cache keys, and collects their names for the leader's LRU order."""

from __future__ import annotations

from typing import Final

from raftkv.kv.state.system.caches import CacheRules

# Limit: accounted size of the collected names. Further reads are only counted.
NAMES_BYTES_MAX: Final = 2 * 1024 * 1024
_NAME_BYTES: Final = 64


class CacheReads:
    """Not replicated, so no result may depend on it.

    Attributes:
        hits: Reads that found their key, by cache.
        misses: Reads that did not.
        names: The keys that reads and writes have found since `take_names`.
    """

    __slots__ = ("_cache_of", "_room", "hits", "misses", "names")

    def __init__(self) -> None:
        self._cache_of = CacheRules().cache_of
        self._room = NAMES_BYTES_MAX
        self.hits: dict[bytes, int] = {}
        self.misses: dict[bytes, int] = {}
        self.names: dict[bytes, None] = {}

    def set_rules(self, rules: CacheRules) -> None:
        self._cache_of = rules.cache_of
        self.hits = {cache: self.hits.get(cache, 0) for cache in rules.sizes}
        self.misses = {cache: self.misses.get(cache, 0) for cache in rules.sizes}
        self.take_names()

    def note(self, key: bytes, found: object) -> None:
        """Note a read of any key; `found` is None if it does not exist."""
        cache = self._cache_of(key)
        if cache is None:
            return
        if found is None:
            self.misses[cache] += 1
            return
        self.hits[cache] += 1
        self._collect(key)

    def note_use(self, key: bytes) -> None:
        """Note that a write has found any key; that is neither a hit nor a miss."""
        if self._cache_of(key) is not None:
            self._collect(key)

    def _collect(self, key: bytes) -> None:
        if self._room > 0 and key not in self.names:
            self._room -= len(key) + _NAME_BYTES
            self.names[key] = None

    def take_names(self) -> dict[bytes, None]:
        names, self.names, self._room = self.names, {}, NAMES_BYTES_MAX
        return names
