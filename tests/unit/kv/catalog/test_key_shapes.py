"""Key positions follow from a syntax line, or the line is refused."""

import runpy

import pytest

from raftkv.kv.catalog import key_specs, table
from raftkv.kv.catalog.syntax import shape_has_all_keys, shape_of
from tests.support.kv.driver import words
from tests.support.repo import ROOT


def row_with(syntax):
    return table.ROWS[0]._replace(name="NEW", syntax=syntax)


@pytest.mark.parametrize(
    ("syntax", "line"),
    [
        ("numkeys key value [key value ...] [NX]", "3 k v k v k v NX"),
        ("destination numkeys key a b [key a b ...]", "k 2 k a b k a b"),
        ("seconds key value [key value ...] mode", "1 k v k v m"),
        ("A|B destination key [key ...] seconds", "A k k k 1"),
        ("destination [key ...]", "k k k"),
        ("source destination [COUNT count]", "k k COUNT 1"),
    ],
)
def test_key_positions_follow_from_the_syntax(syntax, line):
    row, request = row_with(syntax), words(f"NEW {line}")
    assert shape_has_all_keys(row)
    expected = [at for at, word in enumerate(request) if word == b"k"]
    assert key_specs._by_shape(shape_of(row), request) == expected


@pytest.mark.parametrize(
    "syntax",
    [
        "[NX] key",
        "(ALL | LIMIT count) key",
        "key value destination",
        "key [destination]",
        "key [STORE destination]",
        "key (A | B destination)",
        "key [key ...] [NX]",
        "count [key ...]",
        "value key [value key ...]",
        "destination key value [key value ...]",
        "source destination [source destination ...]",
        "source destination numkeys key [key ...]",
        "numkeys count key [key ...]",
        "numkeys key [key ...] destination",
        "name value",
    ],
)
def test_a_syntax_with_hidden_keys_fails_at_import(syntax, monkeypatch):
    monkeypatch.setattr(table, "ROWS", (row_with(syntax),))
    with pytest.raises(ValueError, match="the keys of NEW do not follow from its syntax"):
        runpy.run_path(str(ROOT / "raftkv/kv/catalog/key_specs.py"))
