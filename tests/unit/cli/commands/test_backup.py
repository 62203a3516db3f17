"""`raftkv backup` on the golden files, and its refusals before any node is asked."""

from __future__ import annotations

import json
import shutil
import socket

import pytest

from raftkv.storage.encryption_keys import add_data_key
from tests.support.backups import KEY
from tests.support.cli.runner import run_command
from tests.support.repo import GOLDEN

FILES = GOLDEN / "backup-v1"


def backup(*words, **options):
    return run_command(["backup", *map(str, words)], **options)


@pytest.fixture
def key_file(tmp_path):
    path = tmp_path / "backup.keys"
    path.touch(0o600)
    path.write_text(f"{KEY.id.hex()} {KEY.secret.hex()}\n")
    return path


@pytest.fixture
def dead_node():
    """An address that refuses connections, and that nobody else can take meanwhile."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


@pytest.mark.parametrize("options", [(), ("--replay",)])
def test_verify_accepts_files_pipes_and_archives(key_file, options):
    data = (FILES / "encrypted.backup").read_bytes()
    result = backup("verify", "-", "--key-file", key_file, *options, input=data)
    assert result.stdout == (
        "standard input: intact; revision 5 at 2023-11-14T22:13:23.000Z, 5 keys, from n1, "
        f"encrypted with key {KEY.id.hex()}\n"
    )
    result = backup("verify", FILES / "encrypted", "--key-file", key_file, *options)
    assert (result.exit_code, result.stdout.count("intact")) == (0, 2)
    assert "After a gap, can restore revisions 11 to 12" in result.stdout


@pytest.mark.parametrize("command", ["verify", "inspect"])
def test_a_damaged_truncated_or_wrongly_keyed_backup_is_refused_by_name(tmp_path, command):
    data = (FILES / "plain.backup").read_bytes()
    add_data_key(str(tmp_path / "other.keys"))
    for content, cause in (
        (data[:500] + b"?" + data[501:], "the frame is damaged"),
        (data[:-1], "the file is truncated"),
        ((FILES / "encrypted.backup").read_bytes(), f"is encrypted with key {KEY.id.hex()}"),
    ):
        path = tmp_path / "monday.backup"
        path.write_bytes(content)
        result = backup(command, path, "--key-file", tmp_path / "other.keys")
        assert (result.exit_code, result.stdout) == (1, "")
        assert result.stderr.startswith(f"error: {path}")
        assert cause in result.stderr
        assert path.read_bytes() == content


def test_inspect_shows_the_contents_and_the_moment_before_a_flush():
    text = backup("inspect", FILES / "plain").stdout
    assert "hash 1, list 1, string 2, zset 1" in text
    assert "2023-11-14T22:13:26.000Z  flushed  FLUSHALL                  --at 7\n" in text
    lines = backup("inspect", FILES / "plain", "--changes", "b", "--json").stdout.splitlines()
    found = [(one["effect"], one["at"]) for one in map(json.loads, lines) if "at" in one]
    assert found == [("created", 8), ("deleted", 11)]
    header = json.loads(backup("inspect", FILES / "plain.backup", "--header", "--json").stdout)
    assert (header["revision"], header["members"]) == (5, ["n1"])


def test_nothing_is_overwritten_unasked(tmp_path, key_file, dead_node):
    nowhere = ("--nodes", dead_node, "--deadline", "0.01")
    before = key_file.read_bytes()
    assert "give --force" in backup("create", key_file, *nowhere).stderr
    assert "no node can serve" in backup("create", key_file, "--force", *nowhere).stderr
    assert "not a log archive" in backup("follow", tmp_path, *nowhere).stderr
    assert "must name a file" in backup("create", tmp_path / "b", "--key-file", "", *nowhere).stderr
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [before]
    archive = shutil.copytree(FILES / "encrypted", tmp_path / "archive")
    result = backup("follow", archive, *nowhere)
    assert result.exit_code == 1
    assert "is encrypted with key" in result.stderr


def test_a_stalled_follow_reports_the_age_of_the_archive(tmp_path, dead_node):
    archive = shutil.copytree(FILES / "plain", tmp_path / "archive")
    options = ("--once", "--json", "--interval", "0.01", "--deadline", "0.2")
    result = backup("follow", archive, "--nodes", dead_node, *options)
    assert result.exit_code == 1
    assert f"no node can serve the log: {dead_node}" in result.stderr
    report = json.loads(result.stdout.splitlines()[0])
    assert report["event"] == "stalled"
    assert report["lag_s"] > 365 * 24 * 3600
