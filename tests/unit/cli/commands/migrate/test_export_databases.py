"""`raftkv export` and `raftkv import` with several databases, and for a restricted user."""

from __future__ import annotations

import contextlib
import json

import pytest

from raftkv import Client
from raftkv.client.protocol import encode_request
from raftkv.kv.catalog.databases import MARK, prefix_of
from raftkv.migrate.jsonl import Part, line_of, replay_commands
from tests.support.cli.rdb import database, entry, file_of, log_of, string
from tests.support.cli.runner import run_command

pytestmark = pytest.mark.usefixtures("cheap_passwords")


@pytest.fixture
def clients(address):
    with contextlib.ExitStack() as stack:
        opened = {n: stack.enter_context(Client(f"redis://{address}/{n}")) for n in (0, 1, 3)}
        opened[0].flushall()
        yield opened


@pytest.fixture
def run(address):
    return lambda *words, **rest: run_command([*map(str, words), "-n", address], **rest)


def contents(clients):
    return {
        (number, key): client.execute("DUMP", key)
        for number, client in clients.items()
        for key in client.execute("KEYS", "*")
    }


def test_a_file_names_the_database_of_each_key(clients, run):
    clients[0].set("k", "zero")
    clients[3].set("k", "three")
    assert [json.loads(line) for line in run("export").stdout.splitlines()] == [
        {"key": "k", "type": "string", "value": "zero"},
        {"key": "k", "type": "string", "value": "three", "db": 3},
    ]
    written = run("export", "--format", "resp").stdout_bytes
    assert written == log_of("SET k zero", "SELECT 3", "SET k three")


@pytest.mark.parametrize("ending", ["jsonl", "resp"])
@pytest.mark.slow
def test_every_key_returns_to_its_database(clients, run, tmp_path, ending):
    for number, client in clients.items():
        client.set("k", prefix_of(number) + b"v")
        client.execute("RPUSH", "l", number)
    clients[3].set(prefix_of(1) + b"k", "named like a key of database 1")
    before = contents(clients)
    file = tmp_path / f"keys.{ending}"
    assert run("export", file).stdout == "exported 7 keys\n"
    clients[0].flushall()
    assert run("import", file).exit_code == 0
    assert contents(clients) == before


@pytest.mark.parametrize(
    "write", [line_of, lambda part: b"".join(map(encode_request, replay_commands(part)))]
)
def test_a_file_of_release_0_2_0_imports_into_the_right_databases(clients, run, write):
    parts = [
        Part(b"k", "string", [prefix_of(1)]),
        Part(prefix_of(3) + b"l", "list", [b"a"], more=True),
        Part(prefix_of(3) + b"l", "list", [b"b"], number=1),
        Part(prefix_of(1) + b"k", "string", [b"one"]),
    ]
    assert run("import", input=b"".join(map(write, parts))).exit_code == 0
    assert sorted(contents(clients)) == [(0, b"k"), (1, b"k"), (3, b"l")]
    assert (clients[0].get("k"), clients[3].lrange("l", 0, -1)) == (prefix_of(1), [b"a", b"b"])


@pytest.mark.parametrize("head", [b"", file_of(database(1, entry(b"n", string(b"5"))))])
def test_a_resumed_import_is_in_the_database_that_was_selected(clients, run, tmp_path, head):
    done = head + log_of("SELECT 1", "SELECT 3", "SET a 1")
    file = tmp_path / "commands"
    file.write_bytes(done + log_of("SET b 2"))
    assert run("import", file, "--offset", len(done)).stdout == "imported 1 command\n"
    assert list(contents(clients)) == [(3, b"b")]


@pytest.mark.slow
def test_a_reserved_name_in_a_file_of_redis_is_reported(clients, run):
    keys = (entry(prefix_of(1) + b"k", string(b"v")), entry(MARK, string(b"v")))
    result = run("import", input=file_of(database(0, *keys), database(3, *keys)))
    assert (result.exit_code, "reserves" in result.stderr) == (1, True)
    assert sorted(contents(clients)) == [(3, MARK), (3, prefix_of(1) + b"k")]


@pytest.mark.slow
def test_a_lease_leaves_out_only_the_key_of_its_database(clients, run):
    clients[0].set("k", "stays")
    clients[3].execute(
        "KV", "SET", "k", "v", "LEASE", clients[3].execute("KV", "LEASE", "GRANT", 9000)
    )
    assert [json.loads(line)["value"] for line in run("export").stdout.splitlines()] == ["stays"]


@pytest.mark.slow
def test_a_user_exports_the_keys_that_the_rules_allow(clients, run):
    clients[0].execute("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+@all", "-dbsize")
    for client in (clients[0], clients[3]):
        client.execute("MSET", "app:1", "v", "pay:1", "secret")
    result = run("export", "--user", "app", env={"RAFTKV_PASSWORD": "pw"})
    lines = map(json.loads, result.stdout.splitlines())
    assert [(line["key"], line.get("db", 0)) for line in lines] == [("app:1", 0), ("app:1", 3)]
    assert (result.exit_code, "left out" in result.stderr) == (0, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("denied", "reason"),
    [
        ("-function|list", "function libraries, if there are any"),
        ("-ft._list", "search index"),
        ("-kv|leased", "leases, if there are any"),
    ],
)
def test_an_export_fails_if_its_user_cannot_see_all_that_belongs_in_it(
    clients, run, denied, reason
):
    rules = ("reset", "on", ">pw", "~*", "+@read", "+select", "+function|list")
    clients[0].execute("ACL", "SETUSER", "app", *rules)
    clients[0].set("k", "v")
    words, variables = ("export", "--user", "app"), {"RAFTKV_PASSWORD": "pw"}
    with clients[0].lock("lock"):
        whole = run(*words, env=variables)
    assert (whole.exit_code, whole.stdout.count("\n")) == (0, 1)
    clients[0].execute("ACL", "SETUSER", "app", denied)
    result = run(*words, env=variables)
    assert (result.exit_code, result.stdout) == (1, whole.stdout)
    assert f"left out: {reason}" in result.stderr
