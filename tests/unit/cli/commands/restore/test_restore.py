"""`raftkv restore` into directories: what it writes, and what it refuses."""

import contextlib
import errno
import json
import os
import shutil

import pytest

from raftkv.backup import restored_files
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.offline.data_dir_reader import read_data_dir
from raftkv.backup.offline.new_cluster import write_node
from raftkv.cli import terminal
from raftkv.config.loader import load_config
from raftkv.config.pins import write_pin
from raftkv.deploy.cluster_files import write_cluster
from raftkv.errors import ConfigError, DiskFullError
from raftkv.kv.acl.passwords import derive, redis_hash
from raftkv.kv.acl.setuser import find_password
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.storage.encryption_keys import NO_KEYS, add_data_key, load_data_keys
from raftkv.storage.identity import read_identity
from raftkv.storage.read_only import ReadOnlyDisk
from tests.support.backups import SMALL_SEGMENTS, sample
from tests.support.cli.runner import run_command
from tests.support.kv.commands import parsed
from tests.support.kv.driver import snapshot_bytes


@pytest.fixture(autouse=True)
def _with_a_backup(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").write_bytes(sample().backup())


def run(line, code=0, stdin=None):
    result = run_command(
        ["restore", *line.split()], input=stdin, env=SMALL_SEGMENTS, catch_exceptions=False
    )
    assert result.exit_code == code, result.stderr
    return result.stderr if code else result.stdout


def files(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


def private(path, text):
    path.write_text(text)
    path.chmod(0o600)


def test_a_piped_and_encrypted_backup_becomes_an_encrypted_cluster(tmp_path):
    add_data_key("backup.keys")
    add_data_key("data.keys")
    data = sample().backup(load_data_keys("backup.keys"))
    line = "- --key-file backup.keys --dir new --size 1 --base-port 9001 --data-key-file data.keys"
    output = run(line, stdin=data)
    assert "Restored 4 keys of revision 5 (2023-11-14T22:13:23.000Z) into new." in output
    assert "Expired since then: 1" in output
    assert "revoked after that works again" in output
    assert "No password: default" in output
    config = load_config("new/node1.toml", environment={}).config
    assert config.listen.client == "127.0.0.1:9001"
    keys = load_data_keys(config.security.data_key_file)
    assert read_data_dir("new/data/n1", keys).store.execute(parsed("GET greeting")) == b"hello"
    with pytest.raises(ConfigError, match="is encrypted with"):
        read_data_dir("new/data/n1")


@pytest.mark.parametrize("source", ["sealed", "archive", "old/data/n1"])
def test_encrypted_data_is_restored_or_exported_without_a_key_only_on_request(tmp_path, source):
    add_data_key("keys")
    keys = load_data_keys("keys")
    (tmp_path / "sealed").write_bytes((logged := sample()).backup(keys))
    # Only the log of this archive is encrypted.
    with contextlib.closing(ArchiveWriter(tmp_path / "archive", NO_KEYS)) as writer:
        logged.start_span(writer)
    logged.write("SET later 1")
    with contextlib.closing(ArchiveWriter(tmp_path / "archive", keys)) as writer:
        logged.append_to(writer)
    if source == "old/data/n1":
        write_cluster("old")
        place = "--set node.data_dir=old/data/n1 --set security.data_key_file=keys"
        run(f"file --config old/node1.toml {place}")
        export = ["export", "out", "--data-dir", source, "--data-key-file", "keys"]
        assert "--allow-unencrypted" in run_command(export).stderr
    write_cluster(".")
    line = f"{source} --key-file keys"
    assert "--data-key-file" in run(f"{line} --dir new", 1)
    for options in ("", "--dry-run"):
        assert "security.data_key_file" in run(f"{line} --config node1.toml {options}", 1)
    assert not {"new", "out"} & set(os.listdir())
    assert os.listdir("data/n1") == ["lock"]
    run(f"{line} --config node1.toml --allow-unencrypted")
    assert read_data_dir("data/n1").store.execute(parsed("GET greeting")) == b"hello"
    run(f"{line} --config node2.toml --set security.data_key_file=keys")


@pytest.mark.slow
def test_nodes_with_one_token_get_the_same_state_with_the_new_password(tmp_path):
    logged, old = sample(), b"$" + derive(redis_hash(b"old"), bytes(16))
    logged.write(*((int(Opcode.ACL_SETUSER), name, b"on", old) for name in (b"ada", b"bob")))
    (tmp_path / "file").write_bytes(logged.backup())
    private(tmp_path / "secret", "new\n")
    write_cluster(".")
    line = "file --keep-ttl --new-password ada=secret --json --config"
    first = json.loads(run(f"{line} node1.toml"))
    assert first["old_passwords"] == ["bob"]
    assert json.loads(run(f"{line} node2.toml --token {first['token']}")) == first
    one, two = (read_data_dir(f"data/{name}").store for name in ("n1", "n2"))
    assert snapshot_bytes(one) == snapshot_bytes(two)
    ada = one.users.by_name[b"ada"]
    assert ada.passwords == (find_password(ada, redis_hash(b"new")),)
    assert one.execute(parsed("EXISTS soon")) == 1
    assert "made for others" in run(f"file --config node3.toml --token {first['token']}", 1)
    assert "waits until every voter has started" in run(
        f"{line.replace('--json', '')} node3.toml --token {first['token']}"
    )
    shutil.rmtree("data/n3")
    assert "no 'eve'" in run("file --config node3.toml --new-password eve=secret", 1)
    assert os.listdir("data/n3") == ["lock"]


@pytest.mark.parametrize(
    ("option", "votes"), [("", False), ("--wait-for-all", False), ("--no-wait-for-all", True)]
)
def test_a_restored_node_votes_before_it_has_met_all_voters_only_on_request(option, votes):
    write_cluster(".")
    token = json.loads(run(f"file --config node1.toml --json {option}"))["token"]
    output = run(f"file --config node2.toml --token {token} {option}")
    assert read_identity(ReadOnlyDisk("data/n2")).admitted == votes
    assert ("only for a node's first start" in output) == votes
    other = "" if votes else "--no-wait-for-all"
    assert "--no-wait-for-all" in run(f"file --config node3.toml --token {token} {other}", 1)


def test_the_printed_command_starts_the_directory_that_was_restored():
    write_cluster(".")
    output = run("file --config node1.toml --set node.data_dir=other")
    assert "raftkv start --config node1.toml --set node.data_dir=other\n" in output


def test_a_summary_that_cannot_be_printed_does_not_deny_the_restore(monkeypatch):
    def fail(_facts):
        raise OSError(errno.ENOSPC, "No space left on device")

    write_cluster(".")
    monkeypatch.setattr(terminal, "echo_json", fail)
    result = run_command(
        ["restore", "file", "--config", "node1.toml", "--json"], env=SMALL_SEGMENTS
    )
    assert read_data_dir("data/n1").store.status.key_count == 4
    assert result.exit_code == 1
    assert "nothing was restored" not in result.stderr


def test_a_backup_that_the_given_key_does_not_protect_is_named():
    add_data_key("backup.keys")
    write_cluster(".")
    words = ["restore", "file", "--config", "node1.toml", "--key-file", "backup.keys"]
    assert "file is not encrypted" in run_command(words, env=SMALL_SEGMENTS).stderr


@pytest.mark.parametrize("destination", ["--dir used", "--config node1.toml"])
def test_nothing_is_overwritten(tmp_path, destination):
    write_cluster(".")
    for directory in (tmp_path / "used", tmp_path / "data" / "n1"):
        directory.mkdir()
        (directory / "notes").write_text("mine")
    before = files(tmp_path)
    assert "must be empty or missing, but contains notes" in run(f"file {destination}", 1)
    assert files(tmp_path) == before


def test_damaged_truncated_and_wrongly_keyed_backups_are_refused_by_name(tmp_path):
    add_data_key("right.keys")
    add_data_key("wrong.keys")
    plain, sealed = sample().backup(), sample().backup(load_data_keys("right.keys"))
    cases = [(sealed, "--key-file wrong.keys", "is encrypted with key"), (sealed, "", "key file")]
    for data, option in ((plain, ""), (sealed, "--key-file right.keys --allow-unencrypted")):
        for at in (0, 30, len(data) // 2, len(data) - 1):
            cases.append((data[:at], option, "truncated"))
            cases.append((data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], option, ", byte "))
        cases.append((data + b"\0", option, "bytes follow"))
    for data, option, problem in cases:
        (tmp_path / "bad.backup").write_bytes(data)
        output = run(f"bad.backup --dir new {option}", 1)
        assert output.startswith("error: bad.backup")
        assert problem in output
        assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("error", [KeyboardInterrupt(), DiskFullError("no space")])
@pytest.mark.parametrize("place", ["new", "data/n1"])
def test_an_unfinished_restore_does_not_start_and_a_failed_one_is_removed(
    tmp_path, monkeypatch, place, error
):
    def fail_afterwards(*arguments, **_options):
        write_node(
            *arguments, limits=load_config("node1.toml", environment=SMALL_SEGMENTS).config.limits
        )
        if place == "new":
            # This is what a process that is killed now leaves behind.
            assert not list((tmp_path / place).glob("*.toml"))
            # With this port, `up` starts no node even if it misses the marker.
            assert "was interrupted" in run_command(["up", "--dir=new", "--base-port=0"]).stderr
            with pytest.raises(restored_files.BackupError, match="was interrupted"):
                restored_files.check_empty(tmp_path / place)
        raise error

    write_cluster(".")
    monkeypatch.setattr(restored_files, "write_node", fail_afterwards)
    run("file --dir new" if place == "new" else "file --config node1.toml", 1)
    assert set(os.listdir(place)) <= {"lock"}


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ("", "exactly one of"),
        ("--dir a --keys *", "exactly one of"),
        ("--dir a --replace", "--replace needs --keys"),
        ("--dir a --token 00", "--token needs --config"),
        ("--dir a --port 1", "--port needs --keys"),
        ("--keys * --new-password a=b", "--new-password needs --dir or --config"),
        ("--dir a --new-password hunter2", "must have the form USER=FILE."),
        ("--dir a --at noon", "must be a revision, or a time"),
        ("--dir a --base-port 65535", "out of range"),
        ("--dir a --data-key-file=", "must name a file"),
        ("--dir a --witnesses 3", "at least one voter with data"),
        ("--dir a --key-file missing", "--key-file: missing"),
    ],
)
def test_wrong_options_are_explained(options, problem):
    assert problem in run(f"file {options}", 2)
    assert os.listdir() == ["file"]


def test_a_number_that_looks_like_a_date_is_a_revision_and_the_user_is_told(tmp_path):
    assert "write 2026-12-27T00:00:00" in run("file --dir new --at 20261227", 1)
    assert "write 2023-11-14T22:13:23.000Z" in run("file --dir new --at 1700000003", 1)
    logged = sample()
    logged.store.begin_again(20261227)
    (tmp_path / "file").write_bytes(logged.backup())
    facts = json.loads(run("file --dir new --at 20261227 --dry-run --json"))
    assert facts["revision"] == 20261227
    assert "was read as a revision" in facts["warnings"][0]


def test_a_token_names_what_differs_from_the_first_node(tmp_path):
    write_cluster(".")
    token = json.loads(run("file --config node1.toml --json"))["token"]
    line = f"file --token {token} --config"
    assert "other --keep-ttl" in run(f"{line} node2.toml --keep-ttl", 1)
    config = tmp_path / "node3.toml"
    config.write_text(config.read_text().replace(":7101", ":7109"))
    problem = run(f"{line} node3.toml", 1)
    assert "other [[members]]" in problem
    assert ":7109" in problem
    logged = sample()
    logged.write("SET later 1")
    (tmp_path / "file").write_bytes(logged.backup())
    assert "another backup or --at" in run(f"{line} node2.toml", 1)


def test_a_pin_is_replaced_unless_it_still_guards_another_directory(tmp_path):
    def pin():
        return load_config("node1.toml", environment={}).config.node.cluster_id

    write_cluster(".")
    write_pin(tmp_path / "node1.toml", "a" * 32)
    cluster_id = json.loads(run("file --config node1.toml --json"))["cluster_id"]
    assert pin() == cluster_id
    before = files(tmp_path)
    assert "--token" in run("file --config node1.toml --dry-run")
    assert files(tmp_path) == before
    assert "--set node.cluster_id=" in run("file --config node1.toml --set node.data_dir=other")
    assert pin() == cluster_id


@pytest.mark.parametrize("destination", ["--dir staging", "--config node1.toml"])
def test_only_someone_who_replaces_a_cluster_is_told_to_stop_it(destination):
    write_cluster(".")
    common, _, replacement = run(f"file {destination}").partition("Only if it replaces the")
    assert "Stop" not in common
    assert "pin" not in common
    assert "the original can keep running" in common
    assert "  Stop the original" in replacement
    assert "raftkv pin FILE... --replace" in replacement
