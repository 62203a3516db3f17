"""How many keys each database holds, and the names of the keys of small databases.

The keys of all databases share the buckets of the keyspace. With this index, DBSIZE looks at none
of them, and FLUSHDB and SWAPDB of a small database only at its own. A large database keeps no
names, so that its keys take no more memory. No part of the replicated state: it follows from the
keys, dead ones included.

Owner: the keyspace, which has one only once there may be keys outside of database 0, and tells it
of every key that comes or goes. Pure.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.databases import database_of
from raftkv.kv.state.entries import Bucket

# Limit: keys of a database whose names are kept.
NAMED_MAX: Final = 16_384


class DatabaseIndex:
    """The keys of a store by database.

    Attributes:
        counts: Number of keys of each database that has any.
    """

    __slots__ = ("_names", "counts")

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        # Without the databases that are empty, or have outgrown `NAMED_MAX`.
        self._names: dict[int, set[bytes]] = {}

    @classmethod
    def of_database_0(cls, buckets: list[Bucket]) -> DatabaseIndex:
        """Return the index of a store that has no keys in other databases."""
        index = cls()
        count = sum(map(len, buckets))
        if count:
            index.counts[0] = count
        if 0 < count <= NAMED_MAX:
            index._names[0] = set().union(*buckets)
        return index

    def add(self, key: bytes) -> None:
        """Count a new key."""
        database = database_of(key)
        count = self.counts[database] = self.counts.get(database, 0) + 1
        if count == 1:
            self._names[database] = {key}
        elif database in self._names:
            if count <= NAMED_MAX:
                self._names[database].add(key)
            else:
                del self._names[database]

    def remove(self, key: bytes) -> None:
        """Forget a key that was counted."""
        database = database_of(key)
        self.counts[database] -= 1
        if not self.counts[database]:
            del self.counts[database]
            self._names.pop(database, None)
        elif database in self._names:
            self._names[database].remove(key)

    def without(self, database: int) -> DatabaseIndex:
        """Return a copy in which one database is empty."""
        index = DatabaseIndex()
        index.counts = {one: count for one, count in self.counts.items() if one != database}
        index._names = {one: keys.copy() for one, keys in self._names.items() if one != database}
        return index

    def keys_of(self, database: int, buckets: list[Bucket]) -> list[bytes]:
        """Return the keys of a database, in no particular order.

        Walks all buckets if it is large, or once after it has been large.
        """
        if database not in self.counts:
            return []
        if database in self._names:
            return list(self._names[database])
        keys = [key for bucket in buckets for key in bucket if database_of(key) == database]
        if len(keys) <= NAMED_MAX:
            self._names[database] = set(keys)
        return keys
