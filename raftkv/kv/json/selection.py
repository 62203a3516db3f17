"""Finds the values that a path matches, in Redis' order."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TypeAlias

from raftkv.errors import CommandError
from raftkv.kv.json import paths
from raftkv.kv.json.limits import MATCHES_MAX, TOO_MANY_MATCHES
from raftkv.kv.json.outline import ARRAY, CONTAINERS, NUMBER, OBJECT, STRING, Node, Outline
from raftkv.kv.json.paths import Term
from raftkv.kv.json.scalars import string_of

_Values: TypeAlias = tuple[Outline, list[Node]]


def select(outline: Outline, steps: Sequence[Term]) -> list[Node]:
    """Return the matches of a path, or raise `CommandError` if it exceeds a limit."""
    return _Selection(outline).follow(outline.root, steps)


def bounded(nodes: Iterable[Node], held: int = 0) -> list[Node]:
    """List nodes, or raise `CommandError` if they and `held` others are too many."""
    found = list(islice(nodes, MATCHES_MAX + 1 - held))
    if held + len(found) > MATCHES_MAX:
        raise CommandError(TOO_MANY_MATCHES)
    return found


class _Selection:
    def __init__(self, outline: Outline) -> None:
        self._outline = outline
        # The operands that are the same for every tested value, by their identity.
        self._constants: dict[int, _Values] = {}
        self._constant_count = 0

    def follow(self, start: Node, steps: Sequence[Term]) -> list[Node]:
        nodes = [start]
        for step in steps:
            found: list[Node] = []
            selectors = step[1:]
            for node in self._descendants(nodes, selectors) if step[0] else nodes:
                for selector in selectors:
                    if selected := self._selected(node, selector):
                        found += bounded(selected, len(found))
            if not found:
                return found
            nodes = found
        return nodes

    def _descendants(self, nodes: list[Node], selectors: Sequence[Term]) -> Iterator[Node]:
        """Yield the containers in which the selectors may match, each before its children."""
        outline = self._outline
        name = selectors[0][1] if len(selectors) == 1 and selectors[0][0] == paths.NAME else b""
        stack: list[Iterator[Node]] = [iter(nodes)]
        while stack:
            for node in stack[-1]:
                if len(stack) == 1:
                    outline.visit(node)
                is_container = outline.kind(node) in CONTAINERS
                if is_container and outline.find(name, node.start, node.end) >= 0:
                    yield node
                    stack.append(outline.children(node))
                    break
            else:
                stack.pop()

    def _selected(self, node: Node, selector: Term) -> Iterable[Node]:
        outline, code = self._outline, selector[0]
        outline.visit(node)
        if code == paths.NAME:
            member = outline.member(node, selector[1]) if outline.kind(node) == OBJECT else None
            return () if member is None else (member,)
        if code == paths.WILDCARD:
            return outline.children(node)
        if code == paths.FILTER:
            return (one for one in outline.children(node) if self._passes(one, selector[1]))
        if outline.kind(node) != ARRAY:
            return ()
        length = outline.length(node)
        if code == paths.INDEX:
            index = selector[1]
            return (outline.element(node, index % length),) if -length <= index < length else ()
        start, end, step = slice(*selector[1:]).indices(length)
        return islice(outline.children(node, start), 0, end - start, step) if start < end else ()

    def _passes(self, node: Node, test: Term) -> bool:
        code = test[0]
        if code in (paths.ANY, paths.ALL):
            results = (self._passes(node, one) for one in islice(test, 1, None))
            return any(results) if code == paths.ANY else all(results)
        if code == paths.NOT:
            return not self._passes(node, test[1])
        self._outline.visit(node)
        left, firsts = self._values(node, test[1])
        if code == paths.EXISTS:
            return bool(firsts)
        right, seconds = self._values(node, test[2])
        for first in firsts if seconds else ():
            for second in seconds:
                left.visit(first)
                right.visit(second)
                if code != paths.LESS and left.equals(first, right, second):
                    return True
                if code != paths.EQUAL and _is_less(left, first, right, second):
                    return True
        return False

    def _values(self, node: Node, operand: Term) -> _Values:
        code, content = operand
        if code == paths.FROM_CURRENT:
            return self._outline, self.follow(node, content)
        if id(operand) not in self._constants:
            outline = Outline(content) if code == paths.LITERAL else self._outline
            nodes = self.follow(outline.root, () if code == paths.LITERAL else content)
            self._constants[id(operand)] = outline, bounded(nodes, self._constant_count)
            self._constant_count += len(nodes)
        return self._constants[id(operand)]


def _is_less(left: Outline, first: Node, right: Outline, second: Node) -> bool:
    kind = left.kind(first)
    if kind != right.kind(second):
        return False
    if kind == NUMBER:
        return left.number(first) < right.number(second)
    return kind == STRING and string_of(left.text_of(first)) < string_of(right.text_of(second))
