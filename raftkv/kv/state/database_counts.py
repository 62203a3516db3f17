"""How many keys each database has, and the end of all of one.

The keys that are held are counted by `database_index`; dead ones are left out here. Called by
`scan` and `generic`.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.databases import database_of
from raftkv.kv.state.database_index import NAMED_MAX
from raftkv.kv.state.keyspace import Keyspace, bucket_of

# Deadlines that one question looks at.
_SAMPLED_MAX: Final = 20_000
# So many keys are removed one by one, which the history can tell.
_REMOVED_SINGLY_MAX: Final = 1024


def key_counts(keyspace: Keyspace) -> dict[int, int]:
    """Return the number of live keys of each database that has any."""
    if keyspace.databases is None:
        return {0: keyspace.key_count()}
    counts = keyspace.databases.counts.copy()
    due = keyspace.deadlines.irange(None, (keyspace.log_time_ms + 1, b""))
    # A third part says that only a field of it is over.
    dead = {key for _, key, *fields in due if not fields}
    for key in dead | keyspace.lost_keys():
        counts[database_of(key)] -= 1
    return counts


def expiring_count(keyspace: Keyspace, database: int) -> int:
    """Return about how many keys of a database have a deadline."""
    if not has_others(keyspace):
        return 0 if database else keyspace.expiring_count()
    deadlines = keyspace.deadlines
    step = 1 + len(deadlines) // _SAMPLED_MAX
    return step * sum(
        not fields and database_of(key) == database for _, key, *fields in deadlines[::step]
    )


def has_others(keyspace: Keyspace) -> bool:
    """Whether a key of another database than 0 is held; the same on every node.

    Whether there is an index of databases is not, as it comes of all that a node has seen.
    """
    return keyspace.databases is not None and any(keyspace.databases.counts)


def held_keys(keyspace: Keyspace, database: int) -> list[bytes]:
    """Return the keys of a database, dead ones included, in an order that differs between nodes."""
    return keyspace.expect_databases().keys_of(database, keyspace.buckets)


def flush_database(keyspace: Keyspace, database: int) -> None:
    """Remove every key of one database, under one revision."""
    if not has_others(keyspace):
        if not database and keyspace.flush():
            keyspace.revision += 1
        return
    count = keyspace.expect_databases().counts.get(database, 0)
    if not count:
        return
    if count > NAMED_MAX:
        keyspace.flush_database(database)
    elif count > _REMOVED_SINGLY_MAX:
        keyspace.flush_keys(held_keys(keyspace, database))
    else:
        for key in sorted(held_keys(keyspace, database), key=lambda key: (bucket_of(key), key)):
            keyspace.remove(key)
    keyspace.revision += 1
