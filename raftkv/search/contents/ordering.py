"""Selects one page of documents in order.

Ties go by create revision and then by key, which all nodes share. Documents without a value come
last in both directions.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import numpy as np

from raftkv.kv.state.system.indexes import Field
from raftkv.search.contents.arrays import Numbers, picked
from raftkv.search.contents.index import Index
from raftkv.search.contents.rows import RowColumn
from raftkv.search.contents.terms import TermColumn
from raftkv.search.steps import Steps, chunks, release
from raftkv.search.words import decoded

# Limit: the characters of a text that are compared, since sorting copies them.
SORTED_LENGTH_MAX: Final = 1024
_FEW_ITEMS: Final = 64


def by_number(
    index: Index, ordinals: Numbers, numbers: Numbers, page: range, *, descending: bool = False
) -> Steps[list[int]]:
    """Order ordinals by their numbers, among which NaN stands for no value."""
    found: list[int] = []
    first, end, lacks = page.start, page.stop, np.isnan(numbers)
    for group in (~lacks, lacks):
        own = ordinals[group]
        if wanted := range(max(first, 0), min(end, len(own))):
            values = np.zeros(len(own)) if group is lacks else numbers[group]
            own, values, wanted = yield from _narrowed(index, own, values, wanted, descending)
            sorter = _Sorter(index, wanted, descending)
            for chunk in chunks(zip(values.tolist(), own.tolist(), strict=True)):
                yield sorter.add(chunk)
            found += yield from sorter.page()
        count = int(np.count_nonzero(group))
        first, end = first - count, end - count
    return found


def by_age(index: Index, ordinals: Numbers) -> Steps[list[int]]:
    """Order all these ordinals as ties."""
    created = picked(index.created, ordinals)
    order = np.argsort(created, kind="stable")
    yield 20 + len(ordinals) // 16
    if np.diff(created[order]).all():
        return list(ordinals[order].tolist())
    return (yield from by_number(index, ordinals, np.zeros(len(ordinals)), range(len(ordinals))))


def _narrowed(
    index: Index, ordinals: Numbers, values: Numbers, page: range, descending: bool
) -> Steps[tuple[Numbers, Numbers, range]]:
    """Leave out what certainly comes before or after a page, without sorting."""
    for is_by_age in (False, True):
        if len(ordinals) <= _FEW_ITEMS:
            break
        yield 40 + len(ordinals) // 32
        ranks = picked(index.created, ordinals) if is_by_age else values
        ranks = -ranks if descending else ranks
        low, high = ranks.min(), ranks.max()
        if low != high:
            head = np.partition(ranks, page[-1])[: page.stop]
            low, high = np.partition(head, page.start)[page.start], head[-1]
            skipped, kept = int(np.count_nonzero(ranks < low)), (ranks >= low) & (ranks <= high)
            ordinals, values = ordinals[kept], values[kept]
            page = range(page.start - skipped, page.stop - skipped)
        if low != high:
            break
    return ordinals, values, page


def by_field(
    index: Index, ordinals: Numbers, field: Field, page: range, *, descending: bool
) -> Steps[list[int]]:
    """Order ordinals by the first value of a field."""
    is_sortable = "SORTABLE" in field.flags
    is_held = is_sortable or "NOINDEX" not in field.flags
    if field.type == "NUMERIC" and is_held:
        numbers = index.column(field, RowColumn).first_numbers(ordinals)
        return (yield from by_number(index, ordinals, numbers, page, descending=descending))
    is_kept = (field.type == "TAG" and is_held) or (field.type == "TEXT" and is_sortable)
    column = index.column(field, TermColumn) if is_kept else None
    folds = is_sortable and "UNF" not in field.flags
    sorter = _Sorter(index, page, descending)
    for chunk in chunks(ordinals.tolist()):
        values = []
        for ordinal in chunk:
            own = (
                column.values_of(ordinal) if column else (yield from _stored(index, ordinal, field))
            )
            value = own[0] if own else ""
            if isinstance(value, str):
                value = value[:SORTED_LENGTH_MAX]
            values.append((bool(own) == descending, value.casefold() if folds else value))
        yield len(chunk) + sorter.add(zip(values, chunk, strict=True))
    return (yield from sorter.page())


def _stored(index: Index, ordinal: int, field: Field) -> Steps[Sequence[Any]]:
    """Read a field from its document."""
    fields = index.fields(ordinal)
    values: Sequence[Any] = ()
    if field.type == "GEO":
        texts = yield from fields.returned(field.path)
        values = [decoded(text) for text in texts if text is not None]
    else:
        # A field with NOINDEX was not validated.
        with suppress(ValueError):
            values = (yield from fields.values(field)) or ()
    yield 5
    return values


class _Sorter:
    """A merge sort that keeps of each run only what can be on the page."""

    def __init__(self, index: Index, page: range, descending: bool) -> None:
        self._index, self._page, self._descending = index, page, descending
        self._runs: list[list[tuple[Any, int, bytes, int]]] = []

    def add(self, values_and_ordinals: Iterable[tuple[Any, int]]) -> int:
        """Add a short run, and return the cost."""
        keys, created = self._index.keys, self._index.created
        run = [
            (value, created[ordinal], keys[ordinal], ordinal)
            for value, ordinal in values_and_ordinals
        ]
        self._runs.append(sorted(run, reverse=self._descending)[: self._page.stop])
        return 3 * len(run)

    def page(self) -> Steps[list[int]]:
        found: list[int] = []
        merged = heapq.merge(*self._runs, reverse=self._descending)
        for rows in chunks(islice(merged, min(self._page.stop, len(self._index.keys)))):
            found += [row[-1] for row in rows]
            yield 4 * len(rows)
        yield from release(self._runs)
        return found[self._page.start :]
