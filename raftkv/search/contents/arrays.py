"""The types of the arrays with one element for each ordinal."""

from __future__ import annotations

from array import array
from typing import Any

import numpy as np
from numpy.typing import NDArray

type Mask = NDArray[np.bool_]
type Numbers = NDArray[Any]


def picked(numbers: array[Any], where: Numbers | slice) -> Numbers:
    """Return a copy of some elements. An `array` cannot grow while numpy has a view of it."""
    found: Numbers = np.frombuffer(numbers, numbers.typecode)[where]
    return found.copy() if isinstance(where, slice) else found
