"""Divides the cases of a test between `python -m pytest` and the long run."""

from __future__ import annotations

from collections.abc import Iterable

import pytest


def first_short(cases: Iterable[object], count: int = 1) -> list[object]:
    """Return the cases for `parametrize`, all but the first `count` marked `long`."""
    return [
        case if place < count else pytest.param(case, marks=pytest.mark.long)
        for place, case in enumerate(cases)
    ]
