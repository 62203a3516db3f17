"""Sizes and times with units, in every source of settings."""

from __future__ import annotations

import pytest

from raftkv.config.limits import parse_user_overrides
from raftkv.config.loader import parse_config
from raftkv.config.schema import Config
from raftkv.config.units import parse_quantity
from raftkv.errors import ConfigError

NODE = """
[node]
id = "n1"
data_dir = "data"
[listen]
client = "127.0.0.1:1"
peer = "127.0.0.1:2"
admin = "127.0.0.1:3"
[[members]]
id = "n1"
client = "127.0.0.1:1"
peer = "127.0.0.1:2"
"""


def config(text: str, **sources: object) -> Config:
    return parse_config(text + NODE, source="f", **sources).config


@pytest.mark.parametrize(
    ("text", "unit", "count"),
    [
        ("100mb", "bytes", 100 << 20), ("1.5 GB", "bytes", 3 << 29), ("2k", "bytes", 2000),
        ("1m", "bytes", 10**6), ("512Mi", "bytes", 512 << 20), ("1KiB/s", "bytes/s", 1024),
        ("0.1kb", "bytes", 102), ("100ms", "ms", 100), ("0.1s", "ms", 100), ("1m", "ms", 60_000),
        ("2h", "s", 7200), ("1_000", "keys", 1000), (" -1 ", "keys", -1),
    ],
)  # fmt: skip
def test_a_quantity_is_converted_to_its_base_unit(text: str, unit: str, count: int) -> None:
    assert parse_quantity(text, unit) == count


@pytest.mark.parametrize(
    ("text", "unit"),
    [
        ("100mb", "ms"), ("100ms", "bytes"), ("1k", "keys"), ("500ms", "s"), ("1.000", "bytes"),
        ("1,5gb", "bytes"), ("", "ms"), ("mb", "bytes"), ("1__0", "ms"), ("9" * 99, "ms"),
    ],
)  # fmt: skip
def test_a_malformed_quantity_or_a_wrong_unit_is_refused(text: str, unit: str) -> None:
    with pytest.raises(ValueError, match=r"not an? "):
        parse_quantity(text, unit)


def test_units_work_in_files_variables_and_flags() -> None:
    from_file = config(
        '[limits]\nmaxmemory = "100mb"\n'
        '[timing]\nheartbeat_ms = "100ms"\nelection_timeout_ms = ["0.5s", 1000]\n'
    )
    assert from_file.limits.maxmemory == 100 << 20
    assert from_file.timing.heartbeat_ms == 100
    assert from_file.timing.election_timeout_ms == (500, 1000)
    assert from_file == config(
        "",
        environment={"RAFTKV_LIMITS_MAXMEMORY": "100MB"},
        overrides=["timing.heartbeat_ms=100ms", "timing.election_timeout_ms=500ms,1s"],
    )
    assert parse_user_overrides("ann buffer_bytes_max=1mb") == {
        "ann": {"buffer_bytes_max": 1 << 20}
    }


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("[limits]\nmaxmemory = 100mb", 'write "100mb" in quotes'),
        ('maxmemory = "100mb"', "outside any section; did you mean limits.maxmemory"),
        ('[timing]\nheartbeat_ms = "1mb"', "'1mb' is not an integer or a quantity such as 100ms"),
    ],
)
def test_a_mistake_gets_advice(text: str, advice: str) -> None:
    with pytest.raises(ConfigError, match=advice):
        config(text)
