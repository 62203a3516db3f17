"""Undo records of the running command, and their conversion to history once it has succeeded."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from raftkv.kv.state.database_index import DatabaseIndex
from raftkv.kv.state.entries import Bucket, Deadlines, Entry
from raftkv.kv.state.entry_memory import FLUSH_BYTES
from raftkv.kv.state.history import DELETE, EXPIRE, PUT, History

# One of:
#   (key, entry before, 0)                        a write or deletion
#   (key, entry before, revision)                 the key expired, under a revision of its own
#   (key, entry before, (revision, entry after))  hash fields expired
#   (None, BeforeFlush, 0)                        a flush
UndoRecord: TypeAlias = tuple[bytes | None, Any, int | tuple[int, Entry | None]]


class BeforeFlush(NamedTuple):
    """The keyspace attributes that a flush replaced."""

    buckets: list[Bucket]
    deadlines: Deadlines
    field_deadlines: Deadlines
    databases: DatabaseIndex | None
    dataset_bytes: int


def drop_intermediate(undo: list[UndoRecord]) -> bool:
    """Drop the records of each key's intermediate versions; return whether there were any.

    Neither rollback nor the history needs them, and each may hold a copy of a long string.
    """
    seen: set[bytes] = set()
    kept: list[UndoRecord] = []
    for record in undo:
        key, _, expiry = record
        if key is None:
            seen.clear()
        elif not expiry:
            if key in seen:
                continue
            seen.add(key)
        kept.append(record)
    if len(kept) == len(undo):
        return False
    undo[:] = kept
    return True


def move_to_history(
    undo: list[UndoRecord],
    history: History,
    revision: int,
    lookup: Callable[[bytes], Entry | None],
    dataset_bytes: int,
) -> bool:
    """Move the undo records to the history, merging several writes to a key into one change.

    Args:
        undo: Records of one command, oldest first.
        history: Receives the changes.
        revision: Revision of the command.
        lookup: Returns the current entry of a key.
        dataset_bytes: Size of the dataset after the command.

    Returns:
        False if the command flushed keys. The caller must then truncate the history, because
        recording each deletion would keep all the flushed keys in memory.
    """
    written: dict[bytes, Entry | None] = {}
    flushed = False
    for key, before, expiry in undo:
        if key is None:
            flushed = True
            history.dropped_bytes += max(0, before.dataset_bytes - dataset_bytes) + FLUSH_BYTES
        elif isinstance(expiry, tuple):
            expiry_revision, after = expiry
            history.add((expiry_revision, PUT, key, before, after))
        elif expiry:
            history.add((expiry, EXPIRE, key, before, None))
        elif key not in written:
            written[key] = before
    undo.clear()
    if flushed:
        return False
    for key, before in written.items():
        after = lookup(key)
        if after is not None:
            history.add((revision, PUT, key, before, after))
        elif before is not None:
            history.add((revision, DELETE, key, before, None))
    history.revision = revision
    return True
