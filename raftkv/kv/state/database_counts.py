"""Per-database key counts.

`database_index` counts all stored keys; the counts here exclude expired ones.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.databases import database_of
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.entries import DEADLINE
from raftkv.kv.state.expiry.deadline_index import DeadlineIndex
from raftkv.kv.state.keyspace import Keyspace

# Limit: deadlines sampled for an estimate.
_SAMPLED_MAX: Final = 20_000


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
