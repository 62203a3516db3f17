"""`raftkv backup` on the golden files, and its refusals before any node is asked."""

from __future__ import annotations

import gzip
import json
import os
import shutil
import socket
import sys

import pytest

from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.cli import profile
from raftkv.deploy.processes import ProcessRecord, identity_of, save_record
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.storage.encryption_keys import NO_KEYS, add_data_key
from tests.support.backups import KEY, LoggedStore, flip_bit, sample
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
    result = backup("verify", FILES / "encrypted", "--key-file", key_file, "--no-strict", *options)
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


@pytest.mark.parametrize("options", [(), ("--strict",)])
def test_verify_fails_on_a_gap_or_a_deleted_backup(tmp_path, options):
    archive = shutil.copytree(FILES / "plain", tmp_path / "archive")
    result = backup("verify", archive, *options)
    assert result.exit_code == 1
    assert "gap after revision 9 and before revision 11" in result.stderr
    oldest = min(archive.glob("backup-*"))
    oldest.unlink()
    assert backup("verify", archive, "--no-strict").exit_code == 0
    assert f"{oldest} is missing" in backup("verify", archive, *options).stderr


@pytest.mark.parametrize("words", [["verify"], ["inspect"], ["inspect", "--header"]])
def test_the_last_good_revision_is_named_also_without_the_manifest(tmp_path, words):
    archive = shutil.copytree(FILES / "plain", tmp_path / "archive")
    flip_bit(log := sorted(archive.glob("log-*"))[1])
    for named in (log, archive / "archive.manifest"):
        result = backup(*words, archive, "--json")
        lines = map(json.loads, result.stdout.splitlines())
        assert [one["revisions"] for one in lines if "revisions" in one] == [[5, 8], [11, 12]]
        assert result.exit_code == 1
        assert str(named) in result.stdout + result.stderr
        (archive / "archive.manifest").unlink(missing_ok=True)


def test_inspect_names_the_database_of_a_flush(tmp_path):
    logged, writer = sample(), ArchiveWriter(tmp_path, NO_KEYS)
    logged.start_span(writer)
    logged.write((int(Opcode.SET), prefix_of(3) + b"k", b"v"), (int(Opcode.FLUSH), 3))
    logged.append_to(writer)
    writer.close()
    assert "--at 6 (with --in-place or --keys, add --db 3)" in backup("inspect", tmp_path).stdout


@pytest.mark.parametrize("command", ["verify", "inspect"])
def test_a_pipe_with_a_name_is_read_once(command):
    data = (FILES / "plain.backup").read_bytes()
    reading, writing = os.pipe()
    with open(reading, "rb"), open(writing, "wb") as pipe:
        pipe.write(data)
        pipe.close()
        assert backup(command, f"/dev/fd/{reading}").exit_code == 0
    assert "zcat" in backup(command, "-", input=gzip.compress(data)).stderr


@pytest.mark.parametrize("words", [["create"], ["follow", "--once"]])
def test_a_url_does_not_become_a_local_directory(tmp_path, monkeypatch, dead_node, words):
    monkeypatch.chdir(tmp_path)
    result = backup(*words, "gs://bucket/a", "--nodes", dead_node, "--deadline", "0.01")
    assert (result.exit_code, list(tmp_path.iterdir())) == (2, [])
    assert "rclone" in result.stderr


@pytest.mark.parametrize("command", ["verify", "inspect"])
@pytest.mark.parametrize(("url", "advice"), [
    ("s3://bucket/a", "pip install boto3"),
    ("s3://", "s3://BUCKET/PATH"),
    ("s3://key:secret@bucket/a", "s3://BUCKET/PATH"),
    ("s3://bucket/a/../b", "'..'"),
])  # fmt: skip
def test_a_bad_url_or_a_missing_library_is_explained(monkeypatch, command, url, advice):
    monkeypatch.setitem(sys.modules, "boto3", None)
    result = backup(command, url)
    assert (result.exit_code, advice in result.stderr) == (1, True)
    assert "secret" not in result.stderr


@pytest.mark.parametrize("period", ["", "14", "3m", "0d", "-1d"])
def test_an_ambiguous_or_empty_period_is_refused(tmp_path, dead_node, period):
    result = backup("follow", tmp_path, "--keep", period, "--nodes", dead_node)
    assert "must be a period" in result.stderr


def test_only_intact_backups_of_the_same_cluster_displace_older_ones(tmp_path):
    paths = [tmp_path / f"raftkv-{number}Z.backup" for number in range(7)]
    real, empty = sample(), LoggedStore("e" * 32)
    for path, logged in zip(paths, [real] * 4 + [empty] * 3, strict=True):
        logged.write()
        path.write_bytes(logged.backup())
    flip_bit(paths[3])
    shutil.copy(paths[0], tmp_path / "by-hand.backup")
    assert backup("prune", tmp_path, "--keep", 2, "--dry-run").stdout.count("would be") == 2
    result = backup("prune", tmp_path, "--keep", 2)
    assert (result.exit_code, result.stdout.count("deleted")) == (0, 2)
    assert [path for path in paths if not path.exists()] == [paths[0], paths[4]]
    assert all(text in result.stderr for text in (str(paths[3]), real.cluster_id, "e" * 32))


def test_no_backup_is_taken_while_a_rehearsal_displaces_the_profile(
    tmp_path, monkeypatch, dead_node
):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.delenv("RAFTKV_PROFILE", raising=False)
    (tmp_path / "raftkv").mkdir()
    (tmp_path / "raftkv" / "profile.toml").write_text(f'nodes = ["{dead_node}"]\n')
    profile.prefer_local_cluster(tmp_path)
    save_record(tmp_path / "n1.pid", ProcessRecord(os.getpid(), identity_of(os.getpid())))
    result = backup("create", tmp_path / "b")
    assert result.exit_code == 1
    assert "two clusters could be meant" in result.stderr
