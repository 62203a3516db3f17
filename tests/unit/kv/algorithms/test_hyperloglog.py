"""Estimates of sketches that no PFADD has made."""

from __future__ import annotations

import pytest

from raftkv.kv.algorithms.hyperloglog import REGISTERS, estimate


@pytest.mark.parametrize("value", [50, 51, 63])
def test_an_estimate_always_fits_a_reply(value: int) -> None:
    assert estimate(bytes([value]) * REGISTERS) == (1 << 63) - 1
    assert 0 < estimate(bytes([value]) * (REGISTERS - 1) + b"\1") < 1 << 63
