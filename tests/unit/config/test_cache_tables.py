"""The [[caches]] tables of a config file."""

import pytest

from raftkv.config.loader import parse_config
from raftkv.config.writer import render_config
from raftkv.errors import ConfigError
from tests.support.config_files import MINIMAL


def load(tables):
    return parse_config(MINIMAL, source="f", environment={"RAFTKV_CACHES": tables}).config


def test_rules_are_read_and_written_back():
    config = load('[{db = 1, prefix = "ä\\"", keep = true}, {db = 1, size = "2mb"}]')
    assert config.caches == ((1, b"", 2 << 20), (1, 'ä"'.encode(), 0))
    assert parse_config(render_config(config), source="f").config == config


@pytest.mark.parametrize(
    ("tables", "problem"),
    [
        ("{db = 1}", "table per rule"),
        ("[{db = 1}]", "size: is missing"),
        ("[{size = 4096}]", "db: is missing"),
        ("[{db = 16, size = 4096}]", "db: 16"),
        ("[{db = 1, size = 0}]", "size: 0"),
        ("[{db = 1, size = 'big'}]", "such as 64kb"),
        ("[{db = 1, size = 4096, keep = true}]", "contradicts keep"),
        ("[{db = 1, size = 4096, keep = 'no'}]", "keep: is a string"),
        ("[{db = 1, size = 4096, prefx = 'a'}]", "did you mean prefix"),
        ("[{db = 1, keep = true, prefix = 'lock:*'}]", "prefix: .* not a pattern"),
        ("[{db = 1, keep = true}, {db = 1, size = 4096}]", "repeats an earlier rule"),
    ],
)
def test_a_mistake_is_named(tables, problem):
    with pytest.raises(ConfigError, match=problem):
        load(tables)
