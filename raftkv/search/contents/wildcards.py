"""Matches terms against a pattern in which `?` stands for one character, and `*` for any number.

The pattern is cut at its stars into pieces of a fixed length. The leftmost place of each piece is
as good as any other, so nothing is ever tried twice.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from raftkv.search.steps import Steps, chunks

_SYMBOL: Final = re.compile(r"\\.|.", re.DOTALL)
# The places in a term that one step tries.
_WINDOW: Final = 1024


class _Piece(NamedTuple):
    expression: re.Pattern[str]
    length: int


def _pieces(pattern: str) -> list[_Piece]:
    parts: list[list[str]] = [[]]
    for symbol in _SYMBOL.findall(pattern):
        if symbol == "*":
            parts.append([])
        else:
            parts[-1].append("." if symbol == "?" else re.escape(symbol[-1]))
    return [_Piece(re.compile("".join(part), re.DOTALL), len(part)) for part in parts]


def fitting(pattern: str, terms: Iterable[str]) -> Steps[list[str]]:
    """Return the terms that match the whole pattern."""
    first, *others = _pieces(pattern)
    yield 50 + 20 * len(pattern)
    found: list[str] = []
    for chunk in chunks(terms):
        yield len(chunk) // 2
        if not others:
            found += filter(first.expression.fullmatch, chunk)
            continue
        *middle, last = others
        for term in filter(first.expression.match, chunk):
            end = len(term) - last.length
            if end >= first.length and last.expression.match(term, end):
                if (yield from _has_in_order(term, first.length, end, middle)):
                    found.append(term)
    return found


def _has_in_order(term: str, start: int, end: int, pieces: list[_Piece]) -> Steps[bool]:
    for expression, length in pieces:
        while True:
            stop = min(start + _WINDOW + length, end)
            place = expression.search(term, start, stop)
            yield 1 + (stop - start) * (length + 1) // 256
            if place is not None:
                start = place.end()
                break
            if stop == end:
                return False
            start += _WINDOW
    return True
