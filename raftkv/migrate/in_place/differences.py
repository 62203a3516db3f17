"""Finds the keys in which a cluster differs from a past state: first the plan, then the verdict.

Invariants: a key is `extra` only if the past state lacks it or it has expired there; a key that has
a lease on either side is never a difference. All keys have their stored names, and are compared
in wall time.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field

from raftkv.backup.backup_file import BackupHeader
from raftkv.backup.restore import PastState, settle_deadlines
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.commands.inner_times import entry_in_wall_time
from raftkv.kv.rdb.writer import write_value
from raftkv.kv.state.entries import DEADLINE, VALUE, Entry, own_deadline, value_bytes
from raftkv.kv.state.system.caches import Caches
from raftkv.kv.state.wall_time import to_log_time
from raftkv.migrate.backup_keys import TargetKey
from raftkv.migrate.compare.values import EQUAL, Timing, compare, decoded
from raftkv.migrate.in_place.markers import ProgressBits, is_marker, read_marker
from raftkv.migrate.in_place.snapshots import ClusterSnapshot
from raftkv.migrate.indexes import Alias, named_in
from raftkv.migrate.redis_records import Record


@dataclass
class Differences:
    """The result of one comparison.

    Attributes:
        extra: Keys that only the cluster has.
        changed: Keys that differ, each with the bytes by which restoring it grows the cluster.
        missing: Keys that only the past state has.
        leased: Keys that were not compared, because they have a lease on either side.
        gone: Like `missing`, but an earlier run has restored them; a worker may have drained them.
        evicted: See `excuse_evictions`.
        equal: The number of equal keys.
        indexes: The search indexes that differ, each with `create`, `drop` or `replace`.
    """

    extra: list[bytes] = field(default_factory=list)
    changed: dict[bytes, int] = field(default_factory=dict)
    missing: list[bytes] = field(default_factory=list)
    leased: set[bytes] = field(default_factory=set)
    gone: list[bytes] = field(default_factory=list)
    evicted: list[bytes] = field(default_factory=list)
    equal: int = 0
    indexes: dict[bytes, str] = field(default_factory=dict)

    @property
    def differs(self) -> bool:
        return bool(self.count or self.indexes)

    @property
    def count(self) -> int:
        return len(self.extra) + len(self.changed) + len(self.missing)

    def to_write(self) -> tuple[list[bytes], list[bytes]]:
        """Return the keys to write first, because that frees memory, and the others."""
        shrinking = [key for key, growth in self.changed.items() if growth < 0]
        growing = [key for key, growth in self.changed.items() if growth >= 0]
        return shrinking, growing + self.missing

    def excuse_evictions(self, before: Caches, after: Caches, refused: Container[bytes]) -> None:
        """Count missing keys of caches as `evicted`, if the cluster has evicted that many."""
        cached = {
            key
            for key in self.missing
            if after.rules.cache_of(key) is not None and key not in refused
        }
        if len(cached) <= after.evicted_total - before.evicted_total:
            self.evicted = list(cached)
            self.missing = [key for key in self.missing if key not in cached]


class PastKeys:
    """The keys that a cluster, or one database of it, is to have.

    Attributes:
        expired: The keys that have expired since the moment.
        is_partly_restored: The moment is in the middle of another restore in place.
        progress: Which of the keys have been written.
        schemas: The search indexes of that moment.
    """

    def __init__(self, state: PastState, database: int | None, *, keeps_ttls: bool) -> None:
        self._state = state
        self._database = database
        self._keeps_ttls = keeps_ttls
        self._leased: set[bytes] = set()
        self._entries: dict[bytes, Entry] = {}
        self._now_ms = 0
        self.expired: list[bytes] = []
        self.is_partly_restored = False
        self.indexes = named_in(state.store.indexes)
        # Also expired and leased keys, so that every run numbers them alike.
        names = (key for key, _, _ in state.store.entries())
        self.progress = ProgressBits(filter(self._covers, names), state.revision)
        for key, entry, lease_id in state.store.entries():
            if not self._covers(key):
                marker = read_marker(key, entry[VALUE])
                self.is_partly_restored |= marker is not None and marker.overlaps(database)
            elif _has_expired(entry, state.time_ms):
                continue
            elif lease_id:
                self._leased.add(key)
            else:
                self._entries[key] = entry

    def advance(self, now_ms: int, cluster: BackupHeader | None = None) -> None:
        """Drop what has expired by the cluster's time, or let the kept TTLs start then."""
        state, self._now_ms = self._state, now_ms
        if cluster:
            state = state.seen_by(cluster.cluster_id, cluster.wall_offset_ms)
        offset_ms = state.newest_offset_ms
        settle_deadlines(state, now_ms, keeps_ttls=self._keeps_ttls)
        self._state = state._replace(time_ms=max(to_log_time(now_ms, offset_ms), state.time_ms))
        for key in list(self._entries):
            if entry := state.store.held(key):
                self._entries[key] = entry_in_wall_time(entry, offset_ms)
            else:
                del self._entries[key]
                self.expired.append(key)

    def compare(self, cluster: ClusterSnapshot) -> Differences:
        """Compare both sides as they are at the time of the snapshot."""
        now_ms = max(self._now_ms, cluster.header.wall_ms)
        found = Differences(leased=self._leased | set(filter(self._covers, cluster.leased)))
        unseen = {
            key: entry
            for key, entry in self._entries.items()
            if key not in found.leased and not _has_expired(entry, now_ms)
        }
        for key, stored in cluster.entries(self._covers):
            entry = entry_in_wall_time(stored, cluster.header.wall_offset_ms)
            if key in found.leased or _has_expired(entry, now_ms):
                continue
            past = unseen.pop(key, None)
            if past is None:
                found.extra.append(key)
            elif _are_equal(past, entry, now_ms):
                found.equal += 1
            else:
                found.changed[key] = value_bytes(past[VALUE]) - value_bytes(entry[VALUE])
        for key in unseen:
            (found.gone if self.progress.was_restored(key) else found.missing).append(key)
        if not self._database:
            found.indexes = self._changed_indexes(cluster)
        return found

    def _changed_indexes(self, cluster: ClusterSnapshot) -> dict[bytes, str]:
        present = named_in(cluster.indexes)
        dropped = {name for name, one in cluster.indexes.items() if one.dropped_at is not None}
        names = sorted({*self.indexes, *present})
        changed = dropped | {name for name in names if self.indexes.get(name) != present.get(name)}
        return {
            name: "drop" if past is None else "replace" if name in present else "create"
            for name, past in zip(names, map(self.indexes.get, names), strict=True)
            # An index that is replaced loses its aliases.
            if name in changed or (isinstance(past, Alias) and past.index in changed)
        }

    def changed_libraries(self, cluster: ClusterSnapshot) -> list[bytes]:
        """Return the names of the function libraries that are not as they were."""
        then, now = (
            {(name, one.text) for name, one in scripts.libraries.items()}
            for scripts in (self._state.store.scripts, cluster.scripts)
        )
        return sorted({name for name, _ in then ^ now})

    def records(self, keys: Iterable[bytes]) -> Iterator[Record]:
        for key in keys:
            entry, (database, name) = self._entries[key], located(key)
            yield Record(name, write_value(entry[VALUE]), own_deadline(entry), database)

    def is_inside(self, key: bytes) -> bool:
        """Whether a key is in a database that is restored."""
        return self._database is None or self._database == database_of(prefix_in(key))

    def _covers(self, key: bytes) -> bool:
        return self.is_inside(key) and not is_marker(key)


def located(stored_key: bytes) -> TargetKey:
    return TargetKey(database_of(prefix_in(stored_key)), client_name(stored_key))


def _has_expired(entry: Entry, now_ms: int) -> bool:
    return 0 < entry[DEADLINE] <= now_ms


def _are_equal(past: Entry, present: Entry, now_ms: int) -> bool:
    if own_deadline(past) != own_deadline(present):
        return False
    if type(past[VALUE]) is bytes and type(present[VALUE]) is bytes:
        return past[VALUE] == present[VALUE]
    first, second = (
        write_value(value.at(now_ms).without_expired() if isinstance(value, Hash) else value)
        for value in (past[VALUE], present[VALUE])
    )
    if first == second:
        return True
    then, now = (decoded(Record(b"", one, 0)) for one in (first, second))
    # `compare` forgives what other servers encode differently, such as the times of deliveries.
    return then.content == now.content and compare(then, now, Timing(now_ms, 0)) == EQUAL
