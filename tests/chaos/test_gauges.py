"""The judge of soak.py tells a leak from buffers that fill, and from a sawtooth."""

from __future__ import annotations

import pytest

from tests.support.chaos.gauges import DESCRIPTORS, MEMORY, Gauges


@pytest.mark.parametrize(
    ("gauge", "value_at", "found"),
    [
        (MEMORY, lambda minute: 100 + minute / 2, ["n1: memory, MiB grew from 122 to 152"]),
        (DESCRIPTORS, lambda minute: 20 + minute // 5, ["n1: descriptors grew from 28 to 40"]),
        (MEMORY, lambda minute: 100 + 5 * min(minute, 30), []),
        (MEMORY, lambda minute: 100 + 20 * (minute % 5), []),
    ],
    ids=["memory", "descriptors", "buffers", "sawtooth"],
)
def test_only_lasting_growth_is_reported(gauge, value_at, found):
    gauges = Gauges(dict, {})
    gauges.series[gauge]["n1"] = [(60 * minute, value_at(minute)) for minute in range(120)]
    assert gauges.growth() == found
