"""`raftkv import --check`, against real servers and without a cluster."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.kv.catalog.databases import MARK
from tests.support.cli.runner import run_command
from tests.support.cluster.wire import Wire
from tests.support.differential.redis_process import RedisConnection, running_redis
from tests.support.free_ports import free_port
from tests.support.programs import require_redis_8, require_tool, require_valkey
from tests.support.server.serving import serving

pytestmark = pytest.mark.slow

PROGRAMS = {
    "redis-7.0": lambda: require_tool("redis-server"),
    "redis-8.8": require_redis_8,
    "valkey": require_valkey,
}
TOO_LONG = b"x" * (32 * 1024 * 1024 + 1)


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def redis(request: pytest.FixtureRequest, port: int) -> Iterator[RedisConnection]:
    program = PROGRAMS[getattr(request, "param", "redis-7.0")]()
    with running_redis(program, *listening(port), "--databases", "20") as connection:
        yield connection


every_server = pytest.mark.parametrize("redis", PROGRAMS, indirect=True)
redis_8 = pytest.mark.parametrize("redis", ["redis-8.8"], indirect=True)


def listening(port: int) -> list[str]:
    return ["--port", str(port), "--bind", "127.0.0.1"]


def send(redis: RedisConnection, *lines: str) -> None:
    redis.pipeline([line.encode().split() for line in lines])


def check(port: int, *words: str, login: str = "") -> dict[str, Any]:
    """Return the summary, and under `status topic` the details of such findings."""
    result = run_command(
        ["import", "--check", "--json", f"redis://{login}127.0.0.1:{port}", *words]
    )
    *findings, summary = map(json.loads, result.stdout.splitlines())
    assert result.exit_code == (0 if summary["fits"] else 1)
    for one in findings:
        name = f"{one['status']} {one['topic']}"
        summary[name] = summary.get(name, "") + one["detail"] + "\n"
    return summary


def fill(redis: RedisConnection) -> None:
    """Write a small and a large value of each type."""
    for name, count in (("small", 5), ("large", 12_000)):
        for number in range(0, count, 1000):
            texts = [f"{one:060}" for one in range(number, min(count, number + 1000))]
            pairs = " ".join(f"{int(text)} {text}" for text in texts)
            send(redis, f"RPUSH {name}:l {' '.join(texts)}", f"SADD {name}:s {' '.join(texts)}")
            send(redis, f"HSET {name}:h {pairs}", f"ZADD {name}:z {pairs}")
            send(redis, *(f"XADD {name}:x * field {text}" for text in texts))
    send(redis, "SET text value EX 9000", "SELECT 3", "SET other 1", "SELECT 0")


@every_server
def test_the_predicted_dataset_is_the_imported_one(redis: RedisConnection, port: int) -> None:
    fill(redis)
    redis.call(b"CONFIG", b"RESETSTAT")
    send(redis, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 10000")
    changes = re.findall(rb"changes_since_last_save:\d+", redis.call(b"INFO"))
    found = check(port)
    assert (found["fits"], found["keys"]) == (True, 12)
    assert re.findall(rb"changes_since_last_save:\d+", redis.call(b"INFO")) == changes
    sent = [one[3] for one in redis.call(b"SLOWLOG", b"GET", b"-1")]
    whole = [one for one in sent if one[0] in (b"DUMP", b"HGETALL", b"SMEMBERS") or b"-1" in one]
    assert {one[1][:5] for one in whole} == {b"small"}
    with serving() as address, Wire(address) as ours:
        assert run_command(["import", f"redis://127.0.0.1:{port}", "-n", address]).exit_code == 0
        (dataset,) = re.findall(rb"used_memory_dataset:(\d+)", ours.call("INFO", "memory"))
    assert found["dataset_bytes"] == pytest.approx(int(dataset), rel=0.001)
    assert found["resident_bytes"] < found["limit_bytes"]
    assert check(port, "--db", "3")["keys"] == 1


def test_no_profile_is_read(redis: RedisConnection, port: int, tmp_path: Path) -> None:
    environment = {"RAFTKV_PROFILE": str(tmp_path / "missing.toml")}
    result = run_command(["import", "--check", f"redis://127.0.0.1:{port}"], env=environment)
    assert (result.exit_code, result.stdout.splitlines()[-1]) == (0, "fits")


def test_values_beyond_the_limits_are_named(redis: RedisConnection, port: int) -> None:
    fill(redis)
    redis.call(b"SET", b"k" * 65_537, b"v")
    redis.call(b"SET", MARK + b"x", b"v")
    redis.call(b"SET", b"blob", TOO_LONG)
    redis.call(b"HSET", b"large:h", b"field", TOO_LONG)
    redis.call(b"RPUSH", b"large:l", TOO_LONG)
    for key in ("small:x", "large:x"):
        send(redis, f"XGROUP CREATE {key} g 0", f"XGROUP CREATECONSUMER {key} g {'c' * 1025}")
    send(redis, "SELECT 17", "SET high 1")
    told = check(port)["misfit values"]
    for pattern in (
        r"3 keys, such as (blob|large:.): .* raise limits.value_bytes_max",
        r"1 key, such as kkk.* raise limits.key_bytes_max",
        r"2 keys, such as \w+:x: .* raise limits.consumer_name_bytes_max",
        r"1 key, .* that raftkv reserves",
        r"database 17 has 1 key.* --db 17 --into NUMBER",
    ):
        assert re.search(pattern, told), told
    assert check(port, "--db", "17", "--into", "1")["fits"]


@redis_8
def test_commands_and_types_that_raftkv_lacks(redis: RedisConnection, port: int) -> None:
    send(redis, "BGREWRITEAOF", "REPLICAOF NO ONE", "CLUSTER LINKS", "INCREX")
    assert check(port)["fits"]
    send(redis, "ARSET cells 0 a", "XADD events IDMP producer one * field value")
    found = check(port)
    assert found["misfit commands"] == "raftkv lacks ARSET (1 call)\n"
    assert "such as cells: values of the type array" in found["misfit values"]
    assert "such as events: the ids of idempotent producers" in found["misfit values"]


@redis_8
def test_eviction_and_events_get_their_commands(redis: RedisConnection, port: int) -> None:
    send(redis, "SET a 1 EX 900", "CONFIG SET maxmemory 100mb notify-keyspace-events Ex")
    found = check(port)
    assert "CONFIG SET maxmemory 100mb" in found["todo eviction"]
    assert "CONFIG SET notify-keyspace-events 'xE'" in found["todo events"]
    for policy in ("allkeys-lfu", "volatile-lru"):
        send(redis, f"CONFIG SET maxmemory-policy {policy}")
        found = check(port)
        assert found["fits"]
        assert "raftkv cache add --db 0 --size 100mb" in found["todo eviction"]
    send(redis, "SET job 1", "CONFIG SET notify-keyspace-events Exo")
    found = check(port)
    assert "spares 1 key without a TTL" in found["misfit eviction"]
    assert "lacks the classes o;" in found["misfit events"]


@every_server
@pytest.mark.parametrize(
    ("rules", "topics"),
    [
        ("~* +@all -config", "events"),
        ("~* +@all -acl", "users"),
        ("~* +@all -info", "commands eviction"),
        ("~* +@all -memory", "values memory"),
        ("~* +@all -scan", "values memory"),
        ("~* +@all -select", "values memory"),
        ("~a* +@all", "values memory"),
        ("~* +@read", "commands values memory eviction events users"),
    ],
)
def test_what_is_hidden_is_never_fine(
    redis: RedisConnection, port: int, rules: str, topics: str
) -> None:
    send(redis, f"ACL SETUSER reader on >secret {rules}", "SADD s 1", "SELECT 1", "SET a 1")
    found = check(port, login="reader:secret@")
    assert not found["fits"]
    assert {name for name in found if "unchecked" in name} == {
        f"unchecked {topic}" for topic in topics.split()
    }
    assert not [topic for topic in topics.split() if f"ok {topic}" in found]


def test_users_that_cannot_be_copied(redis: RedisConnection, port: int) -> None:
    send(redis, "ACL SETUSER open on nopass", "ACL SETUSER shop on >secret")
    assert check(port)["misfit users"] == "open: it has no password, so it would be off\n"


def test_a_cluster_node_is_recognized(redis_server: str, port: int) -> None:
    settings = ["--cluster-enabled", "yes", "--cluster-port", str(free_port())]
    with running_redis(redis_server, *listening(port), *settings):
        assert "cannot be moved live" in check(port)["unchecked server"]


@pytest.mark.parametrize(
    "words",
    [
        ["--check", "dump.rdb"],
        ["--users", "dump.rdb"],
        ["--check", "--compare", "redis://127.0.0.1:1"],
        ["--users", "--db", "1", "--into", "0", "redis://127.0.0.1:1"],
    ],
)
def test_options_that_do_not_combine(words: list[str]) -> None:
    assert run_command(["import", *words]).exit_code == 2
