"""The values in the rows of an aggregation, and how they are converted and ordered."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import number_in, shown

type Scalar = bytes | float | None
# Lists do not nest.
type Value = Scalar | tuple[Scalar, ...]
# The values of a document or a group, by name. A missing value has no entry.
type Row = dict[bytes, Value]
# Rows, mixed with the costs of producing them; see `steps`.
type Stream = Iterator[Row | int]

# Limit: the elements of a list.
LIST_LENGTH_MAX: Final = 100_000
# Estimates of memory.
_ROW_BYTES: Final = 250
_VALUE_BYTES: Final = 80
_INVERTED: Final = bytes(range(255, -1, -1))
_INTEGER_MAX: Final = 2.0**63


def size_of(value: Value) -> int:
    if isinstance(value, tuple):
        lengths = [len(one) for one in value if isinstance(one, bytes)]
        return _VALUE_BYTES * (len(value) + 1) + sum(lengths)
    return _VALUE_BYTES + (len(value) if isinstance(value, bytes) else 0)


def row_size(row: Row) -> int:
    return _ROW_BYTES + sum(map(size_of, row.values()))


def check_length(count: int) -> None:
    if count > LIST_LENGTH_MAX:
        raise CommandError(f"ERR a list in a row can have at most {LIST_LENGTH_MAX} values")


def number_or_none(value: Value) -> float | None:
    if isinstance(value, float):
        return value
    return number_in(value) if isinstance(value, bytes) else None


def number_of(value: Value) -> float:
    if (number := number_or_none(value)) is None:
        raise CommandError(f"ERR Could not convert {described(value)} to a number")
    return number


def text_of(value: Value) -> bytes:
    """Return a string, or a number as Redis writes it."""
    if isinstance(value, bytes):
        return value
    if not isinstance(value, float):
        raise CommandError(f"ERR Could not convert {described(value)} to a string")
    return b"%d" % value if value.is_integer() and abs(value) < _INTEGER_MAX else b"%.12g" % value


def described(value: Value) -> str:
    if value is None or isinstance(value, tuple):
        return "null" if value is None else "a list"
    return f"`{shown(text_of(value))}`"


def sort_key(value: Value, *, descending: bool) -> tuple[int, Any]:
    """Numbers come before strings. Null, NaN and lists come last in both directions."""
    if isinstance(value, float) and not math.isnan(value):
        return (1, -value) if descending else (0, value)
    if not isinstance(value, bytes):
        return 2, 0
    if not descending:
        return 1, value
    # The end sorts before every byte, so that a prefix keeps its place after the inversion.
    return 0, (value.replace(b"\0", b"\0\1") + b"\0\0").translate(_INVERTED)
