"""Locates the values in canonical JSON text."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftkv.errors import CommandError
from raftkv.kv.json.limits import TOO_MANY_VISITS, VISITS_MAX
from raftkv.kv.json.marks_cache import RECENT_MARKS
from raftkv.kv.json.scalars import is_integer, number_of
from raftkv.kv.json.scanner import string_end

OBJECT: Final = b"object"
ARRAY: Final = b"array"
STRING: Final = b"string"
NUMBER: Final = b"number"
BOOLEAN: Final = b"boolean"
NULL: Final = b"null"
CONTAINERS: Final = (OBJECT, ARRAY)
_KINDS: Final = dict(zip(b'{["tfn', (OBJECT, ARRAY, STRING, BOOLEAN, BOOLEAN, NULL), strict=True))

# Searching this much text counts as one visit.
_VISIT_BYTES: Final = 4096
_SEARCH_BYTES: Final = 1024 * 1024
# The strides in which `children` skips elements.
_STRIDES: Final = (16384, 256)


class Span(NamedTuple):
    """The place of a value in a text.

    Attributes:
        start: Offset of the value.
        end: Offset after it.
        level: Number of containers around it.
        head: Offset of its name if it is a member; otherwise `start`.
    """

    start: int
    end: int
    level: int
    head: int

    @property
    def is_empty(self) -> bool:
        """Whether this container has no children."""
        return self.end - self.start == 2


class Outline:
    """A canonical text, for the duration of one command.

    A *name* is the canonical text of a member's name, followed by the colon.
    """

    __slots__ = ("_marks", "_visits", "root", "text")

    def __init__(self, text: bytes) -> None:
        self.text = text
        self.root = Span(0, len(text), 0, 0)
        self._marks = b""
        self._visits = 0

    @property
    def marks(self) -> bytes:
        if not self._marks:
            self._marks = RECENT_MARKS.of(self.text)
        return self._marks

    def visit(self, span: Span) -> None:
        """Count the work of examining a value, and raise `CommandError` past the limit."""
        self._visits += 1 + (span.end - span.head) // _VISIT_BYTES
        if self._visits > VISITS_MAX:
            raise CommandError(TOO_MANY_VISITS)

    def text_of(self, span: Span) -> bytes:
        return self.text[span.start : span.end]

    def name_of(self, member: Span) -> bytes:
        return self.text[member.head : member.start]

    def kind(self, span: Span) -> bytes:
        return _KINDS.get(self.text[span.start], NUMBER)

    def type_name(self, span: Span) -> bytes:
        """Return the type as JSON.TYPE reports it."""
        kind = self.kind(span)
        return b"integer" if kind == NUMBER and is_integer(self.text_of(span)) else kind

    def number(self, span: Span) -> int | float:
        return number_of(self.text_of(span))

    def length(self, span: Span) -> int:
        """Return the number of children of a container."""
        return 0 if span.is_empty else self.marks.count(span.level + 1, span.start, span.end) + 1

    def children(self, span: Span, first: int = 0) -> Iterator[Span]:
        """Yield the elements or members of a value, from the valid index `first` on."""
        kind = self.kind(span)
        if kind not in CONTAINERS:
            return
        marks, level, last = self.marks, span.level + 1, span.end - 1
        head = self._skip(span.start + 1, last, level, first) if first else span.start + 1
        while head < last:
            end = marks.find(level, head, last)
            start = string_end(self.text, head) + 1 if kind == OBJECT else head
            end = last if end < 0 else end
            # Twice as fast as the constructor of a named tuple.
            child = tuple.__new__(Span, (start, end, level, head))
            self.visit(child)
            yield child
            head = end + 1

    def _skip(self, position: int, end: int, level: int, count: int) -> int:
        """Return the offset after the next `count` commas of a level."""
        marks = self.marks
        for stride in _STRIDES:
            while position + stride < end:
                passed = marks.count(level, position, position + stride)
                if passed >= count:
                    break
                position, count = position + stride, count - passed
        for _ in range(count):
            position = marks.index(level, position, end) + 1
        return position

    def element(self, array: Span, index: int) -> Span:
        """Return the element at a valid index."""
        return next(self.children(array, index))

    def find(self, part: bytes, start: int, end: int) -> int:
        """Like `bytes.find`, but without one long C call."""
        for first in range(start, end, _SEARCH_BYTES):
            found = self.text.find(part, first, min(first + _SEARCH_BYTES + len(part), end))
            if found >= 0:
                return found
        return -1

    def member(self, span: Span, name: bytes) -> Span | None:
        """Return the member of an object that has this name."""
        level, head = span.level + 1, span.start
        while (head := self.find(name, head, span.end)) >= 0:
            end = self.marks.find(level, head, span.end)
            found = Span(head + len(name), span.end - 1 if end < 0 else end, level, head)
            if head == span.start + 1 or self._marks[head - 1] == level:
                return found
            # The name was inside another member.
            self.visit(found)
            head = found.end
        return None

    def equals(self, span: Span, other: Outline, twin: Span, *, is_strict: bool = False) -> bool:
        """Compare a value with one of another text, ignoring the order of members.

        With `is_strict`, an integer differs from a floating-point number of the same value.
        """
        kind = self.kind(span)
        if kind != other.kind(twin):
            return False
        if kind == NUMBER:
            first, second = self.number(span), other.number(twin)
            return first == second and not (is_strict and type(first) is not type(second))
        is_as_long = span.end - span.start == twin.end - twin.start
        if is_as_long and self.text_of(span) == other.text_of(twin):
            return True
        if kind not in CONTAINERS:
            return False
        self.visit(twin)
        if self.length(span) != other.length(twin):
            return False
        for child, beside in zip(self.children(span), other.children(twin), strict=True):
            found: Span | None = beside
            if (name := self.name_of(child)) != other.name_of(beside):
                self.visit(twin)
                found = other.member(twin, name)
            if found is None or not self.equals(child, other, found, is_strict=is_strict):
                return False
        return True
