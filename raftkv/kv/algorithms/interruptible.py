"""Replacements for built-ins that would make one long C call on a large collection.

Python runs signal handlers and other threads only between bytecodes. While a node executes a long
command, it must still be able to notify its peers that it is busy. A single `sorted` call on a
million elements would prevent that for seconds.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import merge
from itertools import islice, pairwise
from typing import Any, Final

# Limit: elements per call of `sorted`; about 10 ms.
RUN_MAX: Final = 8192


def in_order(elements: Iterable[Any]) -> list[Any]:
    """Like `sorted`, but sort in small blocks and merge them, to avoid one long C call."""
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


def dict_from_keys[Key](keys: Iterable[Key], value: Any = None) -> dict[Key, Any]:
    """Like `dict.fromkeys`, but without one long C call."""
    return {key: value for key in keys}  # noqa: C420


def dict_from_pairs[Key, Value](keys: Iterable[Key], values: Iterable[Value]) -> dict[Key, Value]:
    """Like `dict(zip(keys, values, strict=True))`, but without one long C call."""
    return {key: value for key, value in zip(keys, values, strict=True)}  # noqa: C416
