"""Divides the cases of a test between the default, slow and long tests."""

from __future__ import annotations

from collections.abc import Iterable

import pytest


def first_short(cases: Iterable[object], count: int = 1) -> list[object]:
    """Return the cases for `parametrize`, all but the first `count` marked `slow`."""
    listed = list(cases)
    return [*listed[:count], *slow(listed[count:])]


def slow(cases: Iterable[object]) -> list[object]:
    """Return the cases for `parametrize`, marked `slow`."""
    return [pytest.param(case, marks=pytest.mark.slow) for case in cases]


def long(cases: Iterable[object]) -> list[object]:
    """Return the cases for `parametrize`, marked `long`."""
    return [pytest.param(case, marks=pytest.mark.long) for case in cases]


def rest_long(cases: Iterable[object], count: int = 1) -> list[object]:
    """Return the cases for `parametrize`, all but the first `count` marked `long`."""
    listed = list(cases)
    return [*listed[:count], *long(listed[count:])]
