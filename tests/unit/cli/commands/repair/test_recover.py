"""`raftkv recover` on prepared directories: what it says, and when it changes nothing."""

import json
import os
import shlex
import shutil
import tempfile
from pathlib import Path

import msgspec
import pytest

from raftkv.backup.offline import lost_majority
from raftkv.backup.offline.data_dir_reader import read_data_dir
from raftkv.errors import ConfigError
from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import add_data_key, load_data_keys
from tests.support.cli.runner import run_command
from tests.support.replica import directories
from tests.support.replica.directories import terms_in, write_directory


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def node(name, terms, *, key_file="", **options):
    disk = RealDisk(name)
    disk.keys = load_data_keys(key_file)
    return write_directory(disk, name, terms, **options)


def recover(*words, code=0):
    result = run_command(["recover", *words], catch_exceptions=False)
    assert result.exit_code == code, result.stdout + result.stderr
    return result.stdout + result.stderr


def printed_arguments(text):
    return shlex.split(text.splitlines()[-1])[2:]


def everything():
    return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}


def test_recover_describes_each_directory_and_changes_nothing():
    node("a", "111", commit=2)
    node("o", "11")
    node("w", "11112", commit=4, snapshots=[2], base=2)
    node("b", "111")
    Path("b/identity").write_bytes(b"rot")
    Path("a/lock").write_text("1\n")
    os.mkdir("new disk")
    before = everything()
    text = recover("a", "b", "o", "w", "new disk", "./a")
    assert everything() == before
    for line in (
        f"a, voter of cluster {'c' * 32}",
        "no snapshot; log up to entry 3 of term 1, committed at least up to 2",
        "the identity frame is damaged",
        "o, observer of",
        "w, witness of",
        "new disk is not a node's data directory",
        "The best directory is ./a: 4 keys at revision 4.",
        "added from other directories: 2.",
        "acknowledged before 2023-11-14T22:13:59Z is there, and every change up to revision 3.",
        "the directories of a, w are intact",
        "must stay stopped",
    ):
        assert line in text


@pytest.mark.slow
def test_the_printed_command_converts_only_the_best_directory_and_can_be_repeated():
    node("a", "111")
    node("b", "11")
    arguments = printed_arguments(recover("a", "b"))
    others = {path: data for path, data in everything().items() if path.parts[0] == "b"}
    assert "a password that was revoked later works again" in recover(*arguments)
    after = everything()
    assert after.items() >= others.items()
    assert not Path("a/recovering").exists()
    assert read_data_dir("a").store.revision > 10**15
    assert read_data_dir(f"a/before-recovery-{arguments[-1]}").store.revision == 2
    assert "with a as its only member" in recover(*arguments)
    assert "must be of one cluster" in recover("a", "b", code=1)
    assert everything() == after


def test_a_token_fails_after_a_directory_changed():
    node("a", "111")
    node("b", "11")
    arguments = printed_arguments(recover("a", "b"))
    os.rename("b", "earlier")
    node("b", "111", commit=2)
    before = everything()
    for words in (arguments, ["a", *arguments[2:]], ["a", "--token", "../b"]):
        assert "was not printed for these directories" in recover(*words, code=1)
    assert everything() == before


def test_no_token_is_offered_while_a_node_runs():
    node("a", "11")
    running = node("b", "111")
    running.lock()
    try:
        text = recover("a", "b", code=1)
    finally:
        running.unlock()
    assert f"is in use by process {os.getpid()}" in text
    assert "b may hold the newest writes" in text
    assert "--token" not in text


def test_no_token_is_offered_if_a_later_release_wrote_a_directory(monkeypatch):
    node("a", "11")
    with monkeypatch.context() as patch:
        later = msgspec.msgpack.encode((99, "", []))
        patch.setattr(directories, "encode_configuration", lambda _configuration: later)
        node("b", "111")
    text = recover("a", "b", code=1)
    assert "version 99" in text
    assert "b may hold the newest writes" in text


@pytest.mark.slow
def test_each_directory_is_read_and_written_with_its_own_keys():
    for name, terms in (("a", "11"), ("b", "111")):
        add_data_key(f"{name}.keys")
        node(name, terms, key_file=f"{name}.keys")
    words = ["a", "b", "--data-key-file", "a.keys"]
    assert "encrypted; --data-key-file: a.keys has no key" in recover(*words, code=1)
    recover(*printed_arguments(recover(*words, "--data-key-file", "b.keys")))
    assert terms_in(read_data_dir("b", load_data_keys("b.keys")).store) == "111"
    with pytest.raises(ConfigError):
        read_data_dir("b")


@pytest.mark.slow
def test_an_interrupted_recovery_is_named_and_finished(monkeypatch):
    node("a", "111")
    arguments = printed_arguments(recover("a"))
    with monkeypatch.context() as patch:
        patch.setattr(lost_majority, "finish", lambda _disk: os.stat("the power is gone"))
        recover(*arguments, code=1)
    assert f"--token {arguments[-1]}`" in recover("a", code=1)
    done = json.loads(recover(*arguments, "--json"))["recovered"]
    assert terms_in(read_data_dir("a").store) == terms_in(read_data_dir(done["original"]).store)


def test_files_of_another_user_are_not_replaced(monkeypatch):
    node("a", "111")
    arguments, before, user = printed_arguments(recover("a")), everything(), os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: user + 1)
    assert f"as the owner of the files in a, user {user}" in recover(*arguments, code=1)
    assert everything() == before


def test_a_log_on_another_file_system_is_refused_before_anything_is_moved():
    if not os.access("/dev/shm", os.W_OK) or os.stat("/dev/shm").st_dev == os.stat(".").st_dev:
        pytest.skip("there is no second file system")
    node("a", "111")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as other:
        os.symlink(shutil.move("a/wal", other), "a/wal")
        arguments, before = printed_arguments(recover("a")), everything()
        text = recover(*arguments, code=1)
        assert everything() == before
    assert "a/wal must be on the same file system" in text
