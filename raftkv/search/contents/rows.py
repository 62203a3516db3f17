"""Numeric, geo and vector fields: rows of numbers in blocks, which a query scans."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any, Final

import numpy as np

from raftkv.kv.state.system.indexes import Field
from raftkv.search.contents.arrays import Mask, Numbers, picked
from raftkv.search.contents.distances import row_type, stored_rows
from raftkv.search.steps import Steps

# A block is scanned in one step. Small ones are slower, as each scan empties the processor's cache.
_BLOCK_BYTES: Final = 2 * 1024 * 1024
_BLOCK_ROWS_MAX: Final = 16384
# Vectors are converted together once they have this many numbers, since calls into numpy are slow.
_PENDING_NUMBERS_MAX: Final = 24 * 1024
_PENDING_ROWS_MAX: Final = 128
# Up to this many rows are copied together, and measured in one call.
_FEW_ROWS: Final = 64
_NONE: Final = -1
_ALL: Final = slice(None)

type _Measure = Callable[[Numbers], Numbers]
# Some rows, and the positions of the wanted ones among them.
type _Part = tuple[Numbers, Numbers | slice]


class RowColumn:
    """The values of one field. The rows of a document form a linked list, as do the free ones.

    Attributes:
        byte_count: Estimated memory.
    """

    def __init__(self, field: Field) -> None:
        self.field = field
        self.byte_count = 0
        self._square_max = 0.0
        vector = field.vector
        self._width = 2 if field.type == "GEO" else 1
        if vector is not None:
            self._width = vector.dimensions + (vector.metric == "L2")
        self._type = np.dtype(row_type(vector) if vector else np.float64)
        self._block_rows = min(_BLOCK_ROWS_MAX, _BLOCK_BYTES // (self._width * self._type.itemsize))
        self._blocks: list[Numbers] = []
        self._first_rows = array("q")
        self._next_rows = array("q")
        self._ordinals = array("q")
        self._free_row = _NONE
        self._had_several = False
        # The vectors that are not in their rows yet.
        self._pending: dict[int, bytes | array[float]] = {}
        self._pending_max = min(_PENDING_ROWS_MAX, _PENDING_NUMBERS_MAX // self._width)

    def tables(self) -> list[object]:
        return [self._blocks]

    def add_ordinal(self) -> None:
        self._first_rows.append(_NONE)

    def put(self, ordinal: int, values: list[Any]) -> Steps[None]:
        first_rows, next_rows, vector = self._first_rows, self._next_rows, self.field.vector
        while (row := first_rows[ordinal]) != _NONE:
            first_rows[ordinal], next_rows[row], self._free_row = (
                next_rows[row],
                self._free_row,
                row,
            )
            self._ordinals[row] = _NONE
            yield 2
        self._had_several |= len(values) > 1
        for value in reversed(values):
            if (row := self._free_row) == _NONE:
                row = self._add_row()
            self._free_row, next_rows[row], first_rows[ordinal] = (
                next_rows[row],
                first_rows[ordinal],
                row,
            )
            self._ordinals[row] = ordinal
            if vector is None:
                self._store(row, value)
            else:
                self._pending[row] = value if isinstance(value, bytes) else array("d", value)
            yield 4 if len(self._pending) <= self._pending_max else self._store_pending()

    def _store(self, row: int, value: object) -> None:
        self._blocks[row // self._block_rows][row % self._block_rows] = value

    def _store_pending(self) -> int:
        """Put the pending vectors in their rows, and return the cost."""
        pending, vector = self._pending, self.field.vector
        if vector is None or not pending:
            return 0
        converted, square = stored_rows(vector, [*pending.values()])
        for row, value in zip(pending, converted, strict=True):
            self._store(row, value)
        self._square_max, self._pending = max(self._square_max, square), {}
        return 100 + len(pending) + converted.size // 48

    def square_max(self) -> Steps[float]:
        """Return the highest squared length of any vector that the column has held."""
        yield self._store_pending()
        return self._square_max

    def _add_row(self) -> int:
        row = len(self._ordinals)
        position = row % self._block_rows
        if not position:
            self._blocks.append(np.empty((0, self._width), self._type))
        if position == len(old := self._blocks[-1]):
            new = np.empty((min(2 * row + 1, self._block_rows), self._width), self._type)
            new[:position], self._blocks[-1] = old, new
            self.byte_count += new.nbytes - old.nbytes
        self._ordinals.append(_NONE)
        self._next_rows.append(_NONE)
        self.byte_count += 16
        return row

    def lowest(self, measure: _Measure, within: Mask) -> Steps[Numbers]:
        """Return each ordinal's lowest measure; NaN if it has no rows or is outside `within`."""
        yield 20 + self._store_pending()
        count, size = len(self._ordinals), self._block_rows
        if not self._had_several and np.count_nonzero(within) > 0.9 * count:
            # Measuring all rows is faster than selecting nearly all.
            parts = ((one[: count - at * size], _ALL) for at, one in enumerate(self._blocks))
            measures = yield from self._measured(measure, parts, count)
            found: Numbers = measures[picked(self._first_rows, _ALL)]
            found[~within] = np.nan
            return found
        if self._had_several:
            # The last element stands for the ordinal of free rows.
            rows = np.flatnonzero(np.append(within, False)[picked(self._ordinals, _ALL)])
        else:
            rows = np.sort(picked(self._first_rows, within), kind="stable")
            rows = rows[rows.searchsorted(0) :]
        yield 10 + len(rows) // 32
        measures = (yield from self._measured(measure, self._parts(rows), len(rows)))[:-1]
        found = np.full(len(within), np.nan)
        if self._had_several:
            np.fmin.at(found, picked(self._ordinals, rows), measures)
        else:
            found[picked(self._ordinals, rows)] = measures
        return found

    def _measured(self, measure: _Measure, parts: Iterator[_Part], count: int) -> Steps[Numbers]:
        """Return the measures of the `count` rows in some parts, followed by NaN for no row."""
        measures, end = np.empty(count + 1), 0
        for part, positions in parts:
            with np.errstate(all="ignore"):
                own = measure(part)[positions]
            first, end = end, end + len(own)
            measures[first:end] = own
            yield 30 + len(part) * (self._width + 96) // 2048
        # A vector that is not a number is the farthest.
        measures[np.isnan(measures)] = np.inf
        measures[-1] = np.nan
        yield count // 128
        return measures

    def _parts(self, rows: Numbers) -> Iterator[_Part]:
        """Yield the parts that hold these sorted rows."""
        size = self._block_rows
        if 0 < len(rows) <= min(size, _FEW_ROWS):
            yield np.array([self._blocks[row // size][row % size] for row in rows.tolist()]), _ALL
            return
        bounds = rows.searchsorted(np.arange(len(self._blocks) + 1) * size).tolist()
        for number, (first, end) in enumerate(pairwise(bounds)):
            block = self._blocks[number]
            if 2 * (end - first) > len(block):
                positions = rows[first:end] - number * size
                yield block[: positions[-1] + 1], positions
            elif first < end:
                yield block[rows[first:end] - number * size], _ALL

    def first_numbers(self, ordinals: Numbers) -> Numbers:
        """Return the first number of each of these ordinals, or NaN."""
        numbers: Numbers = np.concatenate([*(block[:, 0] for block in self._blocks), [np.nan]])
        return numbers[picked(self._first_rows, ordinals)]
