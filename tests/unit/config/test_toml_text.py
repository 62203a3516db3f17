"""Configs and profiles as people save them: every reader agrees, or names the same cause."""

import pytest

from raftkv.cli.profile import read_profile
from raftkv.config.loader import load_config, parse_config
from raftkv.config.pins import first_pin, read_pin_file, write_settings
from raftkv.config.writer import quoted, render_config
from raftkv.errors import ConfigError
from tests.support.repo import ROOT

CONFIG = "# café\n" + (ROOT / "cluster-configs/node1.toml").read_text("utf-8")
PROFILE = '# café\nnodes = ["a:1"]\n'
READERS = {
    "config": (CONFIG, lambda path: load_config(path).config),
    "profile": (PROFILE, read_profile),
    "pin": (CONFIG, lambda path: read_pin_file(path).document),
}
each_reader = pytest.mark.parametrize(("text", "read"), READERS.values(), ids=READERS)


@each_reader
def test_marks_and_line_ends_change_nothing(tmp_path, text, read):
    path = tmp_path / "file.toml"
    path.write_bytes(text.encode())
    clean = read(path)
    for encoding, end in (("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-8", "\r")):
        path.write_bytes(text.rstrip().replace("\n", end).encode(encoding))
        assert read(path) == clean


@each_reader
def test_a_refusal_names_its_cause(tmp_path, text, read):
    path = tmp_path / "file.toml"
    for data, cause in (
        (text.replace(" = ", "\u00a0= ").encode(), "no-break spaces"),
        (text.replace('"', "\u201c").encode(), "typographic quotes"),
        (("# \u201cquoted\u201d\nsize = 1mb\n" + text).encode(), 'write "1mb" in quotes'),
        (("\r" + text).encode("cp1252"), "line 2 is not UTF-8"),
        (text.replace("é", "e").encode("utf-16-le"), "save the file as UTF-8"),
        (("\ufeff" + text).encode("utf-8-sig"), "remove the byte order mark"),
        (text.encode("utf-32"), "save the file as UTF-8"),
    ):
        path.write_bytes(data)
        with pytest.raises(ConfigError, match=cause):
            read(path)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-16-le", "utf-32", "cp1252"])
def test_the_pin_of_an_invalid_file_is_found(tmp_path, encoding):
    path = tmp_path / "file.toml"
    path.write_bytes(f'# é\r[node\rcluster_id = "{"ab" * 16}"\r'.encode(encoding))
    assert first_pin([path]) == "ab" * 16


@pytest.mark.parametrize("end", ["\r", "\r\r\n"])
def test_a_file_with_mixed_line_ends_can_be_pinned(tmp_path, end):
    path = tmp_path / "file.toml"
    path.write_bytes((CONFIG.replace("\n", end) + "\n").encode())
    write_settings(path, {"cluster_id": "ab" * 16})
    assert read_pin_file(path).pin == "ab" * 16


def test_control_characters_are_written_so_that_they_can_be_read():
    name = 'a\x1b\x7f\t"\\é'
    rule = f"[[caches]]\ndb = 1\nkeep = true\nprefix = {quoted(name)}\n"
    config = parse_config(CONFIG + rule, source="").config
    assert config.caches[0].prefix == name.encode()
    assert parse_config(render_config(config), source="").config == config
