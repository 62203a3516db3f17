"""Flushes of one database or of all. They write undo records, and leave the memory to lazy free."""

from __future__ import annotations

from functools import partial
from typing import Final

from raftkv.kv.catalog.cluster_version import RETURNED_POPS
from raftkv.kv.catalog.databases import DATABASES, database_of
from raftkv.kv.guard import uninterruptible
from raftkv.kv.state.buckets import BUCKET_COUNT, bucket_of
from raftkv.kv.state.database_counts import has_other_databases, key_count, key_counts, stored_keys
from raftkv.kv.state.database_index import NAMED_MAX, DatabaseIndex
from raftkv.kv.state.entries import DEADLINE, MODIFY_REVISION, VALUE, Bucket
from raftkv.kv.state.expiry.deadline_index import DeadlineIndex, FieldDeadlines
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.memory_accounting import bytes_of
from raftkv.kv.state.system.generations import Generations
from raftkv.kv.state.undo import BeforeFlush

# Up to this many keys are removed one by one, so that the history records each removal.
_REMOVED_SINGLY_MAX: Final = 1024
# A flush leaves a tombstone for each key of a database with up to this many live keys.
_TOMBSTONED_MAX: Final = 1024


def leave_tombstones(keyspace: Keyspace, flushed: int | None) -> None:
    """Record the removals of an imminent flush of one database, or with None of all."""
    if not keyspace.rules.keeps_tombstones:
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


@uninterruptible
def set_generations(keyspace: Keyspace, generations: Generations) -> None:
    """Record a flush or a swap for pops that may be returned, in a way that a rollback undoes."""
    if keyspace.cluster_version >= RETURNED_POPS:
        system = keyspace.system
        # The undo records of keys would need a revision, which an empty database does not take.
        keyspace.leases.undo.append(partial(setattr, system, "generations", system.generations))
        system.generations = generations


@uninterruptible
def drop_indexes(keyspace: Keyspace) -> None:
    """Drop all indexes, in a way that a rollback undoes. The command must take a revision."""
    _flush_keys(keyspace, [])
    keyspace.system.indexes = {}


def flush_database(keyspace: Keyspace, database: int) -> None:
    """Remove every key of one database, under one revision."""
    if not has_other_databases(keyspace):
        if not database and flush_all(keyspace):
            keyspace.revision += 1
        return
    index = keyspace.expect_databases()
    count = index.counts.get(database, 0)
    if not count:
        return
    by_own_size = keyspace.rules.flushes_small_parts_by_key
    if count > NAMED_MAX and not (by_own_size and index.is_small_part(count)):
        _flush_large_database(keyspace, database)
    elif count > _REMOVED_SINGLY_MAX:
        _flush_keys(keyspace, stored_keys(keyspace, database))
    else:
        for key in sorted(stored_keys(keyspace, database), key=lambda key: (bucket_of(key), key)):
            keyspace.remove(key)
    keyspace.revision += 1


@uninterruptible
def flush_all(keyspace: Keyspace) -> int:
    """Remove all keys at once; return their number, including expired ones."""
    count = keyspace.entry_count()
    if count:
        _begin_flush(keyspace)
        if keyspace.databases is not None:
            keyspace.databases = DatabaseIndex()
        bindings, lease_keys = keyspace.leases.release_all()
        # Pass a copy of the list of bindings: open views still read the original.
        keyspace.lazy_free.discard_flushed(
            keyspace.buckets, keyspace.deadlines, list(bindings), lease_keys
        )
        keyspace.buckets = [{} for _ in range(BUCKET_COUNT)]
        keyspace.deadlines = DeadlineIndex()
        keyspace.field_deadlines = FieldDeadlines()
        keyspace.dataset.used = 0
        keyspace.orders.clear()
    return count


@uninterruptible
def _flush_keys(keyspace: Keyspace, keys: list[bytes]) -> None:
    """Remove the given existing keys; this counts as a flush, so it truncates the history."""
    _begin_flush(keyspace)
    keyspace.lazy_free.discard_flushed([], DeadlineIndex(), [], {})
    for key in keys:
        keyspace.remove(key)


@uninterruptible
def _flush_large_database(keyspace: Keyspace, database: int) -> None:
    """Like `flush_all`, for one large database."""
    databases = keyspace.expect_databases()
    _begin_flush(keyspace)
    others = keyspace.databases = databases.without(database)
    keyspace.leases.counted = None
    if databases.is_small_part(sum(others.counts.values())):
        _keep_only(keyspace, others)
    else:
        _drop_database(keyspace, database)
    keyspace.orders.clear()


def _keep_only(keyspace: Keyspace, others: DatabaseIndex) -> None:
    """Move the keys of some databases to new buckets, and leave the rest to lazy free."""
    buckets: list[Bucket] = [{} for _ in range(BUCKET_COUNT)]
    deadlines, field_deadlines, size = DeadlineIndex(), FieldDeadlines(), 0
    for database in others.counts:
        for key in others.keys_of(database, keyspace.buckets):
            number = bucket_of(key)
            value, deadline_ms, _, _, _ = buckets[number][key] = keyspace.buckets[number][key]
            size += bytes_of(key, value, deadline_ms)
            if deadline_ms:
                deadlines.add(deadline_ms, key)
            if type(value) is not bytes and value.due_ms:
                field_deadlines.update(key, None, value)
    if keyspace.leases.bound:
        for number, kept in enumerate(buckets):
            for key in [key for key in keyspace.leases.bindings[number] if key not in kept]:
                keyspace.leases.unbind(number, key)
    keyspace.lazy_free.discard_flushed(keyspace.buckets, keyspace.deadlines, [], {})
    keyspace.buckets = buckets
    keyspace.deadlines, keyspace.field_deadlines = deadlines, field_deadlines
    keyspace.dataset.used = size


def _drop_database(keyspace: Keyspace, database: int) -> None:
    """Take the keys of one database out of the buckets; scans the whole store."""

    def goes(key: bytes) -> bool:
        return database_of(key) == database

    gone: list[Bucket] = []
    buckets: list[Bucket] = []
    for number, bucket in enumerate(keyspace.buckets):
        going = {key: entry for key, entry in bucket.items() if goes(key)}
        # Open views keep reading the old dicts.
        kept = bucket.copy() if going or keyspace.views else bucket
        for key, entry in going.items():
            del kept[key]
            keyspace.dataset.used -= bytes_of(key, entry[VALUE], entry[DEADLINE])
            keyspace.leases.unbind(number, key)
        buckets.append(kept)
        gone.append(going)
    keyspace.lazy_free.discard_flushed(gone, DeadlineIndex(), [], {})
    keyspace.buckets = buckets
    keyspace.deadlines = DeadlineIndex(filter(lambda one: not goes(one[1]), keyspace.deadlines))
    keyspace.field_deadlines = FieldDeadlines(
        filter(lambda one: not goes(one[1]), keyspace.field_deadlines)
    )


def _begin_flush(keyspace: Keyspace) -> None:
    keyspace.batch.usage.note_flush()
    keyspace.local.was_flushed = True
    before = BeforeFlush(
        keyspace.buckets,
        keyspace.deadlines,
        keyspace.field_deadlines,
        keyspace.databases,
        keyspace.dataset.used,
        keyspace.system.indexes,
    )
    keyspace.undo.records.append((None, before, 0, None))


def retire(keyspace: Keyspace) -> None:
    """Queue all content to be freed incrementally; the keyspace is unusable afterwards."""
    flush_all(keyspace)
    keyspace.undo.records.clear()
    keyspace.leases.undo.clear()
    keyspace.lazy_free.exempt_from_backlog(keyspace.history.change_count)
    # Compacting past the revision makes reads in progress fail.
    keyspace.history.cut(keyspace.revision + 1)
