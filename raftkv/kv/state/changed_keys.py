"""Tells the leader which keys have changed. It reads the history, so that writes need no hook."""

from __future__ import annotations

from typing import Final

from raftkv.kv.state.entries import DEADLINE, VALUE
from raftkv.kv.state.history import Chunk
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory_accounting import UNLIMITED, bytes_of

_KEY: Final = 2


class ChangedKeys:
    """Collects the keys that are written, removed, or attached to or detached from a lease.

    A keyspace has at most one. Only the keys of a command that flushes are missed; see
    `History.cut_count`.
    """

    def __init__(self, keyspace: Keyspace) -> None:
        self._history, self._local, self._leases = keyspace.history, keyspace.local, keyspace.leases
        self._revision = keyspace.revision
        self._keys: list[bytes] = []
        self._history.on_dropped = self._save_unread
        self._local.lease_changes = self._keys

    def _save_unread(self, chunk: Chunk) -> None:
        revision = self._revision
        if chunk[-1][0] > revision:
            self._keys += [change[_KEY] for change in chunk if change[0] > revision]

    def take(self) -> dict[bytes, int | None]:
        """Return the keys since the last call, each with its `evictable_bytes` if that is known."""
        history, sizes = self._history, dict.fromkeys(self._keys)
        self._keys.clear()
        if history.revision > self._revision:
            changes = history.changes_after(max(self._revision, history.compacted), UNLIMITED)
            self._revision, has_leases = history.revision, self._leases.bound
            for _, _, key, _, after in changes:
                if after is None:
                    sizes[key] = 0
                elif has_leases or after[VALUE].__class__ is not bytes:
                    sizes[key] = None
                else:
                    sizes[key] = bytes_of(key, after[VALUE], after[DEADLINE])
        return sizes

    def close(self) -> None:
        self._history.on_dropped = self._local.lease_changes = None
