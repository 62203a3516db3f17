"""What the last release offered still works: names, parameters, options, settings."""

from __future__ import annotations

import copy
import json

import pytest

from tests.support.repo import GOLDEN
from tests.tools.surface import ANNOUNCED, losses, surface, written

(RELEASED,) = (GOLDEN / "surface").glob("*.json")
THEN = json.loads(RELEASED.read_text(encoding="utf-8"))


def test_only_the_announced_names_are_lost() -> None:
    assert set(losses(THEN, surface())) == ANNOUNCED


def test_the_api_surface_round_trips_through_json() -> None:
    now = surface()
    assert json.loads(written(now)) == now


@pytest.mark.parametrize(
    ("group", "name", "key", "value", "problem"),
    [
        ("python", "Client.get", None, None, "is gone"),
        ("python", "NotLeaderError", "is", [], "is no DefiniteError any more"),
        ("python", "Client.get", "parameters", [], "parameter key is gone"),
        ("python", "Client.get", "parameters", None, "can be called or cannot"),
        (
            "python", "Client.get", "parameters",
            [["key", "KEYWORD_ONLY", ""]], "parameter key was POSITIONAL_OR_KEYWORD",
        ),
        (
            "python", "Client.get", "parameters",
            [["new", "POSITIONAL_OR_KEYWORD", ""], ["key", "POSITIONAL_OR_KEYWORD", ""]],
            "parameter key was number 1, is number 2",
        ),
        (
            "python", "Client.get", "parameters",
            [["key", "POSITIONAL_OR_KEYWORD", ""], ["new", "KEYWORD_ONLY", ""]],
            "parameter new is new and required",
        ),
        ("command line", "raftkv get", "parameters", {}, "--json is gone"),
        ("settings", "timing.heartbeat_ms", "default", "51", "was 50, is 51"),
        ("settings", "limits.value_bytes_max", "default", "7", "was 33554432, is 7"),
        ("commands", "get", "words", [3, 3], "took 2 to 2 words"),
        ("commands", "get", "keys", [2, 2, 1], "was [1, 1, 1]"),
    ],
)  # fmt: skip
def test_a_breaking_change_is_detected(
    group: str, name: str, key: str | None, value: object, problem: str
) -> None:
    now = copy.deepcopy(THEN)
    if key is None:
        del now[group][name]
    else:
        now[group][name][key] = value
    assert any(problem in one for one in losses(THEN, now))


def test_an_addition_is_not_a_breaking_change() -> None:
    now = copy.deepcopy(THEN)
    now["python"]["Client.get"]["parameters"].append(["new", "KEYWORD_ONLY", "None"])
    now["python"]["Client.brand_new"] = {"parameters": []}
    now["commands"]["get"]["words"] = [2, 9]
    assert not list(losses(THEN, now))
