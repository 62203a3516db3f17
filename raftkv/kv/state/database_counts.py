"""Per-database key counts.

`database_index` counts all stored keys; the counts here exclude expired ones.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from raftkv.kv.catalog.databases import database_of
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.entries import DEADLINE, VALUE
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


def summaries(keyspace: Keyspace) -> list[list[int]]:
    """Return the figures of INFO keyspace for each non-empty database.

    They are its number, its keys, those with a deadline, their average TTL in milliseconds, and its
    hashes with expiring fields. The last three may be estimates.
    """
    counts = {database: count for database, count in key_counts(keyspace).items() if count}
    if not has_other_databases(keyspace):
        figures = [keyspace.expiring_count(), keyspace.average_ttl_ms()]
        return [[0, counts[0], *figures, len(keyspace.field_deadlines)]] if counts else []
    keys, key_step = _sampled(keyspace, keyspace.deadlines)
    hashes, hash_step = _sampled(keyspace, keyspace.field_deadlines)
    rows, now_ms = [], keyspace.log_time_ms
    for database, count in sorted(counts.items()):
        deadlines = keys[database]
        expiring, hash_count = len(deadlines) * key_step, len(hashes[database]) * hash_step
        # A sample of all databases may miss a small one.
        if key_step * hash_step > 1 and (exact := _counted(keyspace, database)) is not None:
            deadlines, hash_count = exact
            expiring = len(deadlines)
        ttl_ms = sum(deadlines) // len(deadlines) - now_ms if deadlines else 0
        rows.append([database, count, min(expiring, count), ttl_ms, min(hash_count, count)])
    return rows


def _sampled(keyspace: Keyspace, index: DeadlineIndex) -> tuple[dict[int, list[int]], int]:
    """Return some deadlines of live keys by database, and how many keys each stands for."""
    step = 1 + len(index) // _SAMPLED_MAX
    lost, now_ms = keyspace.lost_keys(), keyspace.log_time_ms
    found: dict[int, list[int]] = defaultdict(list)
    for deadline_ms, key in index.sample(step):
        if deadline_ms > now_ms and key not in lost:
            found[database_of(key)].append(deadline_ms)
    return found, step


def _counted(keyspace: Keyspace, database: int) -> tuple[list[int], int] | None:
    """Return a small database's deadlines, and its number of hashes with expiring fields."""
    names = keyspace.expect_databases().known_names(database)
    if names is None:
        return None
    lost, now_ms, buckets = keyspace.lost_keys(), keyspace.log_time_ms, keyspace.buckets
    entries = [buckets[number][key] for number, key in names if key not in lost]
    deadlines = [entry[DEADLINE] for entry in entries if entry[DEADLINE] > now_ms]
    values = [entry[VALUE] for entry in entries]
    return deadlines, sum(type(one) is not bytes and one.due_ms > now_ms for one in values)


def has_other_databases(keyspace: Keyspace) -> bool:
    """Whether a key outside database 0 is stored.

    The answer is the same on every node, whereas the existence of the database index is not.
    """
    return keyspace.databases is not None and any(keyspace.databases.counts)


def stored_keys(keyspace: Keyspace, database: int) -> list[bytes]:
    """Return a database's keys, including expired ones; the order differs between nodes."""
    return keyspace.expect_databases().keys_of(database, keyspace.buckets)
