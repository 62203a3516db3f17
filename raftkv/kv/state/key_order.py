"""Builds the sorted index of the keys (`sorted_keys`) for range reads, and brings it up to date.

The index is built incrementally on the first range read and kept for the next. Each reader replays
the keys that were created or deleted since. It is built again only after a flush, or after
`Keyspace.free_slice` has discarded an index that nobody reads.

During a build, an open view of the keyspace reports changes to the buckets already sorted.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final

from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.entries import Bucket, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.sorted_keys import SortedKeys, look_up, set_presence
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
        order, dropped_keys = keyspace.key_order, history.dropped_keys
        if order is None or dropped_keys is None:
            keyspace.key_order = history.dropped_keys = None
            yield from _build(keyspace)
            continue
        # Add twice the revisions since the last slice, so that writes cannot outrun this loop.
        limit = FOLLOWED_SLICE_KEYS + spare + 2 * (keyspace.revision - newest)
        newest = keyspace.revision
        order.unread_keys = 0
        limit -= order.replay_dropped(dropped_keys, keyspace.buckets, limit)
        if limit:
            changes = history.changes_after(max(order.revision, history.compacted), limit)
            for _, _, key, before, after in changes:
                if before is None or after is None:
                    set_presence(order.lists, key, exists=after is not None)
            if len(changes) < limit:
                order.revision = keyspace.revision
                return order.lists
            order.revision = changes[-1][0]
        yield


def is_current(keyspace: Keyspace, lists: list[list[bytes]]) -> bool:
    """Whether lists that `follow` returned still reflect the current revision."""
    order = keyspace.key_order
    return order is not None and order.lists is lists and order.revision == keyspace.revision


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


def _build(keyspace: Keyspace) -> Generator[None]:
    """Build the index and give it to the keyspace, unless that is flushed meanwhile."""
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
            look_up(lists, touched, buckets)
            if buckets is not keyspace.buckets:
                return
            if not view.touched:
                keyspace.key_order = SortedKeys(lists, keyspace.history, keyspace.revision)
                return
            yield
    finally:
        view.close()
