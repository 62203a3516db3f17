"""`restore` reads a stopped node's data directory, and changes nothing in it."""

import json
from pathlib import Path

import pytest

from raftkv.backup.moments import format_time
from raftkv.backup.offline.skip_entry import record_skip
from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import add_data_key, load_data_keys
from tests.support.cli.runner import run_command
from tests.support.replica.directories import time_of, write_directory

# Entry N writes the key number N - 1, which is also its revision.
TERMS = "1" * 12


@pytest.fixture(autouse=True)
def _in_a_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def node(name="a", key_file="", **options):
    disk = RealDisk("old")
    disk.keys = load_data_keys(key_file)
    return write_directory(disk, name, TERMS, **options)


def flip(pattern, position=40):
    path = max(Path("old").glob(pattern))
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    path.write_bytes(data)


def restore(*options, code=0):
    """Return the number of keys and the warnings, or the error."""

    def files():
        return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}

    before = files()
    words = ["restore", "old", "--dir=new", "--dry-run", *options, *([] if code else ["--json"])]
    result = run_command(words, catch_exceptions=False)
    assert (result.exit_code, files()) == (code, before), result.output
    if code:
        return result.stderr
    facts = json.loads(result.stdout)
    return facts["keys"], "\n".join(facts["warnings"])


@pytest.mark.parametrize(("base", "first"), [(0, 0), (3, 3)])
def test_moments_before_the_newest_snapshot_come_from_an_older_one_or_the_log(base, first):
    node(snapshots=[4, 9], base=base)
    for revision in (first, 5, 8, 11):
        assert restore(f"--at={revision}")[0] == revision
    assert restore("--at", format_time(time_of(6) + 1))[0] == 5
    assert f"revisions {first} to 11, from 2023" in restore("--at=12", code=1)


def test_a_snapshot_whose_log_is_gone_gives_only_its_own_moment():
    node(snapshots=[4, 9], base=7)
    assert restore("--at=3")[0] == 3
    assert "revisions 8 to 11" in restore("--at=5", code=1)


def test_entries_that_may_not_be_committed_are_restored_and_named():
    node(commit=9)
    keys, warnings = restore()
    assert keys == 11
    assert "entries 10 to 12" in warnings
    assert "other nodes may have later writes" in warnings
    assert "committed" not in restore("--at=7")[1]


def test_a_skipped_entry_stays_skipped():
    node()
    record_skip("old", (5, 1))
    assert restore()[0] == 10


@pytest.mark.parametrize("harm", [lambda: flip("identity"), Path("old/identity").unlink])
def test_an_encrypted_directory_is_restored_without_its_identity_and_newest_snapshot(harm):
    add_data_key("keys")
    node(key_file="keys", snapshots=[4, 9], base=3)
    harm()
    flip("snapshots/*.snapshot", 300)
    assert "--key-file" in restore(code=1)
    keys, warnings = restore("--key-file=keys", "--allow-unencrypted")
    assert keys == 11
    assert all(word in warnings for word in ("identity", "wal skip", ".snapshot"))
    flip("snapshots/*4-*.snapshot", 300)
    assert "no intact snapshot" in restore("--key-file=keys", "--allow-unencrypted", code=1)


def test_the_log_ends_at_its_damage():
    node()
    flip("wal/*1.segment", 2000)
    keys, warnings = restore()
    assert 0 < keys < 11
    assert ".segment" in warnings


def test_the_snapshot_of_a_witness_is_never_taken_for_an_empty_store():
    node("w", snapshots=[4], base=3)
    assert "witness" in restore(code=1)
    flip("identity")
    assert "witness" in restore(code=1)
    for segment in Path("old/wal").iterdir():
        segment.unlink()
    assert "witness" in restore(code=1)


def test_the_directory_of_a_running_node_is_refused():
    disk = node()
    disk.lock()
    try:
        assert "is in use" in restore(code=1)
    finally:
        disk.unlock()
