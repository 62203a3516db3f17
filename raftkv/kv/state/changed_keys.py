"""Tells caches and indexes which keys have changed. It reads the history: writes need no hook."""

from __future__ import annotations

from typing import Final

from raftkv.kv.state.entries import DEADLINE, VALUE
from raftkv.kv.state.history.history import Chunk
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.memory_accounting import UNLIMITED, bytes_of

_KEY: Final = 2


class ChangedKeys:
    """Collects the keys that are written or removed.

    One reader of a keyspace may also collect those that are attached to or detached from a lease.
    Only the keys of a command that flushes are missed; see `History.cut_count`.
    """

    def __init__(self, keyspace: Keyspace, *, with_leases: bool) -> None:
        self._history, self._local, self._leases = keyspace.history, keyspace.local, keyspace.leases
        self._revision = keyspace.revision
        self._keys: list[bytes] = []
        self._history.on_dropped.append(self._save_unread)
        if with_leases:
            self._local.lease_changes = self._keys

    def _save_unread(self, chunk: Chunk) -> None:
        revision = self._revision
        if chunk[-1][0] > revision:
            self._keys += [change[_KEY] for change in chunk if change[0] > revision]

    def _unread(self) -> Chunk:
        history, revision = self._history, self._revision
        if history.revision <= revision:
            return []
        self._revision = history.revision
        return history.changes_after(max(revision, history.compacted), UNLIMITED)

    def take_names(self) -> list[bytes]:
        """Return the keys since the last call; some may recur."""
        names = self._keys + [change[_KEY] for change in self._unread()]
        self._keys.clear()
        return names

    def take(self) -> dict[bytes, int | None]:
        """Return the keys since the last call, each with its `evictable_bytes` if that is known."""
        sizes, has_leases = dict.fromkeys(self._keys), self._leases.bound
        self._keys.clear()
        for _, _, key, _, after in self._unread():
            if after is None:
                sizes[key] = 0
            elif has_leases or after[VALUE].__class__ is not bytes:
                sizes[key] = None
            else:
                sizes[key] = bytes_of(key, after[VALUE], after[DEADLINE])
        return sizes

    def close(self) -> None:
        self._history.on_dropped.remove(self._save_unread)
        if self._local.lease_changes is self._keys:
            self._local.lease_changes = None
