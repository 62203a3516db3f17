"""Records every key at every revision, as the reference for reads of past revisions.

Values are copied when the first node applies an entry, so later changes on that node cannot affect
them. Only a value that the same entry has changed again is rebuilt from edits. `histories` checks
that all nodes agree.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Iterator
from typing import Any, NamedTuple

from raftkv.kv.commands.generic import type_name
from raftkv.kv.commands.hash_value import ExpiringHash
from raftkv.kv.commands.json.value import Document
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.state.entries import Entry
from raftkv.kv.store import KvStore
from tests.support.kv.edits import entry_after, entry_at

# Number of recently changed keys to remember.
RECENT_KEYS = 40


class Kept(NamedTuple):
    """A key's state at one revision. A collection is the ordered list of its elements."""

    value: bytes | list[Any]
    type_name: bytes
    deadline_ms: int
    create_revision: int
    modify_revision: int
    version: int


class _Extent(NamedTuple):
    """The readable revisions after an entry, from `compacted` to `newest`."""

    newest: int
    compacted: int


class PastRecord:
    """Keys by revision, and revisions by index.

    Attributes:
        recent: Recently changed keys, newest last.
    """

    def __init__(self) -> None:
        self.recent: deque[bytes] = deque(maxlen=RECENT_KEYS)
        self._keys: list[bytes] = []
        # Per key: the revisions at which it changed, and its state at each.
        self._changes: dict[bytes, tuple[list[int], list[Kept | None]]] = {}
        self._changes_to = 0
        self._indexes: list[int] = [0]
        self._extents: list[_Extent] = [_Extent(0, 0)]

    def note(self, store: KvStore) -> None:
        """Record the changes of the entry that a node has just applied."""
        if store.applied_index <= self._indexes[-1]:
            return
        history, after = store.history, self._changes_to
        if after < history.revision:
            if history.compacted > after:
                # After a flush, no node can serve earlier revisions.
                after = history.compacted
                self._begin_anew(store)
            for change in history.changes_after(after, history.change_count + 1):
                self._add(change[0], change[2], entry_after(store, change))
            self._changes_to = history.revision
        self._indexes.append(store.applied_index)
        self._extents.append(_Extent(store.revision, history.compacted))

    def _begin_anew(self, store: KvStore) -> None:
        """Record all keys as of the oldest readable revision."""
        revision = store.history.compacted
        held: dict[bytes, Entry | None] = dict.fromkeys(self._keys)
        for bucket in store._keyspace.buckets:
            held.update(bucket)
        for change in store.history.changes_after(revision, store.history.change_count + 1):
            held[change[2]] = entry_at(store, change[2], revision)
        for key, entry in held.items():
            self._add(revision, key, entry)

    def _add(self, revision: int, key: bytes, entry: Entry | None) -> None:
        if key not in self._changes:
            insort(self._keys, key)
            self._changes[key] = ([], [])
        revisions, entries = self._changes[key]
        revisions.append(revision)
        entries.append(None if entry is None else _kept(entry))
        self.recent.append(key)

    # ---- ----------------------------------------------------------------- queries

    def at(self, key: bytes, revision: int) -> Kept | None:
        """Return a key's state as of a revision."""
        if key not in self._changes:
            return None
        revisions, entries = self._changes[key]
        position = bisect_right(revisions, revision) - 1
        return entries[position] if position >= 0 else None

    def between(self, start: bytes, end: bytes, revision: int) -> Iterator[tuple[bytes, Kept]]:
        """Yield the keys in [start, end) that existed at a revision, in order."""
        for position in range(bisect_left(self._keys, start), len(self._keys)):
            key = self._keys[position]
            if end and key >= end:
                return
            kept = self.at(key, revision)
            if kept is not None:
                yield key, kept

    def extent(self, index: int) -> tuple[int, int]:
        """Return the newest and oldest revision of a store that has applied `index`."""
        return self._extents[bisect_right(self._indexes, index) - 1]

    def index_of(self, revision: int) -> int | None:
        """Return the index of the first entry that reached this revision, if any."""
        position = bisect_left(self._extents, (revision, 0))
        return self._indexes[position] if position < len(self._indexes) else None


def _kept(entry: Entry) -> Kept:
    value, deadline_ms, create_revision, modify_revision, version = entry
    if type(value) is Stream:
        # Clients see only the entries.
        content: Any = [[b"%d-%d" % one[:2], list(one[2])] for one in value.part(0, value.length)]
    elif type(value) is Document:
        content = value.text
    elif type_name(value) == "string":
        content = bytes(value)
    else:
        content = [one for all_ in value.elements() for one in all_]
        if type(value) is ExpiringHash:
            # Clients do not see field deadlines.
            del content[2::3]
    name = type_name(value).encode()
    return Kept(content, name, deadline_ms, create_revision, modify_revision, version)
