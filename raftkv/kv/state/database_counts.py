"""Per-database key counts and FLUSHDB.

`database_index` counts all stored keys; the counts here exclude expired ones.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import DATABASES, database_of
from raftkv.kv.state.buckets import BUCKET_COUNT, bucket_of
from raftkv.kv.state.database_index import NAMED_MAX
from raftkv.kv.state.deadline_index import DeadlineIndex
from raftkv.kv.state.entries import DEADLINE, MODIFY_REVISION
from raftkv.kv.state.keyspace import Keyspace

# Limit: deadlines sampled for an estimate.
_SAMPLED_MAX: Final = 20_000
# Up to this many keys are removed one by one, so that the history records each removal.
_REMOVED_SINGLY_MAX: Final = 1024
# A flush leaves a tombstone for each key of a database with up to this many live keys.
_TOMBSTONED_MAX: Final = 1024


def key_counts(keyspace: Keyspace) -> dict[int, int]:
    """Return the number of live keys in each non-empty database."""
    if keyspace.databases is None:
        return {0: keyspace.key_count()}
    counts = keyspace.databases.counts.copy()
    for key in keyspace.lost_keys().union(keyspace.due_keys(keyspace.log_time_ms)):
        counts[database_of(key)] -= 1
    return counts


def stored_count(keyspace: Keyspace, database: int | None) -> int:
    """Return the number of keys in a database, or with None in all, including expired ones."""
    if database is not None and keyspace.databases is not None:
        return keyspace.databases.counts.get(database, 0)
    return 0 if database else keyspace.entry_count()


def key_count(keyspace: Keyspace, database: int) -> int:
    """Return the number of live keys in a database."""
    now_ms, index = keyspace.log_time_ms, keyspace.databases
    if index is None or index.counts.get(database, 0) >= keyspace.deadlines.count_until(now_ms):
        return key_counts(keyspace).get(database, 0)
    # Its own keys are fewer than the expired keys of all databases.
    lost, buckets = keyspace.lost_keys(), keyspace.buckets
    return sum(
        not 0 < buckets[bucket_of(key)][key][DEADLINE] <= now_ms and key not in lost
        for key in stored_keys(keyspace, database)
    )


def expiring_count(keyspace: Keyspace, database: int) -> int:
    """Estimate the number of keys in a database that have a deadline."""
    if not has_other_databases(keyspace):
        return 0 if database else keyspace.expiring_count()
    return _sampled_count(keyspace.deadlines, database)


def expiring_hash_count(keyspace: Keyspace, database: int) -> int:
    """Estimate the number of hashes in a database that have a field with a deadline."""
    if not has_other_databases(keyspace):
        return 0 if database else len(keyspace.field_deadlines)
    return _sampled_count(keyspace.field_deadlines, database)


def _sampled_count(deadlines: DeadlineIndex, database: int) -> int:
    step = 1 + len(deadlines) // _SAMPLED_MAX
    return step * sum(database_of(key) == database for _, key in deadlines.every(step))


def has_other_databases(keyspace: Keyspace) -> bool:
    """Whether a key outside database 0 is stored.

    The answer is the same on every node, whereas the existence of the database index is not.
    """
    return keyspace.databases is not None and any(keyspace.databases.counts)


def stored_keys(keyspace: Keyspace, database: int) -> list[bytes]:
    """Return a database's keys, including expired ones; the order differs between nodes."""
    return keyspace.expect_databases().keys_of(database, keyspace.buckets)


def leave_tombstones(keyspace: Keyspace, flushed: int | None) -> None:
    """Record the removals of an imminent flush of one database, or with None of all."""
    if keyspace.cluster_version < cluster_version.TOMBSTONES:
        return
    removals = keyspace.tombstones.of_command
    # Only the number of live keys is the same in a dry run.
    counts = key_counts(keyspace) if flushed is None else {flushed: key_count(keyspace, flushed)}
    for database, count in counts.items():
        if count > _TOMBSTONED_MAX:
            # Reserved names from earlier releases are counted under other numbers.
            removals[database if 0 <= database < DATABASES else 0] = keyspace.revision + 1
            continue
        for number in keyspace.buckets_of(database, range(BUCKET_COUNT)):
            for key in keyspace.keys_in(database, number):
                removals[key] = keyspace.buckets[number][key][MODIFY_REVISION]


def flush_database(keyspace: Keyspace, database: int) -> None:
    """Remove every key of one database, under one revision."""
    if not has_other_databases(keyspace):
        if not database and keyspace.flush():
            keyspace.revision += 1
        return
    index = keyspace.expect_databases()
    count = index.counts.get(database, 0)
    if not count:
        return
    by_own_size = keyspace.cluster_version >= cluster_version.DATABASE_COSTS
    if count > NAMED_MAX and not (by_own_size and index.is_small_part(count)):
        keyspace.flush_database(database)
    elif count > _REMOVED_SINGLY_MAX:
        keyspace.flush_keys(stored_keys(keyspace, database))
    else:
        for key in sorted(stored_keys(keyspace, database), key=lambda key: (bucket_of(key), key)):
            keyspace.remove(key)
    keyspace.revision += 1
