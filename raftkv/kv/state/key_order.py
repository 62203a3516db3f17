"""Sorted index of the keys, for range reads.

The index is one sorted list per bucket. It is built incrementally on the first range read and kept
for the next. Writes do not maintain it: each reader replays the keys that the history shows as
created or deleted since. If that history has been compacted, the index is rebuilt;
`Keyspace.free_slice` frees the stale one.

During a build, an open view of the keyspace reports changes to the buckets already sorted.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Generator
from typing import Any, Final

from raftkv.kv.state.buckets import BUCKET_COUNT, bucket_of
from raftkv.kv.state.entries import Bucket, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.views import View

# Limit: keys sorted per slice, rounded up to the end of a bucket; about 1 ms.
SORTED_SLICE_KEYS: Final = 2048
# Limit: changed keys replayed into the index per slice.
FOLLOWED_SLICE_KEYS: Final = 2048


def follow(
    keyspace: Keyspace, check_revision: Callable[[Keyspace, int], None], spare: int = 0
) -> Generator[None, None, list[list[bytes]]]:
    """Bring the index up to the current revision.

    Args:
        keyspace: Holds the index.
        check_revision: Raises if the store cannot be read at a revision.
        spare: Extra changes to replay per slice, on top of `FOLLOWED_SLICE_KEYS`.

    Returns:
        The sorted keys of each bucket, including expired ones; valid until the caller yields.

    Raises:
        CommandError: The store was replaced by a snapshot.
    """
    history = keyspace.history
    newest = keyspace.revision
    while True:
        check_revision(keyspace, keyspace.revision)
        order = keyspace.key_order
        if order is None or order[0] < history.compacted:
            keyspace.key_order = None
            keyspace.key_order = yield from _build(keyspace)
            continue
        revision, lists = order
        # Add twice the revisions since the last slice, so that writes cannot outrun this loop.
        limit = FOLLOWED_SLICE_KEYS + spare + 2 * (keyspace.revision - newest)
        newest = keyspace.revision
        changes = history.changes_after(revision, limit)
        for _, _, key, before, after in changes:
            if before is None or after is None:
                _set_presence(lists, key, exists=after is not None)
        if len(changes) < limit:
            keyspace.key_order = (keyspace.revision, lists)
            return lists
        keyspace.key_order = (changes[-1][0], lists)
        yield


def is_current(keyspace: Keyspace) -> bool:
    """Whether the sorted key index reflects the current revision."""
    return keyspace.key_order is not None and keyspace.key_order[0] == keyspace.revision


def _set_presence(lists: list[list[bytes]], key: bytes, *, exists: bool) -> None:
    """Insert `key` into its bucket's list or remove it. Idempotent."""
    keys = lists[bucket_of(key)]
    position = bisect_left(keys, key)
    if (position < len(keys) and keys[position] == key) == exists:
        return
    if exists:
        keys.insert(position, key)
    else:
        del keys[position]


class _SortingView(View):
    """Reads the live buckets, and records changes to the buckets that it has already read."""

    __slots__ = ("touched",)

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.touched: list[bytes] = []

    def note(self, buckets: list[Bucket], number: int, key: bytes, before: Entry | None) -> None:
        """Record a key that changed in an already sorted bucket, so that it is checked again."""
        if number < self._next_bucket and buckets is self._buckets:
            self.touched.append(key)

    def frontier(self, buckets: list[Bucket]) -> int:
        """Return the lowest bucket whose writes this view must see: 0, or none after a flush.

        `BUCKET_COUNT` stands for none.
        """
        return 0 if buckets is self._buckets else BUCKET_COUNT

    def take_sorted(self) -> list[bytes]:
        """Return the current keys of the next bucket, sorted."""
        keys = sorted(self._buckets[self._next_bucket])
        self._next_bucket += 1
        return keys


def _build(keyspace: Keyspace) -> Generator[None, None, tuple[int, list[list[bytes]]] | None]:
    """Build the index from scratch.

    Returns:
        Its revision and the index; None if the keyspace was flushed meanwhile.
    """
    buckets = keyspace.buckets
    view = keyspace.open_view(_SortingView)
    try:
        lists: list[list[bytes]] = []
        sorted_count = 0
        while len(lists) < BUCKET_COUNT:
            lists.append(view.take_sorted())
            sorted_count += len(lists[-1])
            if sorted_count >= SORTED_SLICE_KEYS:
                sorted_count = 0
                yield
        left = len(view.touched)
        while True:
            limit = FOLLOWED_SLICE_KEYS + 2 * (len(view.touched) - left)
            touched = view.touched[:limit]
            del view.touched[:limit]
            left = len(view.touched)
            for key in touched:
                _set_presence(lists, key, exists=key in buckets[bucket_of(key)])
            if buckets is not keyspace.buckets:
                return None
            if not view.touched:
                return keyspace.revision, lists
            yield
    finally:
        view.close()
