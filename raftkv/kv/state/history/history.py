"""The MVCC history: recent changes by revision, for watches and reads at past revisions.

A change holds the entries before and after it. In place of the value before, it may hold `Edits`.
In place of the value after, it holds the name of its type, unless that value is a string that was
written whole and not edited since; `commands.past_values` rebuilds both. Changes are stored in
revision order in sealed chunks; freezing the history for a snapshot copies only the list of chunks.

The history is replicated: its content follows from the log alone. The leader drops old revisions
with a logged command (`compact`), and `enforce` keeps every node within a multiple of the bounds
from that command even if the leader sends no more. Chunk boundaries are not observable. See ADR 24.

Readers that name a database may reach further back on this node; see `spared_changes`.

Invariants: revisions never decrease; a key has at most one change per revision; every change is
above `compacted`; the entry after a change stands for the entry before the key's next change, or
its current entry.
"""

from __future__ import annotations

import enum
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

from raftkv.kv.state.entries import MODIFY_REVISION, VALUE, Entry, value_bytes
from raftkv.kv.state.history.edits import SHORT_BYTES, Edits, Moved, type_name
from raftkv.kv.state.history.spared_changes import SparedChanges, largest_database

# A chunk is sealed at this many changes. Consecutive SETs append up to as many at once, so a chunk
# may hold almost twice that.
CHUNK_CHANGES: Final = 512
# Accounted size of a change besides its key and previous value: roughly its tuples and integers.
CHANGE_BYTES: Final = 160
# The same for a change that holds edits, whose entries nothing else shares.
EDITED_BYTES: Final = 360
# `_release_strings` remembers the revisions with more changes than this.
_FEW_CHANGES: Final = 16

# Default bounds, until a leader logs its own.
REVISIONS_KEPT: Final = 10_000
BYTES_KEPT: Final = 64 * 1024 * 1024
# A history that exceeds its bounds by this factor (plus this many revisions) is trimmed to them.
# Part of the log format, because all nodes must drop the same changes.
HARD_BOUND_FACTOR: Final = 4
HARD_BOUND_REVISIONS: Final = 4096


class KeyChangeKind(enum.IntEnum):
    """What happened to a key; the numbers are part of the snapshot format."""

    PUT = 0
    DELETE = 1
    EXPIRE = 2


# (revision, ChangeKind, key, entry before or None, entry after or None)
type Change = tuple[int, int, bytes, Entry | None, Entry | None]
BEFORE: Final = 3
type Chunk = list[Change]

PUT: Final = int(KeyChangeKind.PUT)
DELETE: Final = int(KeyChangeKind.DELETE)
EXPIRE: Final = int(KeyChangeKind.EXPIRE)

_WHOLE_OR_NAME: Final = (bytes, str)

revision_of: Final = itemgetter(0)


class KeyEvent(NamedTuple):
    """One change of one key, as delivered to watchers.

    Attributes:
        revision: Revision of the command, transaction or expiry slice that made the change.
        position: Position among the events of that revision, from 1.
        total: Number of events in that revision.
        kind: A `KeyChangeKind`; a changed deadline is a PUT.
        key: The key, which has no other event in this revision.
        entry: The entry after the change, as the change holds it; None if the key was removed.
        previous: The entry before the change, in the same form; None if the key did not exist.
    """

    revision: int
    position: int
    total: int
    kind: int
    key: bytes
    entry: Entry | None
    previous: Entry | None


class CompactedError(Exception):
    """The requested revision has been compacted.

    Attributes:
        oldest: The oldest revision that can still be read; events exist only after it.
    """

    def __init__(self, oldest: int) -> None:
        super().__init__(f"revisions below {oldest} are compacted")
        self.oldest = oldest


def change_bytes(change: Change) -> int:
    """Return the accounted size of a change."""
    _, _, key, before, _ = change
    if before is None:
        return CHANGE_BYTES + len(key)
    value = before[VALUE]
    if type(value) is bytes:
        return CHANGE_BYTES + len(key) + len(value)
    if isinstance(value, Edits):
        return EDITED_BYTES + len(key) + len(value)
    return CHANGE_BYTES + len(key) + value_bytes(value)


def without_value(entry: Entry) -> Entry:
    """Return an entry with the name of its type in place of its value."""
    value, deadline_ms, create_revision, modify_revision, version = entry
    return (type_name(value), deadline_ms, create_revision, modify_revision, version)


def _last_revision(chunk: Chunk) -> int:
    return chunk[-1][0]


class History:
    """Changes in revision order.

    Attributes:
        compacted: Changes at or below this revision have been dropped.
        revision: The newest revision covered, even if it left no change.
        revisions_kept: Bound on revisions, as last logged by a leader.
        bytes_kept: Bound on `byte_count`, as last logged by a leader.
        change_count: Number of changes held.
        byte_count: Their accounted size; see `change_bytes`.
        recent: The open chunk. `hot_loops.set_run` appends to it directly, then calls `extended`.
        dropped: Dropped chunks that await lazy free.
        dropped_plain: Dropped chunks in which no previous value is a collection.
        dropped_bytes: Bytes dropped or flushed since lazy free last caught up; not replicated.
        dropped_keys: Keys that dropped changes created or deleted, for `sorted_keys` to replay.
            None if there is no such index, or after a gap; not replicated.
        on_dropped: Each is called with each dropped chunk, for `changed_keys`.
        cut_count: Number of calls of `cut`; not replicated.
        gap_count: Those of them that left a gap in database 0.
    """

    __slots__ = (
        "_chunk_bytes",
        "_chunk_is_plain",
        "_chunks",
        "_edited",
        "_is_cut_back",
        "_recent_bytes",
        "_recent_is_plain",
        "_released",
        "_spared",
        "byte_count",
        "bytes_kept",
        "change_count",
        "compacted",
        "cut_count",
        "dropped",
        "dropped_bytes",
        "dropped_keys",
        "dropped_plain",
        "gap_count",
        "on_dropped",
        "recent",
        "revision",
        "revisions_kept",
    )

    def __init__(self, revision: int = 0) -> None:
        """Create an empty history that starts after `revision`."""
        self.compacted = self.revision = revision
        self.revisions_kept = REVISIONS_KEPT
        self.bytes_kept = BYTES_KEPT
        self.change_count = 0
        self.byte_count = 0
        self.recent: Chunk = []
        self.dropped: list[Chunk] = []
        self.dropped_plain: list[Chunk] = []
        self.dropped_bytes = self.cut_count = self.gap_count = 0
        self.on_dropped: list[Callable[[Chunk], None]] = []
        self.dropped_keys: list[bytes] | None = None
        self._is_cut_back = False
        self._spared: SparedChanges | None = None
        # Sealed chunks, oldest first and never empty; their sizes; whether each is plain.
        self._chunks: list[Chunk] = []
        self._chunk_bytes: list[int] = []
        self._chunk_is_plain: list[bool] = []
        self._recent_bytes = 0
        self._recent_is_plain = True
        # These spare `_release_strings` a search, and are not replicated: the large revisions that
        # it has searched, and the revision of the last edit of each string.
        self._released: set[int] = set()
        self._edited: dict[bytes, int] = {}

    @classmethod
    def restored(
        cls, compacted: int, revision: int, chunks: list[Chunk], sizes: list[int]
    ) -> History:
        """Build a history from a snapshot's non-empty chunks, oldest first, and their sizes."""
        history = cls(compacted)
        history.revision = revision
        history._chunks = chunks
        history._chunk_bytes = sizes
        history._chunk_is_plain = [False] * len(chunks)  # unknown, but soon dropped
        history.change_count = sum(map(len, chunks))
        history.byte_count = sum(sizes)
        return history

    # ------------------------------------------------------------ recording

    def add(
        self, revision: int, kind: int, key: bytes, before: Entry | None, after: Entry | None
    ) -> None:
        """Append a change; its key must have no other change in the same revision.

        Args:
            revision: Revision of the change.
            kind: A `KeyChangeKind`.
            key: The key.
            before: The entry before, with its value or with `Edits`.
            after: The entry after, with its value.
        """
        if before is None:
            size = CHANGE_BYTES + len(key)
        elif type(value := before[VALUE]) is bytes:
            size = CHANGE_BYTES + len(key) + len(value)
        else:
            size = change_bytes((revision, kind, key, before, None))
            if not isinstance(value, Edits):
                self._recent_is_plain = False
            elif after is not None:
                after = without_value(after)
            if isinstance(value, Moved):
                self._release_strings(before[MODIFY_REVISION])
        if after is not None and type(after[VALUE]) not in _WHOLE_OR_NAME:
            after = without_value(after)
        recent = self.recent
        recent.append((revision, kind, key, before, after))
        self.revision = revision
        self.change_count += 1
        self.byte_count += size
        self._recent_bytes += size
        if len(recent) >= CHUNK_CHANGES:
            self._seal()

    def add_edits(
        self, revision: int, key: bytes, before: Entry, after: Entry, edits: Edits
    ) -> None:
        """Like `add`, but faster, for a write whose `edits` lead back to the value `before`."""
        value, deadline_ms, create_revision, modify_revision, version = before
        if type(value) is bytes:
            if self._edited.get(key) != modify_revision:
                self._release_strings(modify_revision)
            self._edited[key] = revision
        before = (edits, deadline_ms, create_revision, modify_revision, version)
        value, deadline_ms, _, modify_revision, version = after
        name = "string" if type(value) is bytes else value.type_name
        after = (name, deadline_ms, create_revision, modify_revision, version)
        self.recent.append((revision, PUT, key, before, after))
        self.extended(1, EDITED_BYTES + len(key) + len(edits), revision)

    def _release_strings(self, revision: int) -> None:
        """Replace the long strings that a revision wrote with their type's name.

        Once such a string is edited or moved, no later change accounts for it, and the history
        would keep a copy beyond its bound. All are released at once, so that a large revision is
        searched only once. Snapshots do not read the entries after changes.
        """
        if revision <= self.compacted or revision in self._released:
            return
        count = 0
        for chunk in self._chunks_after(revision - 1):
            first = bisect_left(chunk, revision, key=revision_of)
            end = bisect_right(chunk, revision, first, key=revision_of)
            for position in range(first, end):
                _, kind, key, before, after = chunk[position]
                if after is not None and len(after[VALUE]) > SHORT_BYTES:
                    chunk[position] = (revision, kind, key, before, without_value(after))
            count += end - first
            if end < len(chunk):
                break
        if count > _FEW_CHANGES:
            self._released.add(revision)

    def extended(self, count: int, size: int, revision: int) -> None:
        """Account for changes without a collection that were appended to `recent` directly.

        Args:
            count: Number of changes.
            size: Their accounted size.
            revision: Revision of the last one.
        """
        self.revision = revision
        self.change_count += count
        self.byte_count += size
        self._recent_bytes += size
        if len(self.recent) >= CHUNK_CHANGES:
            self._seal()

    def _seal(self) -> None:
        if self.recent:
            self._chunks.append(self.recent)
            self._chunk_bytes.append(self._recent_bytes)
            self._chunk_is_plain.append(self._recent_is_plain)
            self.recent = []
            self._recent_bytes = 0
            self._recent_is_plain = True

    # ------------------------------------------------------------ reading

    def check(self, revision: int, database: int | None = None) -> None:
        """Raise `CompactedError` unless `revision` and the events after it can still be read.

        With `database`, only its events count, and the answer may differ between nodes.
        """
        if revision < self.compacted:
            spared = self._spared
            oldest = (
                self.compacted if database is None or spared is None else spared.floor(database)
            )
            if revision < oldest:
                raise CompactedError(oldest)

    def events(self, after_revision: int, limit: int) -> list[KeyEvent]:
        """Return the oldest events after a revision.

        Returns whole revisions only, so the last one may take the list past `limit`.

        Args:
            after_revision: The last revision that the caller has seen.
            limit: No further revision is added once there are this many events; at least 1.

        Raises:
            CompactedError: Events after that revision have been dropped.
        """
        changes = self.changes_after(after_revision, limit)
        return [
            event for _, of_one in groupby(changes, revision_of) for event in _events_of(of_one)
        ]

    def changes_after(self, after_revision: int, limit: int, database: int | None = None) -> Chunk:
        """Like `events`, but return plain changes; fewer than `limit` means there are no more.

        With `database`, the changes of other databases may be missing.

        Raises:
            CompactedError: Changes after that revision have been dropped.
        """
        self.check(after_revision, database)
        found: Chunk = []
        if after_revision < self.compacted and self._spared is not None:
            found = self._spared.after(after_revision, limit)
            if len(found) >= limit:
                return found
        for chunk in self._chunks_after(after_revision):
            first = 0 if found else bisect_right(chunk, after_revision, key=revision_of)
            room = limit - len(found)
            if len(chunk) - first < room:
                found += chunk[first:] if first else chunk
                continue
            # Finish the revision that reaches the limit, which may continue in later chunks.
            last = chunk[first + room - 1][0] if room > 0 else found[-1][0]
            end = bisect_right(chunk, last, key=revision_of)
            found += chunk[first:end]
            if end < len(chunk):
                break
        return found

    def _chunks_after(self, revision: int) -> Iterator[Chunk]:
        """Yield the chunks that hold changes after a revision."""
        first = bisect_right(self._chunks, revision, key=_last_revision)
        for position in range(first, len(self._chunks)):
            yield self._chunks[position]
        yield self.recent

    def tables(self) -> list[object]:
        """Return the containers of all changes."""
        return [*self._chunks, self.recent]

    def freeze(self) -> list[Chunk]:
        """Return all changes, oldest first; later writes modify only their entries after."""
        self._seal()
        return self._chunks.copy()

    # ------------------------------------------------------------ compaction

    def bound(self, revisions_kept: int, bytes_kept: int) -> None:
        """Set the retention limits that the leader has logged."""
        self.revisions_kept = revisions_kept
        self.bytes_kept = bytes_kept

    def target(self, revisions_kept: int, bytes_kept: int) -> int:
        """Return the revision up to which to compact in order to meet both retention limits."""
        target = max(self.compacted, self.revision - revisions_kept)
        excess = self.byte_count - bytes_kept
        sizes = [*self._chunk_bytes, self._recent_bytes]
        for chunk, size in zip([*self._chunks, self.recent], sizes, strict=True):
            if excess <= 0:
                break
            if size <= excess:
                excess -= size
                target = max(target, _last_revision(chunk)) if chunk else target
                continue
            for change in chunk:
                if excess <= 0:
                    break
                excess -= change_bytes(change)
                target = max(target, change[0])
        return target

    def enforce(self) -> None:
        """Trim the history to its retention limits if it exceeds the hard limits.

        Runs after each log entry.
        """
        is_cut_back, self._is_cut_back = self._is_cut_back, False
        if (
            is_cut_back
            or self.revision - self.compacted
            > HARD_BOUND_FACTOR * self.revisions_kept + HARD_BOUND_REVISIONS
            or self.byte_count > HARD_BOUND_FACTOR * self.bytes_kept
        ):
            self.compact(self.target(self.revisions_kept, self.bytes_kept))

    def enforce_early(self) -> None:
        """Trim the history to its retention limits in the middle of a log entry.

        The history after the entry's final `enforce` is the same as it would be without this call.
        """
        self.compact(self.target(self.revisions_kept, self.bytes_kept))
        self._is_cut_back = True

    def compact(self, revision: int) -> None:
        """Drop the changes up to and including `revision`; idempotent."""
        revision, start = min(revision, self.revision), self.compacted
        if revision <= start:
            return
        chunks, sizes = self._drop(revision)
        if 2 * (self.revision - revision) < self.revisions_kept:
            # Large revisions have used up the bytes.
            self._spare(start, chunks, {largest_database(chunks, sizes, change_bytes)})
        else:
            self._spared = None

    def _spare(self, start: int, chunks: list[Chunk], lost: set[int]) -> None:
        """Set aside the changes dropped after `start`, except those of the databases in `lost`."""
        spared = self._spared = self._spared or SparedChanges(start)
        spared.add(chunks, lost, self.compacted)
        spared.trim(min(self.compacted, self.revision - self.revisions_kept), self.bytes_kept)

    def _drop(self, revision: int) -> tuple[list[Chunk], list[int]]:
        """Drop the changes up to a revision above `compacted`; return their chunks and sizes."""
        self.compacted = revision
        self._released = {one for one in self._released if one > revision}
        self._edited.clear()
        self._seal()
        whole = bisect_right(self._chunks, revision, key=_last_revision)
        chunks, sizes = self._chunks[:whole], self._chunk_bytes[:whole]
        for chunk, size, is_plain in zip(chunks, sizes, self._chunk_is_plain[:whole], strict=True):
            self._forget(chunk, size, is_plain=is_plain)
        del self._chunks[:whole], self._chunk_bytes[:whole], self._chunk_is_plain[:whole]
        if self._chunks and self._chunks[0][0][0] <= revision:
            # Build a new list, because a snapshot may still be reading this one.
            chunk = self._chunks[0]
            end = bisect_right(chunk, revision, key=revision_of)
            chunks.append(chunk[:end])
            sizes.append(sum(map(change_bytes, chunks[-1])))
            self._forget(chunks[-1], sizes[-1], is_plain=self._chunk_is_plain[0])
            self._chunks[0] = chunk[end:]
            self._chunk_bytes[0] -= sizes[-1]
        return chunks, sizes

    def _forget(self, chunk: Chunk, size: int, *, is_plain: bool) -> None:
        (self.dropped_plain if is_plain else self.dropped).append(chunk)
        self.change_count -= len(chunk)
        self.byte_count -= size
        self.dropped_bytes += size
        for notify in self.on_dropped:
            notify(chunk)
        if self.dropped_keys is not None:
            self.dropped_keys += [
                key for _, kind, key, before, _ in chunk if before is None or kind != PUT
            ]

    def cut(self, revision: int, databases: set[int] | None = None) -> None:
        """Discard the whole history, because a command such as a flush left a gap at `revision`.

        The gap is in `databases`, or with None in all.
        """
        self.revision = revision
        self._is_cut_back = False
        self.dropped_keys = None
        self.cut_count += 1
        if databases is None or 0 in databases:
            self.gap_count += 1
        start = self.compacted
        chunks = self._drop(revision)[0] if revision > start else []
        if databases is None or revision <= start:
            self._spared = None
        else:
            self._spare(start, chunks, databases)


def _events_of(of_one: Iterable[Change]) -> Iterator[KeyEvent]:
    """Convert the changes of one revision into numbered `KeyEvent`s."""
    changes = list(of_one)
    total = len(changes)
    for position, (revision, kind, key, before, after) in enumerate(changes, 1):
        yield KeyEvent(revision, position, total, kind, key, after, before)
