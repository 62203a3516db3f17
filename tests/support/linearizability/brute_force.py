"""A brute-force checker for very small histories, to test the real checker against.

It tries every order and every subset of the unknown operations on the reference store, without
memoization or models. With deadlines it tries the times on a grid, so it can miss a linearization
between two grid points.
"""

from __future__ import annotations

import copy
import itertools
from collections.abc import Sequence
from dataclasses import replace

from tests.support.linearizability.history import Operation, Outcome
from tests.support.linearizability.reference import Store


def is_linearizable(operations: Sequence[Operation]) -> bool:
    """Return whether some order explains every result. No key may have a deadline."""
    return _search(_counted(operations), Store())


def is_linearizable_on_grid(operations: Sequence[Operation], grid_us: int, end_us: int) -> bool:
    """Return whether some order, at multiples of `grid_us`, explains every result."""
    return _search(_counted(operations), Store(), grid_us=grid_us, end_us=end_us)


def _counted(operations: Sequence[Operation]) -> list[Operation]:
    return [one for one in operations if one.outcome is not Outcome.REFUSED]


def _search(
    rest: list[Operation], store: Store, *, now_us: int = 0, grid_us: int = 0, end_us: int = 0
) -> bool:
    if all(one.outcome is Outcome.UNKNOWN for one in rest):
        return True
    for one in rest:
        others = [other for other in rest if other is not one]
        if any(_precedes(other, one) for other in others):
            continue
        moments = _moments(one, now_us, grid_us, end_us)
        for at_us, told in itertools.product(moments, store.choices(one)):
            after = copy.deepcopy(store)
            try:
                result = after.run(replace(one, result=told), at_us)
            except ValueError:
                continue
            if one.outcome is Outcome.UNKNOWN or result == one.result:
                if _search(others, after, now_us=at_us, grid_us=grid_us, end_us=end_us):
                    return True
    return False


def _precedes(one: Operation, other: Operation) -> bool:
    if one.outcome is Outcome.UNKNOWN:
        return False
    assert one.returned_us is not None
    return one.returned_us < other.called_us


def _moments(one: Operation, now_us: int, grid_us: int, end_us: int) -> Sequence[int]:
    if not grid_us:
        return (0,)
    last_us = end_us if one.outcome is Outcome.UNKNOWN else one.returned_us or 0
    first_us = max(now_us, one.called_us)
    return range(-(-first_us // grid_us) * grid_us, last_us + 1, grid_us)
