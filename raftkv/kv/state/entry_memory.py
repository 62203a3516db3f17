"""Counts the memory that one log entry makes a node hold beyond its dataset.

A short command can copy a long string, and a result or an undo record then keeps that copy alive
until the entry ends. `Usage` counts these copies, so that the store can refuse a command before
an entry exhausts the memory of every node. Which command is refused is part of the log format
from level 4, so the counts depend on the log alone.

Pure. Tests: tests/unit/kv/state/test_entry_memory.py.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from raftkv.errors import CommandError

# Values and results up to this size are not counted: the size of an entry bounds them.
SMALL_BYTES: Final = 1024
# Until an entry has written this much, its results only refer to what the store held before.
WRITTEN_BYTES_FREE: Final = 64 * 1024 * 1024
# Limit: strings that an entry may return after that.
RETURNED_BYTES_MAX: Final = 64 * 1024 * 1024
# Limit: how far one transaction or script may take the dataset past `maxmemory`.
OVERSHOOT_BYTES_MAX: Final = 64 * 1024 * 1024
# What the empty index counts for that a flush creates.
FLUSH_BYTES: Final = 128 * 1024

TOO_MUCH_RETURNED: Final = (
    "ERR not executed: one pipeline or transaction may not both write and return more than 64 MiB "
    "of long strings"
)


class AbortError(CommandError):
    """Refuses a command that has already changed something; all of it must be rolled back.

    Inside a transaction, it aborts the whole transaction.
    """


class Counts(NamedTuple):
    """The attributes of `Usage` at one moment."""

    written: int = 0
    returned: int = 0
    written_before_flush: int = 0


class Usage:
    """What the current entry has written and returned.

    Attributes:
        written: Bytes of the large values that it has stored.
        returned: Bytes of the large results that it has produced since `written` passed
            `WRITTEN_BYTES_FREE`.
        written_before_flush: The value of `written` at its last flush. A transaction keeps what
            it flushes until it ends.
    """

    __slots__ = ("returned", "written", "written_before_flush")

    def __init__(self) -> None:
        """Start at zero."""
        self.written = self.returned = self.written_before_flush = 0

    def save(self) -> Counts:
        """Return the counts, for `restore`."""
        return Counts(self.written, self.returned, self.written_before_flush)

    def restore(self, counts: Counts) -> None:
        """Set the counts back, after a command that will not be in the log."""
        self.written, self.returned, self.written_before_flush = counts

    def note_flush(self) -> None:
        """Count a flush."""
        self.written += FLUSH_BYTES
        self.written_before_flush = self.written

    def charge_result(self, result: object) -> None:
        """Count a result; call it only once `written` exceeds `WRITTEN_BYTES_FREE`.

        Raises:
            AbortError: The entry has returned too much.
        """
        size = _string_bytes(result)
        if size > SMALL_BYTES:
            if self.returned and self.returned + size > RETURNED_BYTES_MAX:
                raise AbortError(TOO_MUCH_RETURNED)
            self.returned += size

    def flushed_since(self, written: int) -> int:
        """Return how much may have been written and flushed since `written` had that value."""
        return max(0, self.written_before_flush - written)


def _string_bytes(result: Any) -> int:
    if type(result) is bytes:
        return len(result)
    return sum(map(_string_bytes, result)) if isinstance(result, list) else 0
