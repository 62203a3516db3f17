"""Summarizes the newest log entries for display, without their contents."""

from __future__ import annotations

from typing import NamedTuple

from raftkv.engine.log import RaftLog


class TailEntry(NamedTuple):
    """One entry, without its payload.

    Attributes:
        term: Term in which it was proposed.
        kind: One of `engine.ready.KINDS`.
        size: Bytes of its payload.
    """

    term: int
    kind: int
    size: int


class LogTail(NamedTuple):
    """The newest entries in memory, in order.

    Attributes:
        first_index: Index of the first one; the last log index plus one if there are none.
        durable_index: Last index that is durable on this node.
    """

    first_index: int
    durable_index: int
    entries: tuple[TailEntry, ...]


def log_tail(log: RaftLog, count_max: int) -> LogTail:
    """Return at most `count_max` of the newest entries of a log."""
    last = log.last_index
    first = max(log.evicted_index, last - count_max) + 1
    entries = []
    for index in range(first, last + 1):
        entry = log.entry_at(index)
        assert entry is not None
        command, _, term = entry
        entries.append(TailEntry(term, command[0], len(command) - 1))
    return LogTail(first, log.durable_index(), tuple(entries))
