"""Feeds a store: requests as text, a log time that the test sets."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Generator, Sequence
from itertools import compress
from typing import Any

from raftkv.config.schema import Limits
from raftkv.kv.algorithms import persistent_list, persistent_map
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import DATABASES, database_of, prefix_in
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.hash_value import ExpiringHash
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.collection import Collection
from raftkv.kv.state.history.edits import Edits, type_name
from raftkv.kv.state.history.history import KeyChangeKind, change_bytes
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.memory_accounting import bytes_of
from raftkv.kv.state.system.sessions import GATEWAY_OWNER
from raftkv.kv.store import KvStore


def apply(store: KvStore, commands: Sequence[Command], *, at_ms: int = 0) -> list[Any]:
    """Apply one batch at the next index."""
    return store.apply(store.applied_index + 1, encode_batch(at_ms, at_ms, 0, commands))


def scripting(limits: Limits | None = None) -> Scripting:
    """Return a script runner without a time limit."""
    return Scripting(limits or Limits(), ScriptClock(lambda: 0, 1))


def rehearsed(
    store: KvStore,
    scripts: Scripting,
    stamp: tuple[int, int, int],
    commands: Sequence[Command],
    version: int = cluster_version.NEWEST,
) -> tuple[list[Command], dict[int, Any]]:
    """Dry-run scripts; return the commands as logged, and the scripts' results by position."""
    rehearsal = store.start_dry_run(scripts, stamp, version)
    try:
        done = [rehearsal.perform(command) for command in commands]
    finally:
        rehearsal.close()
    answers = {place: one.result for place, one in enumerate(done) if one.answers}
    return [one.command for one in done], answers


def apply_scripts(
    store: KvStore, scripts: Scripting, stamp: tuple[int, int, int], commands: Sequence[Command]
) -> list[Any]:
    """Run scripts, apply the resulting entry, and return the results of all commands."""
    logged, answers = rehearsed(store, scripts, stamp, commands)
    results = store.apply(store.applied_index + 1, encode_batch(*stamp, logged))
    return [answers.get(place, result) for place, result in enumerate(results)]


def load_snapshot(*pieces: bytes) -> KvStore:
    loader = SnapshotLoader()
    for piece in pieces:
        loader.feed(piece)
    return loader.finish()


def reload(store: KvStore) -> KvStore:
    """Return a copy of the store, made by writing and loading a snapshot."""
    return load_snapshot(*store.start_snapshot().slices())


def check_invariants(store: KvStore) -> None:
    """Check the keyspace invariants that hold between batches."""
    keyspace: Keyspace = store._keyspace
    with_deadline: list[tuple[int, ...]] = []
    with_fields: list[tuple[int, ...]] = []
    sizes = [0] * DATABASES
    for number, bucket in enumerate(keyspace.buckets):
        for key, entry in bucket.items():
            assert bucket_of(key) == number
            _, deadline_ms, create_revision, modify_revision, version = entry
            assert 1 <= create_revision <= modify_revision <= store.revision
            assert version >= 1
            assert version > 1 or create_revision == modify_revision
            sizes[database_of(prefix_in(key))] += bytes_of(key, entry[0], deadline_ms)
            if deadline_ms:
                with_deadline.append((deadline_ms, key))
            if isinstance(entry[0], ExpiringHash):
                _check_times(entry[0], deadline_ms)
                with_fields.append((entry[0].due_ms, key))
    assert keyspace.dataset.used == sum(sizes)
    assert keyspace.database_sizes() == sizes
    assert list(keyspace.deadlines) == sorted(with_deadline)
    assert list(keyspace.field_deadlines) == sorted(with_fields)
    assert keyspace.field_deadlines.count == len(with_fields)
    check_leases(keyspace)
    _check_sessions(keyspace.system.sessions)
    _check_databases(keyspace)
    assert not keyspace.undo.records
    assert not keyspace.batch.expired
    assert keyspace.tombstones.of_command == keyspace.tombstones.of_entry == {}
    for number, (database, hashes, keys) in keyspace.orders.items():
        bucket = keyspace.buckets[number]
        assert sorted(keys) == sorted(key for key in bucket if database in (None, database_of(key)))
        assert hashes == sorted(hashes)
    _check_history(keyspace)


def _check_sessions(sessions) -> None:
    """Check that each user's share agrees with its sessions."""
    counts, sizes = Counter(), Counter()
    for session in sessions.by_id.values():
        if session.owner != GATEWAY_OWNER:
            counts[session.owner] += 1
            sizes[session.owner] += session.size_bytes
    assert (sessions.counts.held, sessions.results.held) == (counts, +sizes)
    assert sessions.size_bytes == sum(one.size_bytes for one in sessions.by_id.values())


def _check_databases(keyspace: Keyspace) -> None:
    """Check that the index of databases agrees with the keys."""
    held: dict[int, set[bytes]] = {}
    for bucket in filter(None, keyspace.buckets):
        for key in bucket:
            held.setdefault(database_of(key), set()).add(key)
    index = keyspace.databases
    if index is None:
        assert held.keys() <= {0}
    else:
        assert index.counts == {database: len(keys) for database, keys in held.items()}
        for database, names in index._names.items():
            named = {(number, key) for number, keys in names.items() for key in keys or ()}
            placed = {(bucket_of(key), key) for key in held[database]}
            assert named == {one for one in placed if names[one[0]] is not None}


def _check_times(value: ExpiringHash, deadline_ms: int) -> None:
    """Check that a hash's expiring fields are consistent with each other and with its entry."""
    assert value.now_ms == 0
    times = dict(persistent_map.items(value.times))
    ordered = [one for leaf in persistent_list.leaves(value.order) for one in leaf]
    assert ordered == sorted((ms, field) for field, ms in times.items())
    assert times.keys() <= set(persistent_map.keys(value.root))
    assert value.due_ms == ordered[0][0] > 0
    last_ms = ordered[-1][0] if len(times) == value.size else 0
    assert deadline_ms == min(filter(None, (last_ms, value.key_deadline_ms)), default=0)
    words = sum(len(field) + len(text) for field, text in persistent_map.items(value.root))
    assert value.content_bytes == words + 150 * len(times)


def _check_history(keyspace: Keyspace) -> None:
    """Check the counts, and that each change's old and new entries match its neighbours."""
    history = keyspace.history
    changes = [change for chunk in history.freeze() for change in chunk]
    for chunk, is_plain in zip(history._chunks, history._chunk_is_plain, strict=True):
        assert not is_plain or not any(c[3] and isinstance(c[3][0], Collection) for c in chunk)
    assert history.revision == keyspace.revision
    assert history.change_count == len(changes)
    assert history.byte_count == sum(map(change_bytes, changes))
    last_revision, same = history.compacted, set[bytes]()
    for revision, kind, key, _, after in changes:
        assert revision >= last_revision
        if revision > last_revision:
            same.clear()
        assert revision > history.compacted
        assert key not in same
        same.add(key)
        last_revision = revision
        assert (kind == KeyChangeKind.PUT) == (after is not None)
        assert after is None or after[3] == revision
    later: dict[bytes, Any] = {}
    for _, _, key, before, after in reversed(changes):
        now = later[key] if key in later else keyspace.buckets[bucket_of(key)].get(key)
        if after is not None and type(after[0]) is str:
            assert after[1:] == now[1:]
            assert type(now[0]) is Edits or after[0] == type_name(now[0])
        elif after is not None and isinstance(now[0], Edits):
            assert (type(after[0]), after[1:]) == (bytes, now[1:])
        else:
            assert after is now
            assert after is None or type(after[0]) is bytes
        later[key] = before


def check_leases(keyspace: Keyspace) -> None:
    """Check that leases, deadlines and both sides of each binding agree."""
    leases = keyspace.leases
    assert list(leases.ids) == sorted(leases.held)
    assert leases.owned == Counter(lease.owner for lease in leases.held.values())
    assert list(leases.due) == sorted((held.deadline_ms, one) for one, held in leases.held.items())
    bound = {binding for bucket in filter(None, leases.bindings) for binding in bucket.items()}
    assert bound == {(key, lease_id) for lease_id, keys in leases.keys.items() for key in keys}
    assert leases.bound == len(bound)
    for bucket, keys in compress(
        zip(leases.bindings, keyspace.buckets, strict=True), leases.bindings
    ):
        assert bucket.keys() <= keys.keys()
    assert leases.keys.keys() <= leases.held.keys()
    assert all(leases.keys.values())
    assert not leases.undo
    lost = [
        keyspace.buckets[bucket_of(key)][key][1]
        for key in keyspace.lost_keys()
        if not 0 < keyspace.buckets[bucket_of(key)][key][1] <= keyspace.log_time_ms
    ]
    assert keyspace._lost_counts() == (len(lost), sum(deadline_ms > 0 for deadline_ms in lost))


def words(line: str) -> list[bytes]:
    """Split a request as a shell does."""
    return [word.encode() for word in shlex.split(line)]


def snapshot_bytes(store: KvStore) -> bytes:
    return b"".join(store.start_snapshot().slices())


def snapshot_slices(store: KvStore) -> list[bytes]:
    return list(store.start_snapshot().slices())


def store_at(level: int = cluster_version.NEWEST) -> KvStore:
    """Return an empty store at a cluster version."""
    store = KvStore()
    apply(store, [(int(Opcode.SET_LEVEL), level)])
    return store


def finish(steps: Generator[None, None, Any]) -> Any:
    """Run a sliced read to its end."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value


def take_events(store):
    """Return the key and name of each queued keyspace event, or the channel and message."""
    queue = store.event_queue
    return [queue.take()[:2] for _ in range(len(queue.events))]


def free_all(store: KvStore) -> None:
    while store.free_slice():
        pass


def entries_of(store: KvStore) -> dict[bytes, Any]:
    return {key: entry for bucket in store._keyspace.buckets for key, entry in bucket.items()}
