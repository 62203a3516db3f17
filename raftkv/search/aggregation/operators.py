"""The binary operators of expressions. As in C, arithmetic gives infinity or NaN, not an error."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from raftkv.search.aggregation.values import Value, number_of, number_or_none, text_of

type Operator = Callable[[Value, Value], Value]


def _divided(left: float, right: float) -> float:
    return left / right if right else left * math.copysign(math.inf, right)


def _remainder(left: float, right: float) -> float:
    return math.fmod(left, right) if right and math.isfinite(left) else math.nan


def _power(base: float, exponent: float) -> float:
    try:
        return math.pow(base, exponent)
    except OverflowError:
        return -math.inf if base < 0 and exponent % 2 == 1 else math.inf
    except ValueError:
        return math.nan if base else math.inf


def _computed(function: Callable[[float, float], float], left: Value, right: Value) -> Value:
    return function(number_of(left), number_of(right))


def _compared(test: Callable[[Any, Any], bool], left: Value, right: Value) -> Value:
    """A string is compared with a number as a number if it is one. Null is below all else."""
    if left is None or right is None:
        return float(test(left is not None, right is not None))
    if isinstance(left, float) or isinstance(right, float):
        numbers = number_or_none(left), number_or_none(right)
        if None not in numbers:
            return float(test(*numbers))
    return float(test(text_of(left), text_of(right)))


_COMPARISONS: Final = {
    "==": operator.eq, "!=": operator.ne,
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip
_ARITHMETIC: Final[dict[str, Callable[[float, float], float]]] = {
    "+": operator.add, "-": operator.sub, "*": operator.mul,
    "/": _divided, "%": _remainder, "^": _power,
}  # fmt: skip

OPERATORS: Final[dict[str, Operator]] = {
    **{sign: partial(_compared, test) for sign, test in _COMPARISONS.items()},
    **{sign: partial(_computed, function) for sign, function in _ARITHMETIC.items()},
}
# An operator with a higher number binds more tightly.
PRECEDENCE: Final = {
    "||": 1, "&&": 2, **dict.fromkeys(_COMPARISONS, 3),
    "+": 4, "-": 4, "*": 5, "/": 5, "%": 5, "^": 6,
}  # fmt: skip
