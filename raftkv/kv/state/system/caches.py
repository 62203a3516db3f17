"""Cache rules as replicated state: which keys may be evicted. See docs/internals/caches.md.

A cache is named by its stored prefix: that of its database, followed by that of its rule.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from raftkv.config.cache_rules import PREFIX_BYTES_MAX, CacheRule
from raftkv.kv.catalog.databases import DATABASES, MARK, prefix_of

# Eviction follows the writes by a commit, so with caches the dataset may exceed `maxmemory` by this
# much. Part of the log format.
HEADROOM_BYTES: Final = 64 * 1024 * 1024


def checked_rule(db: object, prefix: object, bytes_max: object) -> CacheRule:
    """Return a rule from the log or a snapshot.

    Raises:
        TypeError, ValueError: It is invalid.
    """
    if type(db) is not int or type(prefix) is not bytes or type(bytes_max) is not int:
        raise TypeError("a cache rule has a field of a wrong type")
    if not 0 <= db < DATABASES or bytes_max < 0 or len(prefix) > PREFIX_BYTES_MAX:
        raise ValueError("a cache rule has a field that is out of range")
    if not db and prefix.startswith(MARK):
        raise ValueError("a cache rule of database 0 names another database")
    return CacheRule(db, prefix, bytes_max)


def name_of(rule: CacheRule) -> bytes:
    """Return the prefix of the stored keys that a rule covers."""
    return prefix_of(rule.db) + rule.prefix


class CacheRules:
    """An immutable set of rules; of two with the same database and prefix, the later one counts.

    Attributes:
        sizes: The size of each cache; keep rules are absent.
        scopes: Stored prefixes, each with its cache or None. The first match decides.
    """

    __slots__ = ("_rules", "scopes", "sizes")

    def __init__(self, rules: Iterable[CacheRule] = ()) -> None:
        self._rules = sorted({name_of(rule): rule for rule in rules}.values())
        self.sizes = {name_of(rule): rule.bytes_max for rule in self._rules if rule.bytes_max}
        # In reverse order, a prefix follows the longer ones that begin with it.
        self.scopes = [
            (name_of(rule), name_of(rule) if rule.bytes_max else None)
            for rule in reversed(self._rules)
        ]
        # Database 0 has no prefix, so its rules would match the keys of all others too.
        self.scopes.insert(sum(rule.db > 0 for rule in self._rules), (MARK, None))

    def __iter__(self) -> Iterator[CacheRule]:
        return iter(self._rules)

    def __len__(self) -> int:
        return len(self._rules)

    def __contains__(self, rule: object) -> bool:
        return rule in self._rules

    def cache_of(self, key: bytes) -> bytes | None:
        """Return the cache that a stored key belongs to; None if it must not be evicted."""
        for prefix, cache in self.scopes:
            if key.startswith(prefix):
                return cache
        return None

    def of_database(self, db: int) -> list[tuple[bytes, int]]:
        """Return the prefix and size of each rule of a database."""
        return [(rule.prefix, rule.bytes_max) for rule in self._rules if rule.db == db]


class Caches(NamedTuple):
    """The replicated state of all caches; replaced on change.

    Attributes:
        had_rules: Whether the cluster has ever had a rule. Config files count only until then.
        is_full: The leader found that the keys outside the caches alone exceed `maxmemory`.
        evicted: Number of evicted keys, by cache.
        evicted_total: The same for all caches, including removed ones.
    """

    rules: CacheRules = CacheRules()
    had_rules: bool = False
    is_full: bool = False
    evicted: Mapping[bytes, int] = {}
    evicted_total: int = 0

    @property
    def headroom_bytes(self) -> int:
        """How far the dataset may exceed `maxmemory`."""
        return HEADROOM_BYTES if self.rules.sizes and not self.is_full else 0

    def with_rules(self, rules: CacheRules) -> Caches:
        evicted = {cache: self.evicted.get(cache, 0) for cache in rules.sizes}
        return Caches(rules, True, self.is_full and bool(evicted), evicted, self.evicted_total)
