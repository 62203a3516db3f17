"""Checks that all nodes hold the same revision history, from the same oldest revision.

The changes of a revision are recorded from the first node that applies it, and compared with every
other node, whether it applied them or loaded a snapshot. The history bounds are compared after each
entry.
"""

from __future__ import annotations

import zlib
from itertools import groupby
from typing import Any

from raftkv.kv.state.history.history import Change, History, revision_of
from raftkv.kv.store import KvStore

EVERYTHING = 1 << 30


class Histories:
    """The revision history as first seen on any node."""

    def __init__(self) -> None:
        # Checksum of the changes, per revision.
        self._revisions: dict[int, int] = {}
        # History bounds after each index.
        self._extents: dict[int, tuple[int, ...]] = {}
        # Last compared revision, per node.
        self._compared: dict[str, int] = {}

    def difference(self, name: str, store: KvStore, *, whole: bool) -> str:
        """Compare a node's history with the recorded one.

        Args:
            name: Node name.
            store: A store that has just applied an entry or been loaded.
            whole: Compare the entire history, as needed after loading.

        Returns:
            A description of the difference; empty if there is none.
        """
        history = store.history
        extent = _extent(history)
        known = self._extents.setdefault(store.applied_index, extent)
        if known != extent:
            return f"holds {extent} behind index {store.applied_index}, another {known}"
        first = 0 if whole else self._compared.get(name, 0)
        self._compared[name] = history.revision
        changes = history.changes_after(max(first, history.compacted), EVERYTHING)
        for revision, of_one in groupby(changes, revision_of):
            checksum = zlib.crc32(repr(list(map(_shown, of_one))).encode())
            if self._revisions.setdefault(revision, checksum) != checksum:
                return f"knows other changes of revision {revision}"
        return ""


def _extent(history: History) -> tuple[int, ...]:
    return (
        *(history.compacted, history.revision, history.change_count, history.byte_count),
        *(history.revisions_kept, history.bytes_kept),
    )


def _shown(change: Change) -> tuple[Any, ...]:
    """Describe a change. The value after it shows in the key's next change, or in the store."""
    revision, kind, key, before, after = change
    return (
        *(revision, kind, key),
        before and (_content(before[0]), *before[1:]),
        after and ("string" if type(after[0]) is bytes else after[0], *after[1:]),
    )


def _content(value: Any) -> Any:
    if isinstance(value, bytes):
        return (type(value).__name__, value)
    if value.type_name == "string":
        return ("bytes", bytes(value))
    return (value.type_name, [item for items in value.elements() for item in items])
