"""The reducers of GROUPBY. Each group has its own instance of each."""

from __future__ import annotations

import heapq
import math
from array import array
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import OptionReader, unsupported
from raftkv.search.aggregation.values import (
    Row,
    Scalar,
    Value,
    check_length,
    number_or_none,
    size_of,
    sort_key,
)
from raftkv.search.steps import CHUNK_ITEMS, Steps, chunks, release

# Limit: the size of RANDOM_SAMPLE.
_SAMPLE_MAX: Final = 1000


class Reducer:
    """Reduces the values of the property `name`. This base class counts the rows."""

    __slots__ = ("_count", "_name")

    def __init__(self, name: bytes = b"") -> None:
        self._name, self._count = name, 0

    def add(self, _row: Row) -> int:
        """Take a row of the group; return by how many bytes the reducer's memory has changed."""
        self._count += 1
        return 0

    def result(self) -> Steps[Value]:
        yield 1
        return float(self._count)


class _Statistic(Reducer):
    """SUM, AVG, MIN, MAX and STDDEV. They skip what is not a number."""

    __slots__ = ("_highest", "_kind", "_lowest", "_mean", "_squares", "_sum")

    def __init__(self, name: bytes, kind: str) -> None:
        super().__init__(name)
        self._kind, self._lowest, self._highest = kind, math.inf, -math.inf
        self._sum = self._mean = self._squares = 0.0

    def add(self, row: Row) -> int:
        if (number := number_or_none(row.get(self._name))) is not None:
            self._count += 1
            self._sum += number
            self._lowest, self._highest = min(self._lowest, number), max(self._highest, number)
            # Welford's method, which loses no precision to a large mean.
            deviation = number - self._mean
            self._mean += deviation / self._count
            self._squares += deviation * (number - self._mean)
        return 0

    def result(self) -> Steps[Value]:
        yield 2
        kind, count = self._kind, self._count
        if kind == "STDDEV":
            return math.sqrt(abs(self._squares) / (count - 1)) if count > 1 else 0.0
        if kind in ("MIN", "MAX"):
            return self._lowest if kind == "MIN" else self._highest
        return math.nan if not count else self._sum / count if kind == "AVG" else self._sum


class _Distinct(Reducer):
    """COUNT_DISTINCT and TOLIST. The elements of a list count singly."""

    __slots__ = ("_is_listed", "_seen")

    def __init__(self, name: bytes, *, is_listed: bool) -> None:
        super().__init__(name)
        self._is_listed = is_listed
        self._seen: dict[Scalar, None] = {}

    def add(self, row: Row) -> int:
        value, size = row.get(self._name), 0
        for one in value if isinstance(value, tuple) else (value,):
            if one is not None and (one := comparable(one)) not in self._seen:
                self._seen[one] = None
                size += size_of(one)
        if self._is_listed:
            check_length(len(self._seen))
        return size

    def result(self) -> Steps[Value]:
        result = tuple(self._seen) if self._is_listed else float(len(self._seen))
        yield from release([self._seen])
        return result


class _Quantile(Reducer):
    """The lowest number that at least a given share of the numbers does not exceed."""

    __slots__ = ("_numbers", "_share")

    def __init__(self, name: bytes, share: float) -> None:
        super().__init__(name)
        self._share, self._numbers = share, array("d")

    def add(self, row: Row) -> int:
        number = number_or_none(row.get(self._name))
        if number is None or math.isnan(number):
            return 0
        self._numbers.append(number)
        return 2 * self._numbers.itemsize

    def result(self) -> Steps[Value]:
        runs, found = [], math.nan
        for chunk in chunks(self._numbers, 8 * CHUNK_ITEMS):
            runs.append(array("d", sorted(chunk)))
            yield 2 + len(chunk) // 4
        rank = max(1, math.ceil(self._share * len(self._numbers)))
        for chunk in chunks(islice(heapq.merge(*runs), rank)):
            found = chunk[-1]
            yield len(chunk)
        return found


class _First(Reducer):
    """The value in the first row, or in the first by the order of another property."""

    __slots__ = ("_by", "_is_descending", "_rank", "_size", "_value")

    def __init__(self, name: bytes, by: bytes | None, *, is_descending: bool) -> None:
        super().__init__(name)
        self._by, self._is_descending, self._size = by, is_descending, 0
        self._value: Value = None
        self._rank: tuple[int, object] | None = None

    def add(self, row: Row) -> int:
        order = None if self._by is None else row.get(self._by)
        rank = sort_key(order, descending=self._is_descending)
        if self._rank is not None and rank >= self._rank:
            return 0
        self._rank, self._value, before = rank, row.get(self._name), self._size
        self._size = size_of(self._value) + size_of(order)
        return self._size - before

    def result(self) -> Steps[Value]:
        yield 1
        return self._value


class _Sample(Reducer):
    """Values that are drawn with equal chances."""

    __slots__ = ("_draw", "_kept", "_length")

    def __init__(self, name: bytes, length: int, draw: Callable[[int], int]) -> None:
        super().__init__(name)
        self._length, self._draw = length, draw
        self._kept: list[Scalar] = []

    def add(self, row: Row) -> int:
        value = row.get(self._name)
        if value is None or isinstance(value, tuple):
            return 0
        self._count += 1
        if len(self._kept) < self._length:
            self._kept.append(value)
            return size_of(value)
        if (place := self._draw(self._count)) >= self._length:
            return 0
        old, self._kept[place] = self._kept[place], value
        return size_of(value) - size_of(old)

    def result(self) -> Steps[Value]:
        yield 1
        return tuple(self._kept)


def comparable(value: Scalar) -> Scalar:
    """Return the value as the key of a dictionary, in which NaN equals only the same object."""
    return math.nan if isinstance(value, float) and math.isnan(value) else value


class Reduction(NamedTuple):
    """One REDUCE: the properties that it reads, and the factory of its reducers."""

    names: tuple[bytes, ...]
    create: Callable[[], Reducer]


def parse_reduction(kind: str, arguments: Sequence[bytes], draw: Callable[[int], int]) -> Reduction:
    """Check the arguments of a reducer. `draw` returns a random number below its argument."""
    reader = OptionReader(arguments)
    names = [] if kind == "COUNT" else [reader.value(kind).removeprefix(b"@")]
    create: Callable[[], Reducer]
    match kind:
        case "COUNT":
            create = Reducer
        case "SUM" | "AVG" | "MIN" | "MAX" | "STDDEV":
            create = partial(_Statistic, names[0], kind)
        case "COUNT_DISTINCT" | "COUNT_DISTINCTISH" | "TOLIST":
            create = partial(_Distinct, names[0], is_listed=kind == "TOLIST")
        case "QUANTILE":
            create = partial(_Quantile, names[0], reader.number(kind, 1))
            if reader:
                reader.integer(kind)  # The resolution of Redis' estimate.
        case "RANDOM_SAMPLE":
            create = partial(_Sample, names[0], reader.integer(kind, 0, _SAMPLE_MAX), draw)
        case "FIRST_VALUE":
            by = reader.value(kind).removeprefix(b"@") if reader.take("BY") else None
            is_descending = reader.take("ASC", "DESC") == "DESC"
            create = partial(_First, names[0], by, is_descending=is_descending)
            names += [] if by is None else [by]
        case _:
            raise unsupported(f"the reducer {kind}")
    if reader:
        raise CommandError(f"ERR Bad arguments for {kind}: there are too many")
    return Reduction(tuple(names), create)
