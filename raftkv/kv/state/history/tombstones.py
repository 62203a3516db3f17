"""Recently removed keys, so that EXEC notices a watched key that was created and removed again.

The history cannot tell: under load it spans less than a second, and it omits a key that one
transaction both creates and deletes. A tombstone is the CRC-32 of a key's name and its last modify
revision, 12 bytes in all. Each database has its own, so a cache does not displace those of others.

Tombstones are replicated from cluster version 5, and the constants here are part of the log format.

Invariants:
* Every removed key has a tombstone or a floor at or above its last modify revision.
* Until a log entry ends, its removals keep their whole names and displace nothing. So a dry run,
  which may remove fewer expired keys than its entry, gives the same answers.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Iterable
from itertools import compress
from typing import Final
from zlib import crc32

from raftkv.kv.catalog.databases import DATABASES, PREFIX_BYTES, prefix_of
from raftkv.kv.state.buckets import bucket_of

SHARDS: Final = 512
# Limit: a shard with twice this many tombstones keeps the newest. That is 3 MiB per database.
KEPT: Final = 256

_DATABASE_BY_PREFIX: Final = {prefix_of(database): database for database in range(1, DATABASES)}

# The last modify revision of each removed key, and the revision of each database's flush.
type Removals = dict[bytes | int, int]
# Database, shard or None for the whole database, floor, hashes, revisions.
type Row = tuple[int, int | None, int, Iterable[int], Iterable[int]]


class _Shard:
    """The tombstones of two buckets; those at or below `floor` may have been dropped."""

    __slots__ = ("floor", "hashes", "revisions")

    def __init__(
        self, floor: int = 0, hashes: Iterable[int] = (), revisions: Iterable[int] = ()
    ) -> None:
        self.floor = floor
        self.hashes = array("I", hashes)
        self.revisions = array("Q", revisions)

    def trim(self) -> None:
        """Keep the newest tombstone of each hash, and of those at most the newest `KEPT`."""
        hashes, revisions = self.hashes.tolist(), self.revisions.tolist()
        if len(set(hashes)) < len(hashes):
            newest = dict(sorted(zip(hashes, revisions, strict=True)))
            hashes, revisions = [*newest], [*newest.values()]
        if len(revisions) > KEPT:
            self.floor = max(self.floor, sorted(revisions)[-KEPT - 1])
        floor = self.floor
        stays = [revision > floor for revision in revisions]
        self.hashes = array("I", [*compress(hashes, stays)])
        self.revisions = array("Q", [*compress(revisions, stays)])

    def has_after(self, crc: int, since: int) -> bool:
        # A search of the bytes rules out most keys quickly.
        return crc.to_bytes(4, sys.byteorder) in self.hashes.tobytes() and any(
            one == crc and revision > since
            for one, revision in zip(self.hashes, self.revisions, strict=True)
        )


class Tombstones:
    """The tombstones of one store.

    Attributes:
        of_command: Removals by the running command; a rollback clears them.
        of_entry: Removals by the earlier commands of the running log entry.
    """

    __slots__ = ("_floors", "_shards", "of_command", "of_entry")

    def __init__(self) -> None:
        self.of_command: Removals = {}
        self.of_entry: Removals = {}
        self._floors = [0] * DATABASES
        self._shards: list[dict[int, _Shard]] = [{} for _ in range(DATABASES)]

    def may_have_after(self, key: bytes, since: int) -> bool:
        """Whether an earlier command may have removed a version of the key newer than `since`."""
        database, recent = _DATABASE_BY_PREFIX.get(key[:PREFIX_BYTES], 0), self.of_entry
        if max(self._floors[database], recent.get(database, 0), recent.get(key, 0)) > since:
            return True
        shard = self._shards[database].get(bucket_of(key) % SHARDS)
        return shard is not None and (shard.floor > since or shard.has_after(crc32(key), since))

    def end_command(self) -> None:
        self.of_entry.update(self.of_command)
        self.of_command.clear()

    def end_entry(self) -> None:
        """Turn the removals of a log entry into tombstones."""
        removals, shards = self.of_entry, self._shards
        keys = [key for key in removals if isinstance(key, bytes)]
        if len(keys) < len(removals):
            for database in range(DATABASES):
                if database in removals:
                    self.forget(database, removals[database])
        # A flush removes keys in an order that differs between nodes.
        keys.sort()
        for key in keys:
            own = shards[_DATABASE_BY_PREFIX.get(key[:PREFIX_BYTES], 0)]
            number = bucket_of(key) % SHARDS
            shard = own.get(number) or own.setdefault(number, _Shard())
            shard.hashes.append(crc32(key))
            shard.revisions.append(removals[key])
            if len(shard.hashes) >= 2 * KEPT:
                shard.trim()
        removals.clear()

    def forget(self, database: int, revision: int) -> None:
        """Replace a database's tombstones with a floor: any key may have existed until then."""
        self._floors[database] = revision
        self._shards[database] = {}

    def freeze(self) -> list[Row]:
        """Return a copy for a snapshot; call it between log entries."""
        rows: list[Row] = []
        for database, shards in enumerate(self._shards):
            if self._floors[database]:
                rows.append((database, None, self._floors[database], (), ()))
            for number, shard in sorted(shards.items()):
                rows.append((database, number, shard.floor, shard.hashes[:], shard.revisions[:]))
        return rows

    def load(self, row: Row) -> None:
        """Add a row of a snapshot.

        Raises:
            ValueError: It is invalid.
        """
        database, number, floor, hashes, revisions = row
        try:
            shard = _Shard(floor, hashes, revisions)
        except OverflowError:
            raise ValueError("a tombstone is out of range") from None
        is_placed = 0 <= database < DATABASES and 0 <= (number or 0) < SHARDS
        if not is_placed or floor < 0 or not len(shard.hashes) == len(shard.revisions) < 2 * KEPT:
            raise ValueError("a row of tombstones is invalid")
        if number is None:
            self._floors[database] = floor
        else:
            self._shards[database][number] = shard
