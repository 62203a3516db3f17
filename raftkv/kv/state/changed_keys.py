"""Tells the leader which keys have changed. It reads the history, so that writes need no hook."""

from __future__ import annotations

from typing import Final

from raftkv.kv.state.history import Chunk
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory_accounting import UNLIMITED

_KEY: Final = 2


class ChangedKeys:
    """Collects the keys that are written, removed, or attached to or detached from a lease.

    A keyspace has at most one. Only the keys of a command that flushes are missed; see
    `History.cut_count`.
    """

    def __init__(self, keyspace: Keyspace) -> None:
        self._history, self._local = keyspace.history, keyspace.local
        self._revision = keyspace.revision
        self._keys: list[bytes] = []
        self._history.on_dropped = self._save_unread
        self._local.lease_changes = self._keys

    def _save_unread(self, chunk: Chunk) -> None:
        revision = self._revision
        if chunk[-1][0] > revision:
            self._keys += [change[_KEY] for change in chunk if change[0] > revision]

    def take(self) -> list[bytes]:
        """Return the keys since the last call, oldest change first."""
        history, keys = self._history, self._keys.copy()
        self._keys.clear()
        if history.revision > self._revision:
            changes = history.changes_after(max(self._revision, history.compacted), UNLIMITED)
            keys += [change[_KEY] for change in changes]
            self._revision = history.revision
        return keys

    def close(self) -> None:
        self._history.on_dropped = self._local.lease_changes = None
