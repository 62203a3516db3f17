"""The number of keys in each database, and the key names of small databases.

All databases share the keyspace's buckets. With this index, DBSIZE reads no bucket, and FLUSHDB and
SWAPDB of a small database touch only its own keys. Large databases keep no names, to save memory.

The index is derived from the stored keys, including expired ones, and is not replicated. The
keyspace creates it once there may be keys outside database 0, and reports every added or removed
key.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.databases import database_of
from raftkv.kv.state.entries import Bucket

# Limit: size up to which a database keeps its key names.
NAMED_MAX: Final = 16_384


class DatabaseIndex:
    """A store's keys by database.

    Attributes:
        counts: Number of keys in each non-empty database.
    """

    __slots__ = ("_names", "counts")

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        # Omits databases that are empty or have outgrown `NAMED_MAX`.
        self._names: dict[int, set[bytes]] = {}

    @classmethod
    def of_database_0(cls, buckets: list[Bucket]) -> DatabaseIndex:
        """Build the index of a store whose keys are all in database 0."""
        index = cls()
        count = sum(map(len, buckets))
        if count:
            index.counts[0] = count
        if 0 < count <= NAMED_MAX:
            index._names[0] = set().union(*buckets)
        return index

    def add(self, key: bytes) -> None:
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
        """Return a database's keys in no particular order.

        Scans all buckets if the database is large, and once more after it has shrunk.
        """
        if database not in self.counts:
            return []
        if database in self._names:
            return list(self._names[database])
        keys = [key for bucket in buckets for key in bucket if database_of(key) == database]
        if len(keys) <= NAMED_MAX:
            self._names[database] = set(keys)
        return keys
