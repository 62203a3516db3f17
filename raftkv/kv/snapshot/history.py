"""Rebuilds the MVCC history from a snapshot.

A snapshot lists changes newest first, and stores only the entry before each. The entry after a
change is the one before the key's next change, or else its current entry. So each entry is stored
once, and the keys must be loaded first.

The order of revisions, the kinds of change and the existence of keys are validated. Of edits, only
the form is: to see whether they fit their value, every past version would have to be rebuilt.

Two irregularities from before cluster version 4 are accepted:

* SWAPDB numbered the expired keys that it replaced upwards from its own revision, and then returned
  to that revision. These expirations are out of order, and a flush or a compaction may have left
  them behind, with the changes that follow.
* A script inside a transaction first removed expired keys under the transaction's revision. The
  keys that it then wrote have a modify revision one above that of their change.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.apply.registry import COLLECTIONS
from raftkv.kv.catalog import cluster_version
from raftkv.kv.commands.generic import SWAPPED_MAX
from raftkv.kv.snapshot.writer import (
    CONTINUED,
    TYPE_EDITS,
    TYPE_MOVED,
    TYPE_NOTHING,
    TYPE_STRING,
    HistoryMeta,
)
from raftkv.kv.state.collection import Collection
from raftkv.kv.state.entries import MODIFY_REVISION, VALUE, Entry
from raftkv.kv.state.history.edits import Edits, Moved
from raftkv.kv.state.history.history import (
    CHUNK_CHANGES,
    EXPIRE,
    PUT,
    Chunk,
    History,
    KeyChangeKind,
    change_bytes,
    without_value,
)

_RECORDS: Final = msgspec.msgpack.Decoder(list[tuple[int, int, bytes, int, msgspec.Raw]])
_NOTHING: Final = msgspec.msgpack.Decoder(None)
_STRING: Final = msgspec.msgpack.Decoder(tuple[bytes, int, int, int, int])
_COLLECTION: Final = msgspec.msgpack.Decoder(tuple[tuple[int, list[Any]], int, int, int, int])
_EDITS: Final = msgspec.msgpack.Decoder(list[list[msgspec.Raw]])
_PART: Final = msgspec.msgpack.Decoder(list[Any])
_REVISION_MAX: Final = 2**64
_KINDS: Final = frozenset(map(int, KeyChangeKind))


class HistoryLoader:
    """Builds one history, from its newest change to its oldest."""

    __slots__ = (
        "_chunks",
        "_compacted",
        "_find",
        "_has_edits",
        "_later",
        "_moves",
        "_oldest",
        "_recent",
        "_sizes",
        "_unfinished",
        "_written",
        "started",
    )

    def __init__(self, find: Callable[[bytes], Entry | None]) -> None:
        """Create a loader; `find` looks up a key's current entry once all keys are loaded."""
        self._find = find
        self._compacted = 0
        self._has_edits = False
        # The moves in the oldest revision so far.
        self._moves: list[Moved] = []
        # The keys that exist after a change in that revision, with their string or type name.
        self._written: dict[bytes, bytes | str] = {}
        # For each key seen so far, the entry before its oldest loaded change, in the form of an
        # entry after.
        self._later: dict[bytes, Entry | None] = {}
        # Newest chunk first; the changes within a chunk are oldest first.
        self._chunks: list[Chunk] = []
        self._sizes: list[int] = []
        # Newest first.
        self._recent: Chunk = []
        self._oldest = _REVISION_MAX
        # An incomplete collection: its change without entries, type code, size, and entry so far.
        self._unfinished: tuple[tuple[int, int, bytes], int, int, tuple[Any, ...]] | None = None
        self.started = False

    def take(self, body: memoryview, compacted: int) -> None:
        """Load the changes in one piece (length-prefixed block) of a snapshot.

        Args:
            body: The piece.
            compacted: The revision up to which the header says the history was compacted.

        Raises:
            ProtocolError: The piece is invalid or out of order.
        """
        self.started, self._compacted = True, compacted
        for revision, kind, key, type_code, content in _RECORDS.decode(body):
            change = (revision, kind, key)
            if self._unfinished is not None:
                if (change, type_code - CONTINUED) != self._unfinished[:2]:
                    raise ProtocolError(
                        "corrupt snapshot: a collection in the history lacks its last elements"
                    )
                self._extend(_PART.decode(content))
            elif type_code == TYPE_NOTHING:
                _NOTHING.decode(content)
                self._add(change, None)
            elif type_code == TYPE_STRING:
                self._add(change, _STRING.decode(content))
            elif type_code in (TYPE_EDITS, TYPE_MOVED):
                self._add(change, _edited(type_code, content))
            elif type_code in COLLECTIONS:
                (size, part), *rest = _COLLECTION.decode(content)
                entry = (COLLECTIONS[type_code].empty(), *rest)
                self._unfinished = (change, type_code, size, entry)
                self._extend(part)
            else:
                raise ProtocolError(f"unknown or misplaced type {type_code} in snapshot history")

    def _extend(self, part: list[Any]) -> None:
        """Add elements to a partly loaded collection; once it is complete, add its change."""
        assert self._unfinished is not None
        change, type_code, size, (value, *rest) = self._unfinished
        value = value.extended(part)
        if not part or value.size > size:
            raise ProtocolError(
                "corrupt snapshot: a collection in the history does not match its declared size "
                f"of {size} elements"
            )
        if value.size == size:
            self._unfinished = None
            self._add(change, _entry(value, rest))
        else:
            self._unfinished = (change, type_code, size, (value, *rest))

    def _add(self, change: tuple[int, int, bytes], before: Entry | None) -> None:
        revision, kind, key = change
        if not 0 < revision <= self._oldest + _lead(kind):
            raise ProtocolError(f"revision {revision} is out of order in snapshot history")
        if revision < self._oldest:
            self._check_moves()
            self._oldest = revision
        after = self._later[key] if key in self._later else _as_after(self._find(key))
        if kind == EXPIRE and after and self._was_swapped_in(after, revision):
            after = None
        # `finish` refuses a history that starts with a compacted change.
        is_left_behind = revision <= self._compacted
        if kind not in _KINDS or not (is_left_behind or _fits(revision, kind, before, after)):
            raise ProtocolError(f"inconsistent change at revision {revision} in snapshot history")
        if before is None or not isinstance(before[VALUE], Edits):
            self._later[key] = _as_after(before)
        elif isinstance(before[VALUE], Moved):
            self._has_edits = True
            self._moves.append(before[VALUE])
            self._later[key] = without_value(before)
        elif after is None:
            raise ProtocolError(f"inconsistent change at revision {revision} in snapshot history")
        else:
            self._has_edits = True
            after = after if type(after[VALUE]) is str else without_value(after)
            self._later[key] = (after[VALUE], *before[1:])
        if after is not None:
            self._written[key] = after[VALUE]
        self._recent.append((revision, kind, key, before, after))
        if len(self._recent) == CHUNK_CHANGES:
            self._seal()

    def _was_swapped_in(self, entry: Entry, expired_at: int) -> bool:
        """Whether an entry may be from a SWAPDB whose transaction also flushed the history."""
        return expired_at - SWAPPED_MAX <= entry[MODIFY_REVISION] <= self._compacted

    def _check_moves(self) -> None:
        """Check that each value moved in the revision just loaded has arrived at its target."""
        for moved in self._moves:
            value = self._written.get(moved.target)
            if moved.type_name != ("string" if type(value) is bytes else value):
                raise ProtocolError(
                    f"inconsistent change at revision {self._oldest} in snapshot history"
                )
        self._moves.clear()
        self._written.clear()

    def _seal(self) -> None:
        self._recent.reverse()
        self._chunks.append(self._recent)
        self._sizes.append(sum(map(change_bytes, self._recent)))
        self._recent = []

    def finish(self, meta: HistoryMeta, revision: int, version: int) -> History:
        """Return the history; the loader is unusable afterwards.

        Raises:
            ProtocolError: The history does not match `meta`, the store's `revision` or its
                cluster `version`.
        """
        self._check_moves()
        if self._has_edits and version < cluster_version.HISTORY_EDITS:
            raise ProtocolError(f"snapshot history has edits at cluster version {version}")
        if self._recent:
            self._seal()
        chunks, sizes = self._chunks[::-1], self._sizes[::-1]
        if self._unfinished is not None or sum(map(len, chunks)) != meta.change_count:
            raise ProtocolError(
                "corrupt snapshot: the history ends in the middle of a change, or does not have "
                f"the {meta.change_count} changes that the header declares"
            )
        first, last = revision + 1, revision
        if chunks:
            first, last = chunks[0][0][0], chunks[-1][-1][0] - _lead(chunks[-1][-1][1])
        if not meta.compacted < first or last > revision or meta.compacted > revision:
            raise ProtocolError("revisions in snapshot history do not match the header")
        if min(meta.revisions_kept, meta.bytes_kept, meta.byte_count) < 0:
            raise ProtocolError("corrupt snapshot: the history has a negative size or limit")
        history = History.restored(meta.compacted, revision, chunks, sizes)
        history.bound(meta.revisions_kept, meta.bytes_kept)
        if history.byte_count != meta.byte_count:
            raise ProtocolError(
                f"snapshot history has {history.byte_count} bytes, expected {meta.byte_count}"
            )
        return history


def _lead(kind: int) -> int:
    """Return by how many revisions a change of this kind may be ahead of those after it."""
    return SWAPPED_MAX if kind == EXPIRE else 0


def _fits(revision: int, kind: int, before: Entry | None, after: Entry | None) -> bool:
    """Whether a change agrees with the entries before and after it."""
    if after is None:
        return kind != PUT and before is not None
    return kind == PUT and revision <= after[MODIFY_REVISION] <= revision + 1


def _edited(type_code: int, content: msgspec.Raw) -> Entry:
    """Decode an entry that holds edits; `msgspec` raises an error unless they are well-formed."""
    entry = _STRING.decode(content)
    if type_code == TYPE_MOVED:
        return (Moved(entry[VALUE]), *entry[1:])
    if not _EDITS.decode(entry[VALUE]):
        raise ProtocolError("corrupt snapshot: a change in the history has an empty list of edits")
    return (Edits(entry[VALUE]), *entry[1:])


def _as_after(entry: Entry | None) -> Entry | None:
    return entry if entry is None or type(entry[VALUE]) is bytes else without_value(entry)


def _entry(value: Collection, rest: list[Any]) -> Entry:
    own_ms, create_revision, modify_revision, version = rest
    value, deadline_ms = value.with_deadline(own_ms)
    return (value, deadline_ms, create_revision, modify_revision, version)
