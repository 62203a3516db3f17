"""Keeps the marks of recently used documents, so that a series of commands scans each only once.

Marks follow from the text alone, so no result depends on the cache.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.guard import GUARD
from raftkv.kv.json.scanner import marks_of

# Limits: the cached texts; their marks take as much again.
_BYTES_MAX: Final = 16 * 1024 * 1024
_COUNT_MAX: Final = 32
# Scanning a shorter text takes about as long as caching it.
_TEXT_BYTES_MIN: Final = 1024


class MarksCache:
    """Texts, their marks, and whether a dry run made them; newest first.

    The list is replaced in one step, so the guard may stop a command anywhere.
    """

    def __init__(self) -> None:
        self._entries: list[tuple[bytes, bytes, bool]] = []

    def find(self, text: bytes) -> bytes | None:
        for known, marks, _ in self._entries:
            if known is text:
                return marks
        return None

    def of(self, text: bytes) -> bytes:
        """Return the marks of a text, scanning it if needed."""
        marks = self.find(text)
        if marks is None:
            marks = marks_of(text)
            self.add(text, marks)
        return marks

    def add(self, text: bytes, marks: bytes, replaced: bytes | None = None) -> None:
        """Cache a text, and drop the version that it has `replaced`, unless that will return."""
        if not _TEXT_BYTES_MIN <= len(text) <= _BYTES_MAX:
            return
        is_tentative = replaced is not None and GUARD.is_active
        entries, room = [(text, marks, is_tentative)], _BYTES_MAX - len(text)
        for entry in self._entries:
            is_replaced, was_tentative = entry[0] is replaced, entry[2]
            if GUARD.is_active:
                is_stale = is_replaced and was_tentative
            else:
                is_stale = is_replaced or was_tentative
            if not is_stale and len(entry[0]) <= room:
                entries.append(entry)
                room -= len(entry[0])
        self._entries = entries[:_COUNT_MAX]


RECENT_MARKS: Final = MarksCache()
