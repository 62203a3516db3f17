"""Sizes and periods on the command line."""

import click
import pytest

from raftkv.cli.quantities import PERIOD_MS, POSITIVE_SIZE, SIZE


def test_each_suffix_has_its_meaning():
    periods = {"1s": 1, "90 min": 5400, "36h": 129_600, "1.5d": 129_600, "2w": 1_209_600}
    assert {text: PERIOD_MS(text) / 1000 for text in periods} == periods
    sizes = {"0": 0, "512": 512, "1k": 1000, "8mb": 8 << 20, "1.5 GiB": 3 << 29}
    assert {text: SIZE(text) for text in sizes} == sizes


@pytest.mark.parametrize(
    ("kind", "text"), [(SIZE, "-1mb"), (SIZE, "1.000"), (POSITIVE_SIZE, "0"), (PERIOD_MS, "5ms")]
)
def test_a_refusal_shows_an_example_and_the_value(kind, text):
    with pytest.raises(click.BadParameter, match=f"such as .*; got '{text}'"):
        kind(text)
