"""`raftkv member readdress` and `config check`, on the directories of stopped nodes."""

import random
from pathlib import Path

import pytest

from raftkv.backup.offline.new_cluster import begin_cluster, new_token, write_node
from raftkv.config.loader import load_config
from raftkv.config.schema import Limits
from raftkv.config.writer import render_members
from raftkv.kv.store import KvStore
from raftkv.storage.disk import RealDisk
from raftkv.storage.identity import read_identity
from raftkv.types import Member
from tests.support.cli.runner import run_command
from tests.support.guides import printed


def members(hosts):
    return [
        Member(id=f"n{number}", client=f"{host}.invalid:1", peer=f"{host}.invalid:2")
        for number, host in enumerate(hosts, 1)
    ]


def configure(node, hosts):
    Path(f"{node}.toml").write_text(
        f'[node]\nid = "{node}"\ndata_dir = "{node}"\n[security]\npeer_secret_file = "secret"\n'
        '[listen]\nclient = "127.0.0.1:1"\npeer = "127.0.0.1:2"\nadmin = "127.0.0.1:3"\n'
        + render_members(members(hosts))
    )


@pytest.fixture(autouse=True)
def directories(tmp_path, monkeypatch):
    """Two nodes of a cluster on the hosts a, b and c, whose files name x, y and z."""
    monkeypatch.chdir(tmp_path)
    Path("secret").write_text("0123456789abcdef" * 4)
    Path("secret").chmod(0o600)
    store, old = KvStore(), members("abc")
    token = new_token(store, old, wall_ms=1_800_000_000_000, random=random.Random(1))
    cluster = begin_cluster(store, old, token)
    for node in ("n1", "n2"):
        write_node(RealDisk(node), cluster, node, limits=Limits(wal_segment_bytes=1 << 20))
        configure(node, "xyz")


def readdress(node, *words):
    return run_command(["member", "readdress", "--config", f"{node}.toml", *words])


def begin(node):
    return printed("--token", readdress(node).stdout)


def check(node):
    return run_command(["config", "check", "--strict", f"{node}.toml"]).exit_code


def tokens_of(node):
    config = load_config(f"{node}.toml", environment={}).config
    return {read_identity(RealDisk(node)).readdressing.token, config.node.address_token}


@pytest.mark.parametrize(
    ("hosts", "code"), [("xyz", 2), ("xyc", 2), ("abc", 0), ("ABC", 0), ("xbc", 0), ("ayz", 0)]
)
def test_the_check_fails_only_where_member_move_cannot_help(hosts, code):
    configure("n1", hosts)
    assert check("n1") == code
    assert run_command(["config", "check", "n1.toml"]).exit_code == 0


def test_a_second_run_keeps_the_token():
    token = begin("n1")
    assert begin("n1") == token
    assert "now" in readdress("n2", "--token", token).stdout
    assert "already" in readdress("n2", "--token", token).stdout
    assert tokens_of("n1") == tokens_of("n2") == {token}
    assert check("n1") == check("n2") == 0


def test_a_run_that_ended_before_either_rename_is_finished_by_the_next():
    Path("n1/identity.new").write_bytes(b"torn")
    token = begin("n1")
    configure("n1", "xyz")
    assert begin("n1") == token
    assert tokens_of("n1") == {token}


def test_a_node_that_made_its_own_token_takes_the_right_one():
    token = begin("n1")
    assert begin("n2") != token
    readdress("n2", "--token", token)
    assert tokens_of("n2") == {token}


def test_the_old_addresses_can_be_taken_again():
    begin("n1")
    configure("n1", "abc")
    configure("n2", "abc")
    token = begin("n1")
    readdress("n2", "--token", token)
    assert tokens_of("n2") == {token}


@pytest.mark.parametrize(
    ("hosts", "token", "reason"),
    [
        ("abc", None, "put the new ones there first"),
        ("xy", None, "lacks n3"),
        ("xyw", "{}", "other [[members]]"),
        ("xyz", "{:.9}", "mistyped"),
        ("xyz", "TOKEN", "not made for this node's cluster"),
        ("xyz", "", "--token is empty"),
    ],
)
def test_a_mistake_changes_nothing(hosts, token, reason):
    configure("n2", hosts)
    result = readdress("n2", *([] if token is None else ["--token", token.format(begin("n1"))]))
    assert result.exit_code
    assert reason in result.stderr
    assert tokens_of("n2") == {""}


def test_a_directory_without_data_or_of_another_node_is_refused():
    Path("empty").mkdir()
    assert "member config" in readdress("n1", "--set", "node.data_dir=empty").stderr
    assert "belongs to node 'n2'" in readdress("n1", "--set", "node.data_dir=n2").stderr
