"""The judge of soak.py tells a leak from buffers that fill, and from a sawtooth."""

from __future__ import annotations

import os
import time

import pytest

from tests.support.chaos.gauges import DESCRIPTORS, MEMORY, PROCESSOR, Gauges


@pytest.mark.parametrize(
    ("gauge", "value_at", "found"),
    [
        (MEMORY, lambda minute: 100 + minute / 2, ["n1: memory, MiB grew from 122 to 152"]),
        (DESCRIPTORS, lambda minute: 20 + minute // 5, ["n1: descriptors grew from 28 to 40"]),
        (PROCESSOR, lambda minute: 100 + minute, [f"n1: {PROCESSOR} grew from 144 to 204"]),
        (MEMORY, lambda minute: 100 + 5 * min(minute, 30), []),
        (MEMORY, lambda minute: 100 + 20 * (minute % 5), []),
    ],
    ids=["memory", "descriptors", "processor", "buffers", "sawtooth"],
)
def test_only_lasting_growth_is_reported(gauge, value_at, found):
    gauges = Gauges(dict, {})
    gauges.series[gauge]["n1"] = [(60 * minute, value_at(minute)) for minute in range(120)]
    assert gauges.growth() == found


def test_processor_time_is_compared_with_that_of_the_clients_since_the_last_sample():
    clients_s = iter([500.0, 500.05, 500.05])
    gauges = Gauges(lambda: {"n1": os.getpid()}, {}, clients_s.__next__, "{} as leader".format)
    gauges.sample()
    end_s = time.process_time() + 0.1
    while time.process_time() < end_s:
        pass
    gauges.sample()
    gauges.sample()
    ((_, percent),) = gauges.series[PROCESSOR]["n1 as leader"]
    assert percent >= 160
