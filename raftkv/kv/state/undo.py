"""Undo records of the running command, and their conversion to history once it has succeeded."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from raftkv.kv.catalog.databases import database_of
from raftkv.kv.state.database_index import DatabaseIndex
from raftkv.kv.state.entries import VALUE, Bucket, Entry, Value
from raftkv.kv.state.expiry.deadline_index import DeadlineIndex, FieldDeadlines
from raftkv.kv.state.history.edits import (
    ARRAY_OF_ONE,
    EDITS_BYTES_MAX,
    SHORT_BYTES,
    Edit,
    Edits,
    Moved,
    outweigh,
    pack,
)
from raftkv.kv.state.history.history import DELETE, EXPIRE, PUT, History
from raftkv.kv.state.memory.entry_memory import FLUSH_BYTES
from raftkv.kv.state.memory.lazyfree import LazyFree
from raftkv.kv.state.system.indexes import Definitions

# Intermediate versions are dropped each time this many bytes have been written.
_UNDO_INTERVAL_BYTES: Final = 16 * 1024 * 1024
# Estimate of what a new version of a collection does not share with the previous one.
UNSHARED_BYTES: Final = 2048


class Move:
    """Says that a removed key's value went to another key.

    Attributes:
        target: The other key.
        entry: The entry that the move stored there; set by the command once it has done so.
    """

    __slots__ = ("entry", "target")

    def __init__(self, target: bytes) -> None:
        self.target = target
        self.entry: Entry | None = None


# How the history can do without the value before: a packed edit; several, oldest first, if records
# were merged; a move; or None if it cannot.
type Inverse = bytes | list[bytes] | Move | None

# One of:
#   (key, entry before, 0, inverse)                        a write or deletion
#   (key, entry before, revision, None)                    the key expired, under its own revision
#   (key, entry before, (revision, entry after), inverse)  hash fields expired
#   (None, BeforeFlush, 0, None)                           a flush
type UndoRecord = tuple[bytes | None, Any, int | tuple[int, Entry | None], Inverse]


class BeforeFlush(NamedTuple):
    """The keyspace attributes that a flush replaced."""

    buckets: list[Bucket]
    deadlines: DeadlineIndex
    field_deadlines: FieldDeadlines
    databases: DatabaseIndex | None
    dataset_bytes: int
    indexes: Definitions


class UndoLog:
    """The undo records of the running command, and the bound on the memory that they retain.

    Attributes:
        records: Oldest first.
        room_bytes: What may still be written before `shorten` is due; writes subtract from it.
        shortened_count: Calls of `shorten`, after which records set aside need `compact` too.
    """

    __slots__ = ("_lazy_free", "records", "room_bytes", "shortened_count")

    def __init__(self, lazy_free: LazyFree) -> None:
        self._lazy_free = lazy_free
        self.records: list[UndoRecord] = []
        self.room_bytes = _UNDO_INTERVAL_BYTES
        self.shortened_count = 0

    def pack_edit(self, edit: Edit, before: Value, grown: int) -> bytes | None:
        """Pack an edit, or return None if the history must keep the whole value `before`.

        A write that has shrunk the value by more than edits may hold is not even packed.
        """
        if -grown > EDITS_BYTES_MAX:
            return None
        if type(before) is bytes and len(before) <= SHORT_BYTES:
            return None
        packed = pack(edit)
        if len(packed) > SHORT_BYTES:
            if outweigh(len(packed), before):
                return None
            self.room_bytes -= len(packed)
        return packed

    def entries_before(self) -> dict[bytes, Entry | None]:
        """Return the live entry that each key had before the running command first wrote it."""
        entries: dict[bytes, Entry | None] = {}
        for key, before, expiry, _ in self.records:
            if key is not None and not expiry:
                entries.setdefault(key, before)
        return entries

    def shorten(self) -> None:
        """Compact the records, and renew `room_bytes`."""
        self.room_bytes = _UNDO_INTERVAL_BYTES
        self.shortened_count += 1
        self.compact(self.records)

    def compact(self, records: list[UndoRecord]) -> None:
        """Drop the records of intermediate versions, and free the values only they held."""
        if drop_intermediate(records):
            self._lazy_free.free_nodes()


def drop_intermediate(undo: list[UndoRecord]) -> bool:
    """Merge the records of each key's writes into its first; return whether there were several.

    Neither rollback nor the history needs intermediate versions, and each may hold a copy of a long
    string. The resulting history does not depend on when or how often this is called.
    """
    positions: dict[bytes, int] = {}
    kept: list[UndoRecord] = []
    later: dict[int, list[Inverse]] = {}
    for record in undo:
        key, _, expiry, inverse = record
        if key is None:
            positions.clear()
        elif key in positions:
            later.setdefault(positions[key], []).append(inverse)
            if not expiry:
                continue
        elif not expiry:
            positions[key] = len(kept)
        kept.append(record)
    if not later:
        return False
    for position, inverses in later.items():
        key, before, _, first = kept[position]
        if first is not None and not isinstance(first, Move):
            kept[position] = (key, before, 0, _merged([first, *inverses], before))
    undo[:] = kept
    return True


def _merged(inverses: list[Inverse], before: Entry) -> list[bytes] | None:
    """Return the edits of consecutive writes to a key; None if the whole value must be kept."""
    packed: list[bytes] = []
    for inverse in inverses:
        if isinstance(inverse, bytes):
            packed.append(inverse)
        elif isinstance(inverse, list):
            packed += inverse
        else:
            return None
    return None if outweigh(sum(map(len, packed)), before[VALUE]) else packed


def move_to_history(
    undo: list[UndoRecord],
    history: History,
    revision: int,
    lookup: Callable[[bytes], Entry | None],
    dataset_bytes: int,
    databases: DatabaseIndex | None = None,
) -> set[int] | None:
    """Move the undo records to the history, merging several writes to a key into one change.

    Args:
        undo: Records of one command, oldest first.
        history: Receives the changes.
        revision: Revision of the command.
        lookup: Returns the current entry of a key.
        dataset_bytes: Size of the dataset after the command.
        databases: The index of databases after the command.

    Returns:
        None, unless the command flushed keys: then the databases that it changed. The caller must
        truncate the history, because recording each deletion would keep all those keys in memory.
    """
    drop_intermediate(undo)
    written: list[tuple[bytes, Entry | None, Inverse]] = []
    flushed: set[int] | None = None
    for key, before, expiry, inverse in undo:
        if key is None:
            flushed = (flushed or set()) | _emptied(before.databases, databases)
            history.dropped_bytes += max(0, before.dataset_bytes - dataset_bytes) + FLUSH_BYTES
        elif not expiry:
            written.append((key, before, inverse))
        elif isinstance(expiry, tuple):
            expiry_revision, after = expiry
            history.add(expiry_revision, PUT, key, _kept(before, inverse, lookup), after)
        else:
            history.add(expiry, EXPIRE, key, before, None)
    undo.clear()
    if flushed is not None:
        return flushed | {database_of(key) for key, _, _ in written}
    for key, before, inverse in written:
        after = lookup(key)
        if inverse is not None and before is not None:
            if after is not None and not isinstance(inverse, Move):
                history.add_edits(revision, key, before, after, _edits_of(inverse))
                continue
            before = _kept(before, inverse, lookup)
        if after is not None:
            history.add(revision, PUT, key, before, after)
        elif before is not None:
            history.add(revision, DELETE, key, before, None)
    history.revision = revision
    return None


def _emptied(before: DatabaseIndex | None, after: DatabaseIndex | None) -> set[int]:
    """Return the databases that had keys and have none; without an index, all are in 0."""
    if before is None or after is None:
        return {0}
    return {one for one, count in before.counts.items() if count and not after.counts.get(one)}


def _edits_of(inverse: bytes | list[bytes]) -> Edits:
    return Edits(ARRAY_OF_ONE + inverse) if isinstance(inverse, bytes) else Edits.of(inverse)


def _kept(before: Entry, inverse: Inverse, lookup: Callable[[bytes], Entry | None]) -> Entry:
    """Return what the history keeps of the entry before a change."""
    if inverse is None:
        return before
    stand_in: Edits
    if not isinstance(inverse, Move):
        stand_in = _edits_of(inverse)
    elif lookup(inverse.target) is inverse.entry:
        stand_in = Moved.to(inverse.target, before[VALUE])
    else:
        # The target was written again.
        return before
    return (stand_in, *before[1:])
