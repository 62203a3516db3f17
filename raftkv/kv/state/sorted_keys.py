"""The sorted index of the keys: one sorted list per bucket, which may lag behind the store.

Writes do not maintain it. Readers replay the history into it (`key_order`), and `keep_up` replays
the keys whose changes left the history before a reader came.

Invariant: a key is listed exactly if it exists, unless it is in `History.dropped_keys` or the
history has a change of it after `revision`.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from raftkv.kv.algorithms.stored_keys import stored_key
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.entries import Bucket
from raftkv.kv.state.history.history import History

# Limit: keys replayed per slice while nobody reads; about 1 ms.
KEPT_UP_SLICE_KEYS: Final = 512
# An index is abandoned once this many keys, plus half as many as it lists, were created or deleted
# without a read. Sorting again then costs less than keeping up has.
UNREAD_KEYS_MIN: Final = 65_536


def set_presence(lists: list[list[bytes]], key: bytes, *, exists: bool) -> None:
    """Insert `key` into its bucket's list or remove it. Idempotent."""
    keys = lists[bucket_of(key)]
    position = bisect_left(keys, key)
    if position == len(keys) or keys[position] != key:
        if exists:
            keys.insert(position, key)
    elif exists:
        # The key was created again, so its bucket no longer holds the listed object.
        keys[position] = key
    else:
        del keys[position]


def look_up(lists: list[list[bytes]], keys: list[bytes], buckets: list[Bucket]) -> None:
    """Make the lists agree with the buckets on these keys."""
    for key in keys:
        bucket = buckets[bucket_of(key)]
        set_presence(lists, stored_key(bucket, key), exists=key in bucket)


class SortedKeys:
    """The index, and how far it has followed the history.

    Attributes:
        lists: The sorted keys of each bucket, including expired ones.
        revision: The history has been replayed up to this revision.
        unread_keys: Keys that `keep_up` has replayed since the last read.
    """

    __slots__ = ("lists", "revision", "unread_keys")

    def __init__(self, lists: list[list[bytes]], history: History, revision: int) -> None:
        """Adopt lists that are complete at `revision`, the current one."""
        self.lists = lists
        self.revision = revision
        self.unread_keys = 0
        history.dropped_keys = []

    def replay_dropped(self, dropped_keys: list[bytes], buckets: list[Bucket], limit: int) -> int:
        """Take up to `limit` keys out of `dropped_keys` and replay them; return their number."""
        keys = dropped_keys[-limit:]
        del dropped_keys[-limit:]
        look_up(self.lists, keys, buckets)
        return len(keys)

    def keep_up(self, history: History, buckets: list[Bucket]) -> bool:
        """Replay a slice of the dropped keys; return False if the index must be discarded."""
        dropped_keys = history.dropped_keys
        if dropped_keys:
            unread = self.unread_keys + len(dropped_keys) - UNREAD_KEYS_MIN
            if unread > 0 and 2 * unread > sum(map(len, self.lists)):
                return False
            self.unread_keys += self.replay_dropped(dropped_keys, buckets, KEPT_UP_SLICE_KEYS)
        return dropped_keys is not None
