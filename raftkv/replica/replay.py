"""Replays a log entry from the WAL, and reports an entry whose failure stops the node.

An entry that fails on every node stops the whole cluster, at every start. The operator can then
skip it with `raftkv wal skip`: it stays in the log and is treated as a no-op. See
docs/runbooks/stuck-node.md.
"""

from __future__ import annotations

import shlex
from collections.abc import Container

from raftkv.engine.ready import KIND_COMMANDS
from raftkv.errors import ProtocolError, format_traceback
from raftkv.kv.store import KvStore
from raftkv.seams import Disk, Observer
from raftkv.storage.apply_marker import APPLYING
from raftkv.types import EntryId


class EntryFailedError(Exception):
    """Applying a committed entry failed in a way that the store cannot undo.

    Attributes:
        entry: Index and term of the entry.
        cause: The original exception.
    """

    def __init__(self, entry: EntryId, cause: Exception) -> None:
        super().__init__(f"entry {entry[0]} cannot be applied")
        self.entry = entry
        self.cause = cause


def report_failed_entry(error: EntryFailedError, disk: Disk, observer: Observer) -> str:
    """Log the traceback; return an exit message with the cause and how to skip the entry."""
    index, cause = error.entry[0], error.cause
    observer.event("entry_failed", log_index=index, traceback=format_traceback(cause))
    text = f"{error}: {type(cause).__name__}"
    if isinstance(cause, ProtocolError):
        return f"{text}: {cause}"
    if isinstance(cause, MemoryError):
        text += " - no more memory is available; set limits.maxmemory to bound the data"
    return f"{text}. {skip_advice(error.entry, disk)}"


def skip_advice(entry: EntryId, disk: Disk) -> str:
    """Return what to do about an entry that ends every node."""
    index, term = entry
    return (
        "If every node stops at this entry, see what skipping it would lose: "
        f"raftkv wal skip {shlex.quote(disk.path(''))} --index {index} --term {term}"
    )


def replay_entry(
    store: KvStore, entry: EntryId, record: bytes, skipped: Container[EntryId]
) -> None:
    """Apply an entry in its WAL form (kind byte and payload), with no client waiting for it.

    Raises:
        EntryFailedError: The entry failed, and the store is unusable.
    """
    if record[0] != KIND_COMMANDS or entry in skipped:
        store.skip(entry[0])
        return
    APPLYING.entry[1], APPLYING.entry[0] = entry[1], entry[0]
    try:
        store.apply(entry[0], memoryview(record)[1:])
    except Exception as error:
        raise EntryFailedError(entry, error) from error
    APPLYING.entry[0] = 0
