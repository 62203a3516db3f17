"""Limits that hold others follow those that are set, and two that are set have to fit."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.config.limit_relations import check_limits, fit_limits
from raftkv.config.loader import parse_config
from raftkv.config.schema import KIB, MIB, Limits
from raftkv.errors import ConfigError
from tests.support.config_files import MINIMAL

DEFAULTS = {f"limits.{name}": getattr(Limits(), name) for name in Limits.__dataclass_fields__}


def fitted(**given: int) -> dict[str, int]:
    keys = {f"limits.{name}": value for name, value in given.items()}
    values = DEFAULTS | keys
    values |= fit_limits(values, keys)
    assert not list(check_limits(values))
    return {name.removeprefix("limits."): value for name, value in values.items()}


def test_the_defaults_fit() -> None:
    assert not list(check_limits(DEFAULTS))
    assert not fit_limits(DEFAULTS, ())


def test_dependent_limits_grow_with_the_value_size_limit() -> None:
    found = fitted(value_bytes_max=400 * MIB)
    assert found["request_bytes_max"] == 400 * MIB + 128 * KIB
    assert found["output_buffer_bytes_max"] > 400 * MIB
    assert found["peer_frame_bytes_max"] > found["request_bytes_max"]
    assert found["peer_queue_bytes_max"] >= found["peer_frame_bytes_max"]
    assert found["uncommitted_bytes_max"] > found["request_bytes_max"]


@pytest.mark.parametrize(
    "given",
    [
        {"request_bytes_max": 8 * MIB},
        {"output_buffer_bytes_max": 5 * MIB},
        {"peer_frame_bytes_max": 32 * MIB},
        {"peer_queue_bytes_max": 32 * MIB, "peer_frame_bytes_max": 32 * MIB},
        {"uncommitted_bytes_max": 16 * MIB},
    ],
)
def test_a_lower_outer_limit_means_a_smaller_value(given: dict[str, int]) -> None:
    found = fitted(**given)
    assert 4 * MIB <= found["value_bytes_max"] < 32 * MIB
    assert found.items() >= given.items()


def test_an_explicit_snapshot_interval_does_not_grow_unless_that_is_set_too() -> None:
    assert fitted(snapshot_log_bytes=32 * MIB)["snapshot_log_percent"] == 0
    assert fitted(snapshot_log_bytes=MIB, snapshot_log_percent=50)["snapshot_log_percent"] == 50
    assert fitted(snapshot_keep_log_bytes=64 * MIB)["snapshot_log_percent"] == 100


@pytest.mark.parametrize(
    ("given", "percent"),
    [
        ({}, 250),
        ({"snapshot_log_bytes": 64 * MIB}, 0),
        ({"snapshot_log_percent": 200}, 0),
        ({"snapshot_log_percent": 50}, 250),
        ({"snapshot_replay_ms": 1000}, 250),
    ],
)
def test_only_a_raised_snapshot_interval_turns_the_measured_one_off(given, percent) -> None:
    assert fitted(**given)["snapshot_replay_percent"] == percent
    assert fitted(**given, snapshot_replay_percent=100)["snapshot_replay_percent"] == 100


def test_a_short_log_keeps_less_behind_its_snapshots() -> None:
    assert fitted(snapshot_log_bytes=MIB)["snapshot_keep_log_bytes"] == MIB


@pytest.mark.parametrize(
    ("given", "key"),
    [
        ({"value_bytes_max": 8 * MIB, "request_bytes_max": 8 * MIB}, "limits.request_bytes_max"),
        (
            {"value_bytes_max": 8 * MIB, "output_buffer_bytes_max": 8 * MIB},
            "limits.output_buffer_bytes_max",
        ),
        ({"batch_bytes_max": MIB, "wal_segment_bytes": MIB}, "limits.wal_segment_bytes"),
        (
            {"value_bytes_max": 32 * MIB, "peer_frame_bytes_max": 32 * MIB},
            "limits.peer_frame_bytes_max",
        ),
        (
            {"peer_frame_bytes_max": 48 * MIB, "peer_queue_bytes_max": 32 * MIB},
            "limits.peer_queue_bytes_max",
        ),
    ],
)
def test_conflicting_explicit_limits_are_refused(given: dict[str, int], key: str) -> None:
    lines = "".join(f"{name} = {value}\n" for name, value in given.items())
    with pytest.raises(ConfigError) as caught:
        parse_config(f"{MINIMAL}\n[limits]\n{lines}", source="node.toml")
    (problem,) = caught.value.problems
    assert problem.startswith(f"{key}: ")


def test_an_adjusted_default_shows_its_origin() -> None:
    loaded = parse_config(f"{MINIMAL}\n[limits]\nrequest_bytes_max = 8388608\n", source="node.toml")
    found: dict[str, Any] = {one.key: one for one in loaded.values}
    assert found["limits.value_bytes_max"].origin == "default, to fit others"
    assert loaded.config.limits.value_bytes_max == 8 * MIB - 128 * KIB
    assert not loaded.warnings


@pytest.mark.parametrize("whole", ["peer_frame_bytes_max", "peer_queue_bytes_max"])
def test_a_small_frame_keeps_the_request_size_and_gets_the_arguments_that_fit(whole) -> None:
    for given in ({}, {"request_bytes_max": 40 * MIB}):
        found = fitted(**{whole: 48 * MIB}, **given)
        assert found["request_bytes_max"] == 40 * MIB
        assert 500_000 < found["request_arguments_max"] < Limits().request_arguments_max


def test_a_transaction_may_be_as_long_as_a_batch() -> None:
    assert fitted(batch_commands_max=500_000)["transaction_commands_max"] == 500_000
    assert fitted(batch_commands_max=10)["transaction_commands_max"] >= 100_000
    found = fitted(batch_commands_max=500_000, transaction_commands_max=7)
    assert found["transaction_commands_max"] == 7
