"""Applies one log entry to a store, and says which one it was if that stops the node.

An entry that fails on every node stops the whole cluster, at every start. The operator can then
have it skipped (`raftkv wal skip`): it stays in the log, and counts like a no-op.

Who calls: replica.replica, replica.recovery, replica.salvage.
Tests: tests/integration/faults/test_defects.py. Docs: docs/howto/operate.md.
"""

from __future__ import annotations

import shlex
from collections.abc import Container

from raftkv.engine.ready import KIND_COMMANDS
from raftkv.errors import ProtocolError, format_traceback
from raftkv.kv.store import KvStore
from raftkv.seams import Disk, Observer
from raftkv.types import EntryId


class EntryFailedError(Exception):
    """Applying a committed entry failed in a way that the store cannot undo.

    Attributes:
        entry: Which one.
        cause: What was raised.
    """

    def __init__(self, entry: EntryId, cause: Exception) -> None:
        """Remember the entry and the cause."""
        super().__init__(f"entry {entry[0]} cannot be applied")
        self.entry = entry
        self.cause = cause


def report_failed_entry(error: EntryFailedError, disk: Disk, observer: Observer) -> str:
    """Log where an entry failed, and return the node's last line: the cause and the last resort."""
    (index, term), cause = error.entry, error.cause
    observer.event("entry_failed", log_index=index, traceback=format_traceback(cause))
    text = f"{error}: {type(cause).__name__}"
    if isinstance(cause, ProtocolError):
        return f"{text}: {cause}"
    if isinstance(cause, MemoryError):
        text += " - this node gets no more memory; limits.maxmemory bounds its data"
    return (
        f"{text}. If every node stops at this entry, see what skipping it would lose: "
        f"raftkv wal skip {shlex.quote(disk.path(''))} --index {index} --term {term}"
    )


def replay_entry(
    store: KvStore, entry: EntryId, record: bytes, skipped: Container[EntryId]
) -> None:
    """Apply an entry as the WAL holds it, behind its kind, while no client waits for it.

    Raises:
        EntryFailedError: The store takes nothing more.
    """
    if record[0] != KIND_COMMANDS or entry in skipped:
        store.skip(entry[0])
        return
    try:
        store.apply(entry[0], memoryview(record)[1:])
    except Exception as error:
        raise EntryFailedError(entry, error) from error
