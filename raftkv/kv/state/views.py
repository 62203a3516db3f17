"""Point-in-time views of the store, for snapshots and for incremental reads.

Opening a view copies no keys. Instead, each write passes the entry it replaces to every open view
that has not read that bucket yet.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.database_index import DatabaseIndex
from raftkv.kv.state.entries import VALUE, Bucket, Entry, is_string
from raftkv.kv.state.expiry.leases import LeaseView
from raftkv.kv.state.history.history import Chunk
from raftkv.kv.state.memory.lazyfree import LazyFree
from raftkv.kv.state.system.system import SystemState

# Soft limits on the memory that an open view retains: replaced entries (a few hundred bytes each,
# plus the value), bytes of replaced strings, and old versions of collections that cannot be freed
# (about a kilobyte of unshared nodes each).
NOTED_ENTRIES_MAX: Final = 3072
NOTED_BYTES_MAX: Final = 8 * 1024 * 1024
WITHHELD_CHANGES_MAX: Final = 4096


def _string_bytes(entry: Entry | None) -> int:
    """Return the size of a retained string; 0 for a collection, whose versions share most nodes."""
    if entry is None or not is_string(entry[VALUE]):
        return 0
    # One large value alone must not make a snapshot hurry at the expense of other clients.
    return min(len(entry[VALUE]), NOTED_BYTES_MAX // 2)


class View:
    """The store as it was when `Keyspace.view` was called, while writes continue.

    Read the buckets in order, each once, then close the view. The attributes `log_time_ms`,
    `leases`, `sessions`, `scripts`, `users`, `settings`, `caches`, `indexes`, `backup_times`,
    `generations` and `command_chunks` are frozen at the same moment.

    Attributes:
        noted: Number of replaced entries retained for this view.
        noted_bytes: Size of the strings among them.
    """

    __slots__ = (
        "_buckets",
        "_databases",
        "_lazy_free",
        "_next_bucket",
        "_on_close",
        "_replaced",
        "backup_times",
        "caches",
        "command_chunks",
        "generations",
        "indexes",
        "leases",
        "log_time_ms",
        "noted",
        "noted_bytes",
        "scripts",
        "sessions",
        "settings",
        "users",
    )

    def __init__(
        self,
        buckets: list[Bucket],
        databases: DatabaseIndex | None,
        log_time_ms: int,
        leases: LeaseView,
        system: SystemState,
        lazy_free: LazyFree,
        on_close: Callable[[View, list[Bucket]], None],
    ) -> None:
        self._buckets = buckets
        # A flush replaces both, so this index always describes these buckets.
        self._databases = databases
        self._lazy_free = lazy_free
        self._on_close = on_close
        self._next_bucket = 0
        self._replaced: dict[int, dict[bytes, Entry | None]] = {}
        self.noted = self.noted_bytes = 0
        self.log_time_ms = log_time_ms
        self.leases = leases
        self.sessions = system.sessions.view()
        self.scripts = system.scripts
        self.users = system.users
        self.settings = system.settings
        self.backup_times = system.backup_times
        self.caches = system.caches
        self.indexes = system.indexes
        self.generations = system.generations
        self.command_chunks = system.chunks

    def note(self, buckets: list[Bucket], number: int, key: bytes, before: Entry | None) -> None:
        """Save a key's entry before it is replaced, if the view has not read it yet."""
        if number >= self._next_bucket and buckets is self._buckets:
            replaced = self._replaced.setdefault(number, {})
            if key not in replaced:
                replaced[key] = before
                self.noted += 1
                self.noted_bytes += _string_bytes(before)

    def take_next(self) -> Bucket:
        """Return a copy of the next bucket as it was when the view was opened."""
        return self._rewind(self._buckets[self._next_bucket].copy())

    def _rewind(self, bucket: Bucket) -> Bucket:
        """Undo the later writes in a copy of the next bucket, and advance."""
        number = self._next_bucket
        replaced = self._replaced.pop(number, {})
        self.noted -= len(replaced)
        for key, before in replaced.items():
            if before is None:
                bucket.pop(key, None)
            else:
                bucket[key] = before
                self.noted_bytes -= _string_bytes(before)
        self._next_bucket = number + 1
        self.leases.take_next()
        return bucket

    def take_next_held(self) -> Bucket:
        """Like `take_next`, but omit keys whose lease had expired."""
        bucket = self.take_next()
        if self.leases.bindings:
            for key in self.leases.lost_keys():
                del bucket[key]
        return bucket

    def take_next_of(self, database: int | None) -> tuple[Bucket, int]:
        """Like `take_next_held`, but keys outside `database`, if one is given, may be missing.

        Returns:
            The bucket, and the number of keys that were examined.
        """
        index, number = self._databases, self._next_bucket
        whole = self._buckets[number]
        if database is None or index is None:
            return self.take_next_held(), len(whole)
        is_searched = index.must_search(database, number)
        keys = index.keys_in(database, number, whole)
        bucket = self._rewind({key: whole[key] for key in keys} if keys else {})
        if bucket and self.leases.bindings:
            for key in self.leases.lost_keys():
                bucket.pop(key, None)
        return bucket, len(whole if is_searched else bucket)

    @property
    def retains_too_much(self) -> bool:
        """Whether the view is open and has reached one of the soft memory limits."""
        return bool(self._buckets) and (
            self.noted >= NOTED_ENTRIES_MAX
            or self.noted_bytes >= NOTED_BYTES_MAX
            or len(self._lazy_free.withheld) >= WITHHELD_CHANGES_MAX
        )

    def frontier(self, buckets: list[Bucket]) -> int:
        """Return the lowest bucket whose writes this view must see; `BUCKET_COUNT` if none."""
        return self._next_bucket if buckets is self._buckets else BUCKET_COUNT

    def discard_history(self, chunks: list[Chunk]) -> None:
        """Queue for lazy free the history chunks that this view captured but never read."""
        self._lazy_free.unread += chunks

    def close(self) -> None:
        """Release everything; idempotent."""
        self._on_close(self, self._buckets)
        self._next_bucket = BUCKET_COUNT
        self._buckets = []
        self._databases = None
        self._replaced.clear()
        self.noted = self.noted_bytes = 0
        self.leases.close()
        self.sessions.close()
