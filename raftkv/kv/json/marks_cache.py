"""Keeps the marks of recently used documents, so that a series of commands scans each only once.

Marks follow from the text alone, so no result depends on the cache.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.json.scanner import marks_of

# Limits: the cached texts; their marks take as much again.
_BYTES_MAX: Final = 4 * 1024 * 1024
_COUNT_MAX: Final = 16
# Scanning a shorter text takes about as long as caching it.
_TEXT_BYTES_MIN: Final = 1024


class MarksCache:
    """Texts and their marks, newest first.

    The list is replaced in one step, so the guard may stop a command anywhere.
    """

    def __init__(self) -> None:
        self._entries: list[tuple[bytes, bytes]] = []

    def find(self, text: bytes) -> bytes | None:
        for known, marks in self._entries:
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

    def add(self, text: bytes, marks: bytes) -> None:
        if _TEXT_BYTES_MIN <= len(text) <= _BYTES_MAX:
            entries, room = [], _BYTES_MAX
            for entry in [(text, marks), *self._entries][:_COUNT_MAX]:
                room -= len(entry[0])
                if room >= 0:
                    entries.append(entry)
            self._entries = entries


RECENT_MARKS: Final = MarksCache()
