"""Changes canonical text by replacing parts of it, and records how to take the change back."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.json.limits import MATCHES_MAX, TOO_LARGE, TOO_MANY_MATCHES
from raftkv.kv.json.marks_cache import RECENT_MARKS
from raftkv.kv.json.outline import Outline, Span
from raftkv.kv.json.scanner import marks_of

# Stands for the level of text that goes inside a string.
_IN_STRING: Final = -1
# With more splices, updating the cached marks may cost more than a new scan.
_FEW_SPLICES: Final = 32
_COMMA: Final = ord(",")


def outermost(spans: list[Span]) -> list[Span]:
    """Return the distinct spans that are not inside another, in the order of the text."""
    kept: list[Span] = []
    for span in in_order(spans):
        if not kept or span.start >= kept[-1].end:
            kept.append(span)
    return kept


class Splices:
    """The changes of one command to one text. Offsets refer to the old text.

    A change inside a part that another one replaces is dropped. Callers check the depth of what
    they add.
    """

    __slots__ = ("_added_bytes", "_splices", "bytes_max", "outline")

    def __init__(self, text: bytes, bytes_max: int) -> None:
        self.outline = Outline(text)
        # A document may still shrink after the limit was lowered.
        self.bytes_max = max(bytes_max, len(text))
        self._added_bytes = 0
        self._splices: list[tuple[int, int, bytes, int]] = []

    def __bool__(self) -> bool:
        return bool(self._splices)

    def add(self, start: int, end: int, text: bytes = b"", level: int = 0) -> None:
        """Replace a part with `text`, which then lies inside `level` containers."""
        self._added_bytes += len(text)
        if self._added_bytes > self.bytes_max:
            raise CommandError(TOO_LARGE)
        if len(self._splices) >= 2 * MATCHES_MAX:
            raise CommandError(TOO_MANY_MATCHES)
        self._splices.append((start, end, text, level))

    def replace(self, span: Span, text: bytes) -> None:
        self.add(span.start, span.end, text, span.level)

    def append(self, container: Span, children: bytes, *, is_emptied: bool = False) -> None:
        """Add elements or members after those that a container keeps."""
        comma = b"" if is_emptied or container.is_empty else b","
        self.add(container.end - 1, container.end - 1, comma + children, container.level + 1)

    def append_characters(self, string: Span, escaped: bytes) -> None:
        self.add(string.end - 1, string.end - 1, escaped, _IN_STRING)

    def remove(self, spans: list[Span]) -> int:
        """Remove elements or members, with their commas, and count the outermost ones.

        Siblings must be removed in one call.
        """
        spans, text = outermost(spans), self.outline.text
        runs: list[tuple[int, int]] = []
        for span in spans:
            is_adjacent = runs and runs[-1][1] + 1 == span.head
            runs.append((runs.pop()[0] if is_adjacent else span.head, span.end))
        for start, end in runs:
            if text[end] == _COMMA:
                self.add(start, end + 1)
            else:
                self.add(start - (text[start - 1] == _COMMA), end)
        return len(spans)

    def applied(self) -> tuple[bytes, list[Any]]:
        """Return the new text, and the edit from which `reverted` restores the old one.

        Raises:
            CommandError: The new text would be too large.
        """
        old, kept = self.outline.text, []
        edit: list[Any] = []
        position = grown = 0
        for start, end, text, level in in_order(self._splices):
            if start >= position:
                kept.append((start, end, text, level))
                edit += (start + grown, start + grown + len(text), old[start:end])
                position, grown = end, grown + len(text) - (end - start)
        if len(old) + grown > self.bytes_max:
            raise CommandError(TOO_LARGE)
        new = _spliced(old, kept)
        if len(kept) <= _FEW_SPLICES and (marks := RECENT_MARKS.find(old)) is not None:
            parts = [
                (start, end, bytes(len(text)) if level == _IN_STRING else marks_of(text, level))
                for start, end, text, level in kept
            ]
            RECENT_MARKS.add(new, _spliced(marks, parts), old)
        return new, [edit]


def reverted(text: bytes, edit: Sequence[Any]) -> bytes:
    """Take back a write.

    Args:
        text: The text after the write.
        edit: One list for each assignment, oldest first; only JSON.MSET has several. For each part
            that the assignment wrote, the list has its start, its end and the old bytes.
    """
    for parts in reversed(edit):
        text = _spliced(text, zip(parts[::3], parts[1::3], parts[2::3], strict=True))
    return text


def _spliced(text: bytes, splices: Iterable[Sequence[Any]]) -> bytes:
    parts, position = [], 0
    for splice in splices:
        parts += [text[position : splice[0]], splice[2]]
        position = splice[1]
    parts.append(text[position:])
    return b"".join(parts)
