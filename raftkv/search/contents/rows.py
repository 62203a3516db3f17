"""Numeric, geo and vector fields: rows of numbers in blocks, which a query scans."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any, Final

import numpy as np

from raftkv.kv.state.indexes import Field
from raftkv.search.contents.arrays import Mask, Numbers, picked
from raftkv.search.contents.distances import row_type, stored_row
from raftkv.search.steps import Steps

# A block and one temporary copy fit the processor's cache.
_BLOCK_BYTES: Final = 512 * 1024
_BLOCK_ROWS_MAX: Final = 16384
_NONE: Final = -1


class RowColumn:
    """The values of one field. The rows of a document form a linked list, as do the free ones.

    Attributes:
        byte_count: Estimated memory.
        square_max: The highest squared length of any vector that the column has held.
    """

    def __init__(self, field: Field) -> None:
        self.field = field
        self.byte_count = 0
        self.square_max = 0.0
        vector = field.vector
        self._width = 2 if field.type == "GEO" else 1
        if vector is not None:
            self._width = vector.dimensions + (vector.metric == "L2")
        self._type = np.dtype(row_type(vector) if vector else np.float64)
        self._block_rows = min(_BLOCK_ROWS_MAX, _BLOCK_BYTES // (self._width * self._type.itemsize))
        self._blocks: list[Numbers] = []
        self._first_rows = array("q")
        self._next_rows = array("q")
        self._slots = array("q")
        self._free_row = _NONE
        self._had_several = False

    def tables(self) -> list[object]:
        return [self._blocks]

    def add_slot(self) -> None:
        self._first_rows.append(_NONE)

    def put(self, slot: int, values: list[Any]) -> Steps[None]:
        first_rows, next_rows, vector = self._first_rows, self._next_rows, self.field.vector
        while (row := first_rows[slot]) != _NONE:
            first_rows[slot], next_rows[row], self._free_row = next_rows[row], self._free_row, row
            self._slots[row] = _NONE
            yield 2
        self._had_several |= len(values) > 1
        for value in reversed(values):
            if (row := self._free_row) == _NONE:
                row = self._add_row()
            self._free_row, next_rows[row], first_rows[slot] = next_rows[row], first_rows[slot], row
            self._slots[row] = slot
            block, position = divmod(row, self._block_rows)
            if vector is None:
                self._blocks[block][position] = value
            else:
                self._blocks[block][position], square = stored_row(vector, value)
                self.square_max = max(self.square_max, square)
            yield 25 + self._width // 16 if vector else 4

    def _add_row(self) -> int:
        row = len(self._slots)
        position = row % self._block_rows
        if not position:
            self._blocks.append(np.empty((0, self._width), self._type))
        if position == len(old := self._blocks[-1]):
            new = np.empty((min(2 * row + 1, self._block_rows), self._width), self._type)
            new[:position], self._blocks[-1] = old, new
            self.byte_count += new.nbytes - old.nbytes
        self._slots.append(_NONE)
        self._next_rows.append(_NONE)
        self.byte_count += 16
        return row

    def lowest(self, measure: Callable[[Numbers], Numbers], within: Mask) -> Steps[Numbers]:
        """Return the lowest measure of each slot's rows; NaN without rows, or outside `within`."""
        if self._had_several:
            # The last element stands for the slot of free rows.
            rows = np.flatnonzero(np.append(within, False)[picked(self._slots, slice(None))])
        else:
            rows = np.sort(picked(self._first_rows, within), kind="stable")
            rows = rows[rows.searchsorted(0) :]
        measures = np.empty(len(rows))
        yield 30 + len(rows) // 32
        for block, part, positions in self._parts(rows):
            with np.errstate(all="ignore"):
                if len(positions) == len(block):
                    measures[part] = measure(block)
                elif 2 * len(positions) > len(block):
                    measures[part] = measure(block[: positions[-1] + 1])[positions]
                else:
                    measures[part] = measure(block[positions])
            yield 15 + len(positions) * (self._width + 64) // 1024
        # A vector that is not a number is the farthest.
        measures[np.isnan(measures)] = np.inf
        found = np.full(len(within), np.nan)
        if self._had_several:
            np.fmin.at(found, picked(self._slots, rows), measures)
        else:
            found[picked(self._slots, rows)] = measures
        return found

    def _parts(self, rows: Numbers) -> Iterator[tuple[Numbers, slice, Numbers]]:
        """Yield each block that has some of these sorted rows, which ones, and where."""
        bounds = rows.searchsorted(np.arange(len(self._blocks) + 1) * self._block_rows).tolist()
        for number, (first, end) in enumerate(pairwise(bounds)):
            if first < end:
                positions = rows[first:end] - number * self._block_rows
                yield self._blocks[number], slice(first, end), positions

    def first_numbers(self, slots: Numbers) -> Numbers:
        """Return the first number of each of these slots, or NaN."""
        numbers: Numbers = np.concatenate([*(block[:, 0] for block in self._blocks), [np.nan]])
        return numbers[picked(self._first_rows, slots)]
