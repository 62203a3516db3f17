"""Builds the text that JSON.GET returns, and fails before it becomes too large."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from raftkv.errors import CommandError
from raftkv.kv.json.limits import REPLY_BYTES_MAX, REPLY_TOO_LARGE
from raftkv.kv.json.outline import CONTAINERS, OBJECT, Outline, Span


class Printer:
    """Writes values of one document to `output`, with the whitespace that the client chose."""

    def __init__(
        self, outline: Outline, indent: bytes = b"", newline: bytes = b"", space: bytes = b""
    ) -> None:
        self._outline = outline
        self._indent, self._newline, self._space = indent, newline, space
        self._is_compact = not (indent or newline or space)
        self._level = 0
        self.output = bytearray()

    def _write(self, text: bytes, count: int = 1) -> None:
        if len(self.output) + len(text) * count > REPLY_BYTES_MAX:
            raise CommandError(REPLY_TOO_LARGE)
        self.output += text * count

    def _break_line(self) -> None:
        if not self._is_compact:
            self._write(self._newline)
            self._write(self._indent, self._level)

    def container[Child](self, brackets: bytes, children: Iterable[Child]) -> Iterator[Child]:
        """Write brackets and commas; the caller writes each child as it is yielded."""
        self.output += brackets[:1]
        self._level += 1
        comma = b""
        for child in children:
            self.output += comma
            self._break_line()
            yield child
            comma = b","
        self._level -= 1
        if comma:
            self._break_line()
        self.output += brackets[1:]

    def name(self, name: bytes) -> None:
        self._write(name + self._space)

    def value(self, span: Span) -> None:
        outline = self._outline
        if self._is_compact or outline.kind(span) not in CONTAINERS:
            self._write(outline.text_of(span))
            return
        is_object = outline.kind(span) == OBJECT
        for child in self.container(b"{}" if is_object else b"[]", outline.children(span)):
            if is_object:
                self.name(outline.name_of(child))
            self.value(child)

    def array(self, spans: list[Span]) -> None:
        for span in self.container(b"[]", spans):
            self.value(span)
