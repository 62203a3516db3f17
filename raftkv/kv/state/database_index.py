"""The number and the size of the keys in each database, and the key names of small databases.

All databases share the keyspace's buckets. With this index, a command on a whole database reads
few keys of the others. A database that outgrows `NAMED_MAX` drops its names, to save memory and
time on each write. If it is listed while it is a small part of the store, it collects them again,
bucket by bucket.

The index is derived from the stored keys, including expired ones, and is not replicated: no logged
result may depend on which names it has. The keyspace creates it once there may be keys outside
database 0, and reports every added, resized or removed key.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from raftkv.kv.catalog.databases import (
    DATABASE_BY_PREFIX,
    DATABASES,
    MARK,
    PREFIX_BYTES,
    database_of,
    prefix_of,
)
from raftkv.kv.guard import uninterruptible
from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.entries import Bucket

# Limit: size up to which a database keeps its key names without having been listed.
NAMED_MAX: Final = 16_384
# Keys are a small part of the store if it has this many times more.
_SMALL_PART: Final = 8

# A database's keys by bucket. Omits buckets without any; None if they are not collected yet.
type _Names = dict[int, dict[bytes, None] | None]


class DatabaseIndex:
    """A store's keys by database.

    Attributes:
        counts: Number of keys in each non-empty database.
        sizes: Accounted size of the keys, by database. Reserved names count in database 0.
    """

    __slots__ = ("_named_max", "_names", "counts", "sizes")

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        self.sizes = [0] * DATABASES
        # Omits databases that are empty or have outgrown their `_named_max`.
        self._names: dict[int, _Names] = {}
        self._named_max: dict[int, int] = {}

    @classmethod
    def of_database_0(cls, buckets: list[Bucket], size: int) -> DatabaseIndex:
        """Build the index of a store whose keys are all in database 0."""
        index = cls()
        index.sizes[0] = size
        count = sum(map(len, buckets))
        if count:
            index.counts[0] = count
        if 0 < count <= NAMED_MAX:
            index._names[0] = {at: dict.fromkeys(keys) for at, keys in enumerate(buckets) if keys}
            index._named_max[0] = NAMED_MAX
        return index

    def resize(self, key: bytes, grown: int) -> None:
        """Count the bytes that a key has gained, also by being added or removed."""
        self.sizes[DATABASE_BY_PREFIX.get(key[:PREFIX_BYTES], 0)] += grown

    def add(self, number: int, key: bytes) -> None:
        """Count a new key of bucket `number`."""
        database = database_of(key)
        count = self.counts[database] = self.counts.get(database, 0) + 1
        if count == 1:
            self._names[database] = {number: {key: None}}
            self._named_max.setdefault(database, NAMED_MAX)
        elif database in self._names:
            names = self._names[database]
            if count > self._named_max[database]:
                del self._names[database], self._named_max[database]
            elif number not in names:
                names[number] = {key: None}
            elif (keys := names[number]) is not None:
                keys[key] = None

    def remove(self, number: int, key: bytes) -> None:
        """Forget a key of bucket `number`."""
        database = database_of(key)
        count = self.counts[database] = self.counts[database] - 1
        if not count:
            del self.counts[database]
            self._names.pop(database, None)
        elif database in self._names and (keys := self._names[database][number]) is not None:
            del keys[key]
            if not keys:
                del self._names[database][number]

    def without(self, database: int) -> DatabaseIndex:
        """Return a copy in which one database is empty."""
        index = DatabaseIndex()
        index.counts = {one: count for one, count in self.counts.items() if one != database}
        index.sizes = [0 if one == database else size for one, size in enumerate(self.sizes)]
        index._named_max = self._named_max.copy()
        index._names = {
            one: {number: keys and keys.copy() for number, keys in names.items()}
            for one, names in self._names.items()
            if one != database
        }
        return index

    def is_small_part(self, count: int) -> bool:
        """Whether `count` keys are a small part of the store; the same on every node."""
        return count * _SMALL_PART <= sum(self.counts.values())

    def buckets_of(self, database: int, numbers: Iterable[int]) -> Iterable[int]:
        """Return those of the bucket `numbers` in which a database may have keys."""
        if database in self._names:
            return filter(self._names[database].__contains__, numbers)
        return numbers if database in self.counts else ()

    def must_search(self, database: int, number: int) -> bool:
        """Whether `keys_in` would read the whole bucket."""
        if database in self._names:
            return self._names[database].get(number, ()) is None
        return database in self.counts

    def keys_in(self, database: int, number: int, bucket: Bucket) -> Collection[bytes]:
        """Return a database's keys in one bucket; valid until the next write."""
        if database in self._names:
            keys = self._names[database].get(number, ())
            if keys is not None:
                return keys
        elif database not in self.counts:
            return ()
        if database:
            prefix = prefix_of(database)
            found = [key for key in bucket if key.startswith(prefix)]
        else:
            found = [key for key in bucket if not key.startswith(MARK) or not database_of(key)]
        self._collect(database, number, found)
        return found

    @uninterruptible
    def _collect(self, database: int, number: int, keys: list[bytes]) -> None:
        """Keep the names that a search has found, if the database is small enough."""
        if database not in self._names:
            count = self.counts[database]
            if not self.is_small_part(count):
                return
            self._names[database] = dict.fromkeys(range(BUCKET_COUNT))
            self._named_max[database] = max(NAMED_MAX, 2 * count)
        if keys:
            self._names[database][number] = dict.fromkeys(keys)
        else:
            del self._names[database][number]

    def known_names(self, database: int) -> list[tuple[int, bytes]] | None:
        """Return a small database's keys with their buckets; None if that would need a search."""
        names = self._names.get(database)
        if names is None or self.counts[database] > NAMED_MAX or None in names.values():
            return None
        return [(number, key) for number, keys in names.items() for key in keys or ()]

    def keys_of(self, database: int, buckets: list[Bucket]) -> list[bytes]:
        """Return a database's keys in no particular order."""
        numbers = self.buckets_of(database, range(BUCKET_COUNT))
        return [key for at in numbers for key in self.keys_in(database, at, buckets[at])]
