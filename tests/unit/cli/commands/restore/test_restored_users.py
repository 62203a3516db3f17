"""Which users a cluster gets that is restored to an earlier moment."""

import contextlib
import json
from pathlib import Path

import pytest

from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.moments import format_time
from raftkv.backup.offline.data_dir_reader import read_data_dir
from raftkv.deploy.cluster_files import write_cluster
from raftkv.kv.acl.passwords import derive, redis_hash
from raftkv.kv.catalog.cluster_version import VERSION_8
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import SMALL_SEGMENTS, flip_bit, sample
from tests.support.cli.runner import run_command
from tests.support.kv.commands import parsed
from tests.support.kv.driver import snapshot_bytes

LEAKED, FRESH = (b"$" + derive(redis_hash(one), bytes(16)) for one in (b"leaked", b"fresh"))
REVOKE = (int(Opcode.ACL_SETUSER), b"ada", b"resetpass", FRESH)
DELETE = (int(Opcode.ACL_DELUSER), b"bob")


@pytest.fixture
def logged(tmp_path, monkeypatch):
    """An archive in which revision 5 has `greeting`, and two users with a leaked password."""
    monkeypatch.chdir(tmp_path)
    write_cluster(".")
    logged = sample()
    logged.write(*((int(Opcode.ACL_SETUSER), name, b"on", LEAKED) for name in (b"ada", b"bob")))
    with writing() as writer:
        logged.start_span(writer)
    archive(logged, "FLUSHALL")
    return logged


def writing():
    return contextlib.closing(ArchiveWriter(Path("archive"), NO_KEYS))


def archive(logged, *commands):
    logged.write(*commands)
    with writing() as writer:
        logged.append_to(writer)


def roll_back(logged, index, *unnoticed):
    """Start a new history from an earlier entry; the archive misses the first commands in it."""
    other = logged.replayed(index)
    other.write("SET other 1", *unnoticed)
    with writing() as writer:
        writer.start_history()
        other.start_span(writer)
    return other


def rules(name, text):
    return (int(Opcode.ACL_SETUSER), name.encode(), *text.encode().split())


def restore(number, options="", code=0, at="--at 5"):
    line = f"restore archive {at} --config node{number}.toml {options}"
    result = run_command(line.split(), env=SMALL_SEGMENTS, catch_exceptions=False)
    assert result.exit_code == code, result.stderr
    return result


def passwords(number=1):
    store = read_data_dir(f"data/n{number}").store
    assert store.execute(parsed("GET greeting")) == b"hello"
    return {name: one.passwords for name, one in store.users.by_name.items() if one.passwords}


@pytest.mark.parametrize("place", ["log", "after a gap"])
def test_a_password_that_was_revoked_after_the_moment_stays_revoked(logged, place):
    if place == "log":
        archive(logged, REVOKE, DELETE)
    else:
        logged.write(REVOKE, DELETE)
        with writing() as writer:
            logged.start_span(writer)
    output = restore(1, "--history 1").stdout
    assert passwords() == {b"ada": (FRESH[1:],)}
    assert "Users are as of 2023-11-14T22:13:26.000Z" in output
    restore(2)
    assert passwords(2) == passwords(1)


def test_the_users_of_the_moment_come_back_on_request(logged):
    archive(logged, REVOKE, DELETE)
    facts = json.loads(restore(1, "--old-users --json").stdout)
    assert passwords() == {b"ada": (LEAKED[1:],), b"bob": (LEAKED[1:],)}
    assert facts["users_time"] == facts["time"]


def test_nodes_get_the_same_state_from_a_growing_archive_or_none(logged):
    archive(logged, REVOKE)
    first = json.loads(restore(1, "--json").stdout)
    archive(logged, "SET later 1", (int(Opcode.SET_LEVEL), VERSION_8))
    token = f"--token {first['token']}"
    assert json.loads(restore(2, f"{token} --json").stdout)["cluster_id"] == first["cluster_id"]
    one, two = (snapshot_bytes(read_data_dir(f"data/{name}").store) for name in ("n1", "n2"))
    assert one == two
    assert "other users" in restore(3, f"{token} --old-users", code=1).stderr
    archive(logged, DELETE)
    assert "other users" in restore(3, token, code=1).stderr


def test_a_user_stays_bound_to_its_database_at_a_moment_before_the_upgrade(logged):
    archive(logged, (int(Opcode.SET_LEVEL), VERSION_8))
    archive(logged, (int(Opcode.ACL_SETUSER), b"ada", b"db=3"))
    restore(1)
    store = read_data_dir("data/n1").store
    assert (store.users.by_name[b"ada"].is_bound, store.cluster_version) == (True, VERSION_8)


def test_a_damaged_end_gives_the_newest_users_that_can_be_read(logged):
    archive(logged, REVOKE)
    archive(logged, DELETE)
    flip_bit(max(Path("archive").glob("log-*")))
    assert "later changes of users cannot be read" in restore(1).stderr
    assert passwords() == {b"ada": (FRESH[1:],), b"bob": (LEAKED[1:],)}


@pytest.mark.parametrize("choice", ["--history 1", "--at 7", "--history 1 --at 7"])
def test_a_rolled_back_disk_does_not_undo_a_revocation(logged, choice):
    archive(logged, "SET greeting hello", rules("eve", "on"))
    fork = logged.store.applied_index
    archive(logged, REVOKE, DELETE, "SET a 1")
    archive(logged, "SET b 1")
    archive(logged, "SET c 1")
    roll_back(logged, fork)
    choice = choice.replace("7", str(logged.store.revision - 1))
    facts = json.loads(restore(1, "--json", at=choice).stdout)
    assert passwords() == {b"ada": (FRESH[1:],)}
    assert facts["users_time"] == format_time(logged.time_ms)


@pytest.mark.parametrize("is_noticed", [True, False])
def test_users_that_a_later_history_has_changed_need_a_choice(logged, is_noticed):
    fork = logged.store.applied_index
    archive(logged, DELETE)
    if is_noticed:
        archive(roll_back(logged, fork), REVOKE)
    else:
        roll_back(logged, fork, REVOKE)
    said = restore(1, "--history 1", code=1).stderr
    assert "--users-from 1 or --users-from 2" in said
    assert "no history 3" in restore(1, "--history 1 --users-from 3", code=1).stderr
    assert "only one" in restore(1, "--users-from 1 --old-users", code=2).stderr
    restore(1, "--history 1 --users-from 1")
    assert passwords(1) == {b"ada": (LEAKED[1:],)}
    restore(2, "--history 1 --users-from 2")
    assert passwords(2) == {b"ada": (FRESH[1:],), b"bob": (LEAKED[1:],)}


def test_a_later_history_may_revoke_by_going_back_to_earlier_users(logged):
    archive(logged, (int(Opcode.ACL_SETUSER), b"ada", FRESH))
    other = roll_back(logged, logged.store.applied_index)
    archive(other, (int(Opcode.ACL_SETUSER), b"ada", b"!" + FRESH))
    assert "--users-from" in restore(1, "--history 1", code=1).stderr


def test_the_newest_history_does_not_bring_back_what_an_earlier_one_revoked(logged):
    archive(logged, "SET greeting hello")
    fork = logged.store.applied_index
    archive(logged, REVOKE)
    other = roll_back(logged, fork)
    assert "history 1 revoked a password of ada" in restore(1, code=1, at="").stderr
    archive(other, REVOKE, DELETE)
    restore(1, at="")
    assert passwords() == {b"ada": (FRESH[1:],)}


def test_a_later_tenant_does_not_get_the_data_of_an_earlier_one(logged):
    archive(logged, (int(Opcode.SET_LEVEL), VERSION_8))
    before = {"hr": "db=3", "moved": "db=4", "stays": "db=5", "narrowed": "~*", "reused": "db=6"}
    archive(logged, *(rules(name, f"on {text}") for name, text in before.items()), "SET a 1")
    at = f"--at {logged.store.revision}"
    archive(logged, "SET a 2", (int(Opcode.ACL_DELUSER), b"hr", b"reused"))
    later = {
        "shop": "db=3", "inner": "(db=3)", "moved": "db=3,4", "reused": "db=6",
        "stays": "db=5,7", "narrowed": "db=3", "new": "db=8", "admin": "~* +@all",
    }  # fmt: skip
    archive(logged, *(rules(name, f"on {text}") for name, text in later.items()))
    Path("password").write_text("a long and new password")
    options = "--new-password shop=password --json"
    first = restore(1, options, at=at)
    users = read_data_dir("data/n1").store.users.by_name
    off = {name for name, one in users.items() if not one.is_on}
    assert off == {b"shop", b"inner", b"moved", b"reused"}
    assert "shop is turned off: database 3 belonged to hr" in first.stderr
    restore(2, f"{options} --token {json.loads(first.stdout)['token']}", at=at)
    assert read_data_dir("data/n2").store.users.by_name == users
