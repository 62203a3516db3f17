"""The syntax of paths, what they match, and their limits."""

import json

import pytest
from hypothesis import given

from raftkv.errors import CommandError
from raftkv.kv.json.outline import Outline
from raftkv.kv.json.path_parser import parse_path
from raftkv.kv.json.paths import unpack_path
from raftkv.kv.json.selection import select
from tests.support.kv.json_trees import DOCUMENTS, STEPS, compact, path_text, places

SHOP = {
    "max": 5,
    "items": [
        {"id": 1, "n": 2, "tags": ["x", "y"], "size": {"w": 1, "h": 2}},
        {"id": 2, "n": 5.0, "tags": [], "old": None},
        {"id": 3, "n": "9", "old": True},
    ],
    "size": {"h": 2.0, "w": 1},
    "it's": 6,
    "$ref": 7,
    "größe-1": 8,
}


def matches(value, path):
    outline = Outline(compact(value))
    steps = unpack_path(parse_path(path.encode())).steps
    return [json.loads(outline.text_of(one)) for one in select(outline, steps)]


@given(DOCUMENTS, STEPS)
def test_a_path_matches_in_text_what_it_matches_in_a_tree(value, steps):
    expected = [parent[key] for parent, key in places(value, steps)]
    assert compact(matches(value, path_text(steps))) == compact(expected)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        *((one, [5]) for one in ("max", ".max", "['max']", '$.[ "\\u006dax" ]', "..max")),
        (r"$['it\'s']", [6]),
        ("$ref", [7]),
        ("$.größe-1", [8]),
        ("items[-1].id", [3]),
        ("$.items[9999999999999999999]", []),
        ("$.items[?(@.n<=$.max)].id", [1, 2]),
        ("$.items[?@.n > 2e0].id", [2]),
        ("$.items[?(@.old)].id", [2, 3]),
        ("$.items[?(!@.old)].id", [1]),
        ("$.items[?(@.old != null)].id", [1, 3]),
        ("$.items[?(@.old == 1)].id", []),
        ("$.items[?(@.id==1 || @.id==2 && @.old)].id", [1, 2]),
        ("$.items[?((@.id==1 || @.id==2) && @.old)].id", [2]),
        ("$.items[?(@.tags[*] == 'y')].id", [1]),
        ("$.items[?(@.tags[?(@ > 'x')])].id", [1]),
        ("$.items[?(@.size == $.size)].id", [1]),
    ],
)
def test_a_path_matches(path, expected):
    assert matches(SHOP, path) == expected


def test_a_name_is_found_across_the_steps_of_the_search(monkeypatch):
    monkeypatch.setattr("raftkv.kv.json.outline._SEARCH_BYTES", 3)
    assert matches(SHOP, "$..size.h") == [2.0, 2]


def test_indexes_reach_far_into_a_long_array():
    indexes = [0, 1, 40, 2047, 8000, 8999]
    assert matches([[one, 0] for one in range(9000)], f"${indexes}[0]") == indexes


@pytest.mark.parametrize(
    ("path", "error"),
    [
        (b"", "a name at character 1"),
        (b"$.a..", "a name at character 6"),
        (b"$[1", "']' at character 4"),
        (b"$['a]", "a quoted name"),
        (b"$[::0]", "must be positive"),
        (b"$[?(@.a==1e999)]", "bad string or number"),
        (b"$.\xff", "not UTF-8"),
        (b"$[?(@.a=~'x')]", "=~ is not supported"),
        (b"$[?(@.a in[1])]", "'in' are not supported"),
        (b"$[?(@.a + 1 > 2)]", "arithmetic is not supported"),
        (b"$[?(@.a*2>2)]", "arithmetic is not supported"),
        (b"$[?(@.a == [1])]", "literals are not supported"),
        (b"$[?length(@)>1]", "functions are not supported"),
        (b"$.a.length()", "functions are not supported"),
        pytest.param(b"$[?" + b"(!" * 5000, "16 levels", id="parentheses"),
        pytest.param(b"$" + b"[?@" * 5000, "16 levels", id="filters"),
        pytest.param(b"$" + b".a" * 9000, "16 KiB", id="long"),
    ],
)
def test_a_bad_path_is_rejected_with_its_cause(path, error):
    with pytest.raises(CommandError, match=error):
        parse_path(path)


@pytest.mark.parametrize(
    ("path", "error"),
    [
        ("$" + "[0,0]" * 60, "matches more than"),
        ("$" + "..*" * 9, "matches more than"),
        ("$" + "..[?@" * 9 + ".x" + "]" * 9, "examines more than"),
    ],
    ids=["unions", "descents", "filters"],
)
def test_a_path_that_multiplies_its_work_is_stopped(path, error, monkeypatch):
    monkeypatch.setattr("raftkv.kv.json.selection.MATCHES_MAX", 1000)
    monkeypatch.setattr("raftkv.kv.json.outline.VISITS_MAX", 10_000)
    with pytest.raises(CommandError, match=error):
        matches(json.loads("[" * 100 + "]" * 100), path)
