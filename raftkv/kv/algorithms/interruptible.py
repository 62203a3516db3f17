"""Replacements for built-in functions that would take one long C call on a large collection.

Python runs signal handlers and other threads only between bytecodes. A node must be able to tell
its peers that it is busy while it executes a long command, and `sorted` would keep it from that
for seconds on a million elements.

Pure functions.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import merge
from itertools import islice, pairwise
from typing import Any, Final, TypeVar

# Limit: elements that one call of `sorted` gets; about 10 ms.
RUN_MAX: Final = 8192

Key = TypeVar("Key")
Value = TypeVar("Value")


def in_order(elements: Iterable[Any]) -> list[Any]:
    """Return what `sorted` returns, by sorting short runs and merging them."""
    source = iter(elements)
    run = sorted(islice(source, RUN_MAX))
    if len(run) < RUN_MAX:
        return run
    runs = []
    while run:
        runs.append(run)
        run = sorted(islice(source, RUN_MAX))
    if any(later[0] < earlier[-1] for earlier, later in pairwise(runs)):
        return list(merge(*runs))
    return [element for run in runs for element in run]


def dict_from_keys(keys: Iterable[Key], value: Any = None) -> dict[Key, Any]:
    """Return what `dict.fromkeys` returns."""
    return {key: value for key in keys}  # noqa: C420


def dict_from_pairs(keys: Iterable[Key], values: Iterable[Value]) -> dict[Key, Value]:
    """Return what `dict(zip(keys, values, strict=True))` returns."""
    return {key: value for key, value in zip(keys, values, strict=True)}  # noqa: C416
