"""Finds the values that a path matches, in Redis' order."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice

from raftkv.errors import CommandError
from raftkv.kv.json import paths
from raftkv.kv.json.limits import MATCHES_MAX, TOO_MANY_MATCHES
from raftkv.kv.json.outline import ARRAY, CONTAINERS, NUMBER, OBJECT, STRING, Outline, Span
from raftkv.kv.json.paths import Term
from raftkv.kv.json.scalars import string_of

type _Values = tuple[Outline, list[Span]]


def select(outline: Outline, steps: Sequence[Term]) -> list[Span]:
    """Return the matches of a path, or raise `CommandError` if it exceeds a limit."""
    return _Selection(outline).follow(outline.root, steps)


def bounded(spans: Iterable[Span], held: int = 0) -> list[Span]:
    """List spans, or raise `CommandError` if they and `held` others are too many."""
    found = list(islice(spans, MATCHES_MAX + 1 - held))
    if held + len(found) > MATCHES_MAX:
        raise CommandError(TOO_MANY_MATCHES)
    return found


class _Selection:
    def __init__(self, outline: Outline) -> None:
        self._outline = outline
        # The operands that are the same for every tested value, by their identity.
        self._constants: dict[int, _Values] = {}
        self._constant_count = 0

    def follow(self, start: Span, steps: Sequence[Term]) -> list[Span]:
        spans = [start]
        for step in steps:
            found: list[Span] = []
            selectors = step[1:]
            for span in self._descendants(spans, selectors) if step[0] else spans:
                for selector in selectors:
                    if selected := self._selected(span, selector):
                        found += bounded(selected, len(found))
            if not found:
                return found
            spans = found
        return spans

    def _descendants(self, spans: list[Span], selectors: Sequence[Term]) -> Iterator[Span]:
        """Yield the containers in which the selectors may match, each before its children."""
        outline = self._outline
        name = selectors[0][1] if len(selectors) == 1 and selectors[0][0] == paths.NAME else b""
        stack: list[Iterator[Span]] = [iter(spans)]
        while stack:
            for span in stack[-1]:
                if len(stack) == 1:
                    outline.visit(span)
                is_container = outline.kind(span) in CONTAINERS
                if is_container and outline.find(name, span.start, span.end) >= 0:
                    yield span
                    stack.append(outline.children(span))
                    break
            else:
                stack.pop()

    def _selected(self, span: Span, selector: Term) -> Iterable[Span]:
        outline, code = self._outline, selector[0]
        outline.visit(span)
        if code == paths.NAME:
            member = outline.member(span, selector[1]) if outline.kind(span) == OBJECT else None
            return () if member is None else (member,)
        if code == paths.WILDCARD:
            return outline.children(span)
        if code == paths.FILTER:
            return filter(partial(self._passes, test=selector[1]), outline.children(span))
        if outline.kind(span) != ARRAY:
            return ()
        length = outline.length(span)
        if code == paths.INDEX:
            index = selector[1]
            return (outline.element(span, index % length),) if -length <= index < length else ()
        start, end, step = slice(*selector[1:]).indices(length)
        return islice(outline.children(span, start), 0, end - start, step) if start < end else ()

    def _passes(self, span: Span, test: Term) -> bool:
        code = test[0]
        if code in (paths.ANY, paths.ALL):
            if_any: bool = code == paths.ANY
            return any(self._passes(span, one) == if_any for one in islice(test, 1, None)) == if_any
        if code == paths.NOT:
            return not self._passes(span, test[1])
        self._outline.visit(span)
        left, firsts = self._values(span, test[1])
        if code == paths.EXISTS:
            return bool(firsts)
        right, seconds = self._values(span, test[2])
        for first in firsts if seconds else ():
            for second in seconds:
                left.visit(first)
                right.visit(second)
                if code != paths.LESS and left.equals(first, right, second):
                    return True
                if code != paths.EQUAL and _is_less(left, first, right, second):
                    return True
        return False

    def _values(self, span: Span, operand: Term) -> _Values:
        code, content = operand
        if code == paths.FROM_CURRENT:
            return self._outline, self.follow(span, content)
        if id(operand) not in self._constants:
            outline = Outline(content) if code == paths.LITERAL else self._outline
            spans = self.follow(outline.root, () if code == paths.LITERAL else content)
            self._constants[id(operand)] = outline, bounded(spans, self._constant_count)
            self._constant_count += len(spans)
        return self._constants[id(operand)]


def _is_less(left: Outline, first: Span, right: Outline, second: Span) -> bool:
    kind = left.kind(first)
    if kind != right.kind(second):
        return False
    if kind == NUMBER:
        return left.number(first) < right.number(second)
    return kind == STRING and string_of(left.text_of(first)) < string_of(right.text_of(second))
