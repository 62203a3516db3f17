"""Accounts for the temporary memory that a node needs to apply one log entry.

A short command can copy a long string, and a result or an undo record then keeps that copy alive
until the entry ends. `EntryUsage` counts these copies, so that the store can refuse a command
before an entry exhausts the memory of every node. From cluster version 4, which command is refused
is part of the log format, so the counts depend on the log alone.
"""

from __future__ import annotations

from typing import Any, Final

from raftkv.errors import CommandError

# Values and results up to this size are not counted: the size of an entry bounds them.
SMALL_BYTES: Final = 1024
# Results are counted only after an entry has written this much; until then they mostly refer to
# values that the store holds anyway.
WRITTEN_BYTES_FREE: Final = 64 * 1024 * 1024
# Limit: bytes of strings that an entry may return after that.
RETURNED_BYTES_MAX: Final = 64 * 1024 * 1024
# Limit: how far one transaction or script may take the dataset past `maxmemory`.
OVERSHOOT_BYTES_MAX: Final = 64 * 1024 * 1024
# Accounted size of the empty buckets that a flush creates.
FLUSH_BYTES: Final = 128 * 1024

TOO_MUCH_RETURNED: Final = (
    "ERR not executed: one pipeline or transaction may not both write and return more than 64 MiB "
    "of long strings"
)


class AbortError(CommandError):
    """Aborts a command that has already made changes, which must be rolled back.

    Inside a transaction, it aborts the whole transaction.
    """


# The attributes `written`, `returned` and `written_before_flush` of `EntryUsage`.
type SavedUsage = tuple[int, int, int]


class EntryUsage:
    """Counts the bytes that the current log entry has written and returned.

    Attributes:
        written: Bytes of the large values it has stored.
        returned: Bytes of the large results it has produced since `written` passed
            `WRITTEN_BYTES_FREE`.
        written_before_flush: Value of `written` at the last flush. A transaction keeps flushed keys
            in memory until it ends.
        examined: Keys that its KEYS and SCAN commands have examined.
        listed: Bytes of the names that they have returned.
    """

    __slots__ = ("examined", "listed", "returned", "written", "written_before_flush")

    def __init__(self) -> None:
        self.written = self.returned = self.written_before_flush = self.examined = self.listed = 0

    def save(self) -> SavedUsage:
        return self.written, self.returned, self.written_before_flush

    def restore(self, counts: SavedUsage) -> None:
        """Reset the counts after a command that will not be logged."""
        self.written, self.returned, self.written_before_flush = counts

    def note_flush(self) -> None:
        self.written += FLUSH_BYTES
        self.written_before_flush = self.written

    def charge_result(self, result: object) -> None:
        """Count a result's size; call only once `written` exceeds `WRITTEN_BYTES_FREE`.

        Raises:
            AbortError: The log entry's results are too large.
        """
        size = _string_bytes(result)
        if size > SMALL_BYTES:
            if self.returned and self.returned + size > RETURNED_BYTES_MAX:
                raise AbortError(TOO_MUCH_RETURNED)
            self.returned += size

    def flushed_since(self, written: int) -> int:
        """Return an upper bound on the bytes written and then flushed since `written` was read."""
        return max(0, self.written_before_flush - written)


def _string_bytes(result: Any) -> int:
    if type(result) is bytes:
        return len(result)
    return sum(map(_string_bytes, result)) if isinstance(result, list) else 0
