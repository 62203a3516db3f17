"""Selects one page of documents in order.

Ties go by create revision and then by key, which all nodes share. Documents without a value come
last in both directions.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from itertools import islice
from typing import Any, Final

import numpy as np

from raftkv.kv.state.indexes import Field
from raftkv.search.contents.arrays import Numbers, picked
from raftkv.search.contents.index import Index
from raftkv.search.contents.rows import RowColumn
from raftkv.search.contents.terms import TagColumn
from raftkv.search.steps import Steps, chunks, release
from raftkv.search.words import decoded

_RUN_ITEMS: Final = 1024
_FEW_ITEMS: Final = 64


def by_number(
    index: Index, slots: Numbers, numbers: Numbers, page: range, *, descending: bool = False
) -> Steps[list[int]]:
    """Order slots by their numbers, among which NaN stands for no value."""
    found: list[int] = []
    first, end, lacks = page.start, page.stop, np.isnan(numbers)
    for group in (~lacks, lacks):
        own = slots[group]
        if wanted := range(max(first, 0), min(end, len(own))):
            values = np.zeros(len(own)) if group is lacks else numbers[group]
            own, values, wanted = yield from _narrowed(index, own, values, wanted, descending)
            found += yield from _sorted(index, own.tolist(), values.tolist(), wanted, descending)
        count = int(np.count_nonzero(group))
        first, end = first - count, end - count
    return found


def _narrowed(
    index: Index, slots: Numbers, values: Numbers, page: range, descending: bool
) -> Steps[tuple[Numbers, Numbers, range]]:
    """Leave out what certainly comes before or after a page, without sorting."""
    for by_age in (False, True):
        if len(slots) <= _FEW_ITEMS:
            break
        yield 40 + len(slots) // 32
        ranks = picked(index.created, slots) if by_age else values
        ranks = -ranks if descending else ranks
        low, high = ranks.min(), ranks.max()
        if low != high:
            head = np.partition(ranks, page[-1])[: page.stop]
            low, high = np.partition(head, page.start)[page.start], head[-1]
            skipped, kept = int(np.count_nonzero(ranks < low)), (ranks >= low) & (ranks <= high)
            slots, values = slots[kept], values[kept]
            page = range(page.start - skipped, page.stop - skipped)
        if low != high:
            break
    return slots, values, page


def by_field(
    index: Index, slots: Numbers, field: Field, page: range, *, descending: bool
) -> Steps[list[int]]:
    """Order slots by the first value of a field."""
    is_sortable = "SORTABLE" in field.flags
    is_held = is_sortable or "NOINDEX" not in field.flags
    if field.type == "NUMERIC" and is_held:
        numbers = index.column(field, RowColumn).first_numbers(slots)
        return (yield from by_number(index, slots, numbers, page, descending=descending))
    tags = index.column(field, TagColumn) if field.type == "TAG" and is_held else None
    folds = is_sortable and "UNF" not in field.flags
    values: list[object] = []
    for slot in (listed := slots.tolist()):
        own, cost = _stored(index, slot, field) if tags is None else (tags.values_of(slot), 2)
        value = "" if not own else own[0].casefold() if folds else own[0]
        values.append((bool(own) == descending, value))
        yield cost
    found = yield from _sorted(index, listed, values, page, descending)
    yield from release([values])
    return found


def _stored(index: Index, slot: int, field: Field) -> tuple[Sequence[Any], int]:
    """Read a field from its document; also return the cost."""
    fields = index.fields(slot)
    values: Sequence[Any]
    if field.type == "GEO":
        values = [decoded(text) for text in fields.returned(field.path) if text is not None]
    else:
        try:
            values = fields.values(field) or ()
        except ValueError:
            values = ()
    return values, 5 + fields.cost


def _sorted(
    index: Index, slots: list[int], values: list[Any], page: range, descending: bool
) -> Steps[list[int]]:
    keys, created, runs = index.keys, index.created, []
    first, end = min(page.start, len(slots)), min(page.stop, len(slots))
    for chunk in chunks(zip(values, slots, strict=True), _RUN_ITEMS):
        run = [(value, created[slot], keys[slot], slot) for value, slot in chunk]
        runs.append(sorted(run, reverse=descending)[:end])
        yield 2 * len(chunk)
    found: list[int] = []
    for rows in chunks(islice(heapq.merge(*runs, reverse=descending), end)):
        found += [row[-1] for row in rows]
        yield 3 * len(rows)
    yield from release(runs)
    return found[first:]
