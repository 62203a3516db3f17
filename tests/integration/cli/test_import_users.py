"""`raftkv import --users`: real servers' users log in to a real node, with no more rights."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from raftkv import Client
from raftkv.errors import RaftKvError
from raftkv.testing import LocalCluster
from tests.support.cli.runner import run_command
from tests.support.differential.redis_process import RedisConnection, running_redis
from tests.support.free_ports import free_port
from tests.support.programs import require_redis_8, require_tool, require_valkey

pytestmark = pytest.mark.slow

PROGRAMS = {
    "redis-7.0": lambda: require_tool("redis-server"),
    "redis-8.8": require_redis_8,
    "valkey": require_valkey,
}
USERS = {
    "shop": "on >secret >secret2 ~shop:* &shop:* +@all -@dangerous",
    "reader": "on >secret %R~* +@read -get -keys +select|1 (~log:* &log +rpush +publish)",
    "odd": "on >secret ~a) ~(b +get (+set ~c))",
    "hidden": "on >secret ~* +@all -@read",
    "slow": "on >secret ~* +@slow -config -acl",
    "waiter": "on >secret ~* +@blocking",
    "retired": "off >secret ~* +@all",
}
REQUESTS = [
    "GET shop:1", "GET a)", "GET (b", "SET c) 1", "SET c 1", "SET shop:1 1", "STRLEN x", "KEYS *",
    "RPUSH log:1 x", "RPUSH x x", "PUBLISH log x", "PUBLISH shop:1 x", "PUBLISH x x", "SELECT 1",
    "SELECT 2", "FLUSHALL", "CONFIG GET x", "CLIENT LIST", "CLIENT ID", "WAIT 0 0", "BLPOP x 1",
]  # fmt: skip


class Move:
    """A Redis, and a cluster whose operator is `default`."""

    def __init__(self, redis: RedisConnection, port: int, cluster: LocalCluster) -> None:
        self.redis, self.port, self.cluster = redis, port, cluster

    def theirs(self, line: str) -> Any:
        return self.redis.call(*line.encode().split())

    def ours(self, line: str, login: str = ":operator") -> Any:
        with Client(f"redis://{login}@{self.cluster.addresses['n1']}") as client:
            return client.execute(*line.split())

    def logs_in(self, login: str) -> bool:
        try:
            self.ours("HELLO", login)
        except RaftKvError:
            return False
        return True

    def run(self, *words: str, login: str = ":old-secret") -> Result:
        url = f"redis://{login}@127.0.0.1:{self.port}"
        result = run_command(["import", "--users", url, "-n", self.cluster.url, *words])
        assert not re.search(r"secret|[0-9a-f]{64}", result.stdout + result.stderr)
        return result


@pytest.fixture
def move(request: pytest.FixtureRequest) -> Iterator[Move]:
    program, port = PROGRAMS[getattr(request, "param", "redis-7.0")](), free_port()
    with (
        running_redis(program, "--port", str(port), "--bind", "127.0.0.1") as redis,
        LocalCluster(1, password="operator") as cluster,
    ):
        redis.call(b"CONFIG", b"SET", b"requirepass", b"old-secret")
        yield Move(redis, port, cluster)


@pytest.mark.long_except("redis-8.8")
@pytest.mark.parametrize("move", PROGRAMS, indirect=True)
def test_users_keep_their_logins_and_rights(move: Move) -> None:
    for name, rules in USERS.items():
        move.theirs(f"ACL SETUSER {name} {rules}")
    move.theirs("SET key value")
    result = move.run()
    assert result.exit_code == 0, result.stderr
    assert "users: 8 copied, 0 unchanged; default now also accepts" in result.stdout
    for login in (":operator", ":old-secret"):
        assert move.ours("GET key", login) == b"value"
    assert [move.logs_in(one) for one in ("shop:secret", "shop:secret2", "odd:secret")] == [
        True
    ] * 3
    assert not any(map(move.logs_in, ("shop:wrong", "retired:secret", ":wrong")))
    for name in USERS:
        for request in REQUESTS:
            line = f"ACL DRYRUN {name} {request}"
            if line == "ACL DRYRUN slow FLUSHALL":
                continue  # It may not select, so it is bound to database 0.
            assert (move.ours(line) == b"OK") == ("OK" in repr(move.theirs(line))), line
    for denied in (
        "reader KV GET x",
        "hidden KV WATCH a b",
        "slow RAFT SNAPSHOT",
        "slow KV EVAL 1 EVAL x 0",
        "reader KV DBSIZE 2",
        "shop RAFT SNAPSHOT",
    ):
        assert move.ours(f"ACL DRYRUN {denied}") != b"OK", denied
    assert move.ours("ACL DRYRUN shop KV GET shop:1") == b"OK"
    before = move.ours("ACL LIST")
    again = move.run("--json")
    assert (again.exit_code, json.loads(again.stdout)["users"]["copied"]) == (0, [])
    assert move.ours("ACL LIST") == before


@pytest.mark.parametrize("move", ["valkey"], indirect=True)
def test_the_rules_of_valkey(move: Move) -> None:
    move.theirs("ACL SETUSER bound on >secret ~* db=3 +@all -commandlog")
    move.theirs("ACL SETUSER nowhere on >secret ~* resetdbs +@all (~* resetdbs +get)")
    move.theirs("ACL SETUSER logs on >secret +commandlog +ping")
    result = move.run()
    assert (result.exit_code, result.stderr) == (
        1, "left out: the user logs: raftkv lacks what +commandlog allows\n",
    )  # fmt: skip
    assert move.ours("ACL DRYRUN bound SELECT 3") == move.ours("ACL DRYRUN logs PING") == b"OK"
    for name in ("bound", "nowhere"):
        assert move.ours(f"ACL DRYRUN {name} GET x") != b"OK"


def test_nobody_gets_in_without_a_password(move: Move) -> None:
    move.theirs("ACL SETUSER open on nopass ~* +@all")
    move.theirs("ACL SETUSER default nopass")
    for _ in range(2):
        result = move.run(login="open:x")
        assert result.exit_code == 1
        assert "default: Redis lets it in without a password" in result.stderr
        assert "open: it has no password, so it is off" in result.stderr
    move.ours("ACL SETUSER open on")
    assert not any(map(move.logs_in, ("open:x", ":x")))


@pytest.mark.parametrize("rules", ["on >secret +@all", "on >other +ping", "off >secret +ping"])
def test_a_different_user_of_the_cluster_stays(move: Move, rules: str) -> None:
    move.theirs("ACL SETUSER gateway on >secret +ping")
    move.ours(f"ACL SETUSER gateway {rules}")
    before = move.ours("ACL GETUSER gateway")
    result = move.run()
    assert (result.exit_code, "gateway: the cluster has a user" in result.stderr) == (1, True)
    assert move.ours("ACL GETUSER gateway") == before


@pytest.mark.parametrize(("rules", "exit_code"), [("-flushall", 1), ("off", 0)])
def test_a_weaker_default_does_not_become_the_operator(
    move: Move, rules: str, exit_code: int
) -> None:
    move.theirs("ACL SETUSER mover on >secret ~* +@all")
    move.theirs(f"ACL SETUSER default {rules}")
    assert move.run(login="mover:secret").exit_code == exit_code
    assert (move.logs_in(":operator"), move.logs_in(":old-secret")) == (True, False)


def test_an_open_cluster_does_not_lock_out_its_operator(move: Move) -> None:
    move.ours("ACL SETUSER default nopass")
    result = move.run()
    assert (result.exit_code, "lets everybody in" in result.stderr) == (1, True)
    assert b"nopass" in move.ours("ACL LIST")[0]


def test_missing_permissions_are_reported_and_the_keys_copied(move: Move) -> None:
    move.theirs("ACL SETUSER mover on >secret ~* +@all -acl")
    move.theirs("SET key value")
    result = move.run(login="mover:secret")
    assert (result.exit_code, "all users: this needs" in result.stderr) == (1, True)
    assert move.ours("GET key") == b"value"
    move.ours("ACL SETUSER default -acl|setuser")
    assert "mover: the cluster refuses it: NOPERM" in move.run().stderr


def test_over_tls_and_with_a_disabled_command(move: Move, tmp_path: Path) -> None:
    made = run_command(["certs", "--dir", str(tmp_path), "--hosts", "127.0.0.1"])
    assert made.exit_code == 0, made.stderr
    port = free_port()
    settings = [
        "--tls-port", str(port), "--bind", "127.0.0.1", "--tls-auth-clients", "no",
        "--tls-cert-file", str(tmp_path / "node1.pem"),
        "--tls-key-file", str(tmp_path / "node1-key.pem"),
        "--tls-ca-cert-file", str(tmp_path / "ca.pem"), "--rename-command", "FLUSHALL", "",
    ]  # fmt: skip
    url = f"rediss://shop:secret@127.0.0.1:{port}?ssl_ca_certs={tmp_path / 'ca.pem'}"
    with running_redis(require_tool("redis-server"), *settings) as redis:
        redis.call(*b"ACL SETUSER shop on >secret ~* +@all".split())
        assert run_command(["import", "--check", url]).exit_code == 0
        run_command(["import", "--users", url, "-n", move.cluster.url])
    assert move.ours("SET key value", "shop:secret") == b"OK"
    assert move.ours("ACL DRYRUN shop FLUSHALL") != b"OK"
