"""Keeps the marks of recently used documents, so that a series of commands scans each only once.

Marks follow from the text alone, so no result depends on the cache.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.guard import GUARD
from raftkv.kv.json.scanner import marks_of

# Limits: the cached texts; their marks take as much again.
_BYTES_MAX: Final = 16 * 1024 * 1024
_COUNT_MAX: Final = 1024
# Scanning a shorter text takes about as long as caching it.
_TEXT_BYTES_MIN: Final = 1024


class MarksCache:
    """Texts and their marks, by the identity of the text; oldest first."""

    def __init__(self) -> None:
        self._entries: dict[int, tuple[bytes, bytes]] = {}
        # The texts that a dry run has made.
        self._tentative: set[int] = set()
        # None during a change, which the guard may stop anywhere.
        self._text_bytes: int | None = 0

    def find(self, text: bytes) -> bytes | None:
        entry = self._entries.get(id(text))
        return None if entry is None else entry[1]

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
        entries, tentative = self._entries, self._tentative
        size, self._text_bytes = self._text_bytes, None
        if size is None:
            size = sum(len(known) for known, _ in entries.values())
        if GUARD.is_active:
            size -= self._drop(id(replaced)) if id(replaced) in tentative else 0
        else:
            size -= sum(map(self._drop, [id(replaced), *tentative]))
        size += len(text) - self._drop(id(text))
        while size > _BYTES_MAX or len(entries) >= _COUNT_MAX:
            size -= self._drop(next(iter(entries)))
        if replaced is not None and GUARD.is_active:
            tentative.add(id(text))
        entries[id(text)] = text, marks
        self._text_bytes = size

    def _drop(self, identity: int) -> int:
        """Forget a text if it is cached, and return the length that this frees."""
        text, _ = self._entries.pop(identity, (b"", b""))
        self._tentative.discard(identity)
        return len(text)


RECENT_MARKS: Final = MarksCache()
