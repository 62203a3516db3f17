"""The stages of a pipeline. Each turns a stream of rows into another, and passes its costs on.

Only sorting and grouping hold rows, and they count those against the memory of replies.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice, product
from typing import Any, Final

from raftkv.search.aggregation.expressions import Expression
from raftkv.search.aggregation.reducers import Reducer, Reduction, comparable
from raftkv.search.aggregation.values import Row, Scalar, Stream, row_size, size_of, sort_key
from raftkv.search.reply import Allowance
from raftkv.search.steps import CHUNK_ITEMS

# Estimates of memory: a reducer without its values, and a group without its reducers.
_REDUCER_BYTES: Final = 300
_GROUP_BYTES: Final = 250
_LONG_BYTES: Final = 4096

# The sort key, the position in the input, the size, and the row.
type _Ranked = tuple[list[Any], int, int, Row]


def applied(rows: Stream, expression: Expression, name: bytes, memory: Allowance) -> Stream:
    for row in rows:
        if not isinstance(row, int):
            row[name], cost = expression.value_in(row)
            if size_of(row[name]) > _LONG_BYTES:
                memory.check(row_size(row))
            yield cost
        yield row


def filtered(rows: Stream, expression: Expression) -> Stream:
    for row in rows:
        if isinstance(row, int):
            yield row
            continue
        is_kept, cost = expression.value_in(row)
        yield cost
        if is_kept:
            yield row


def limited(rows: Stream, page: range) -> Stream:
    position = 0
    for row in rows:
        if isinstance(row, int):
            yield row
            continue
        if position in page:
            yield row
        if (position := position + 1) >= page.stop:
            return


def ordered(rows: Stream, order: Mapping[bytes, bool], page: range, memory: Allowance) -> Stream:
    """Yield one page of the rows. `order` says for each property whether it descends.

    Ties keep the order of the input.
    """
    runs: list[list[_Ranked]] = []
    run: list[_Ranked] = []
    for position, row in enumerate(rows):
        if isinstance(row, int):
            yield row
            continue
        key = [sort_key(row.get(name), descending=down) for name, down in order.items()]
        size = row_size(row) + sum([size_of(row.get(name)) for name in order])
        memory.take(size)
        run.append((key, position, size, row))
        yield 8 + len(row) // 4 + 2 * len(order) + size // 1024
        # A short page is narrowed down again and again, so that few rows are held.
        if len(run) >= min(2 * page.stop, CHUNK_ITEMS):
            run.sort()
            memory.give(sum([one[2] for one in run[page.stop :]]))
            del run[page.stop :]
            if 2 * page.stop > CHUNK_ITEMS:
                runs.append(run)
                run = []
    merged = heapq.merge(*map(_emptied, [*runs, sorted(run)]))
    for place, (_, _, size, row) in enumerate(islice(merged, page.stop)):
        memory.give(size)
        yield 6
        if place >= page.start:
            yield row


def _emptied(run: list[_Ranked]) -> Iterator[_Ranked]:
    """Yield the rows of a run, and stop holding them."""
    run.reverse()
    while run:
        yield run.pop()


def grouped(
    rows: Stream, names: Sequence[bytes], reductions: Mapping[bytes, Reduction], memory: Allowance
) -> Stream:
    """Yield one row for each group, in the order of their first rows.

    A row with a list belongs to the group of each element.
    """
    groups: dict[tuple[Scalar, ...], list[Reducer]] = {}
    held = 0
    for row in rows:
        if isinstance(row, int):
            yield row
            continue
        values = [row.get(name) for name in names]
        choices = [one if isinstance(one, tuple) else (one,) for one in values]
        weight = 2 + row_size(row) // 512
        for choice in product(*[one or (None,) for one in choices]):
            key, size = tuple(map(comparable, choice)), 0
            if (reducers := groups.get(key)) is None:
                reducers = groups[key] = [one.create() for one in reductions.values()]
                size = _GROUP_BYTES + size_of(key) + _REDUCER_BYTES * len(reducers)
            yield weight + len(names)
            for reducer in reducers:
                size += reducer.add(row)
                yield weight
            memory.take(size)
            held += size
    for key in [*groups]:
        result: Row = dict(zip(names, key, strict=True))
        for name, reducer in zip(reductions, groups.pop(key), strict=True):
            result[name] = yield from reducer.result()
        yield 3 + len(result)
        yield result
    memory.give(held)
