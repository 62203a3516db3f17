"""All keys out of a cluster and into another, with our commands and with redis-cli."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv import Client
from raftkv.client.protocol import encode_request
from raftkv.migrate.jsonl import PART_ELEMENTS
from tests.support.cli.process import raftkv
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.programs import require_tool

pytestmark = pytest.mark.slow

MANY = PART_ELEMENTS * 3 + 7

cluster = shared_cluster(*PATIENT, started=True)


@pytest.fixture
def client(cluster: RealCluster) -> Iterator[Client[bytes]]:
    with Client(cluster.addresses, deadline_s=30) as client:
        client.flushall()
        yield client


def fill(client: Client[bytes]) -> None:
    """Write keys of every kind, small and large, mortal and not."""
    client.mset({b"k%d" % number: b"v%d" % number for number in range(1500)})
    client.set(b"\x00\xff\r\n", b"\xfe" * 3000, px=50_000_000)
    client.set("huge", b"x" * 3_000_000)
    client.hset("hash", {"field": "value", b"\xff": b"\xfe"})
    client.pexpire("hash", 40_000_000)
    client.rpush("list", "a", "b", "a")
    client.sadd("set", "a", b"\xff")
    client.zadd("zset", {"a": 1.5, "b": float("inf"), "c": float("-inf"), "d": 0.1 + 0.2})
    for first in range(0, MANY, 500):
        numbers = range(first, min(first + 500, MANY))
        client.rpush("long list", *[b"element %d" % number for number in numbers])
        client.sadd("large set", *[b"element %d" % number for number in numbers])
        client.hset("large hash", {b"field %d" % number: b"%d" % number for number in numbers})
        client.zadd("large zset", {b"element %d" % number: number / 7 for number in numbers})
    client.pexpire("long list", 40_000_000)
    client.rpush("list of large", *[b"%d" % number * 1000 for number in range(900)])


def fill_streams(client: Client[bytes]) -> None:
    """Write streams with groups, of which one is empty and one large."""
    add = "for n = 1, 1299 do redis.call('XADD', KEYS[1], n, 'field', n, unpack(ARGV)) end"
    client.execute("EVAL", add, 1, "stream", b"\xff", b"\xfe")
    client.execute("XGROUP", "CREATE", "stream", "group", "0")
    client.execute("XREADGROUP", "GROUP", "group", "one", "COUNT", 700, "STREAMS", "stream", ">")
    client.execute("XREADGROUP", "GROUP", "group", "two", "COUNT", 2, "STREAMS", "stream", ">")
    client.execute("XACK", "stream", "group", "1", "2")
    client.execute("XDEL", "stream", "1299")
    client.execute("XGROUP", "CREATE", "empty", "group", "$", "MKSTREAM")
    client.pexpire("empty", 40_000_000)


def whole_streams(client: Client[bytes]) -> list[Any]:
    """Return what must come back of them; not how long ago something was."""
    return [
        [
            client.execute("XRANGE", key, "-", "+"),
            client.execute("XINFO", "STREAM", key),
            client.execute("XINFO", "GROUPS", key),
            client.execute("XPENDING", key, "group"),
            [(*one[:2], one[3]) for one in client.execute("XPENDING", key, "group", "-", "+", 999)],
            client.pexpiretime(key),
        ]
        for key in ("stream", "empty")
    ]


@pytest.mark.long_except("resp")
@pytest.mark.parametrize("ending", ["jsonl", "resp"])
def test_streams_come_back_with_their_groups(
    cluster: RealCluster, client: Client[bytes], tmp_path: Path, ending: str
) -> None:
    fill_streams(client)
    before = whole_streams(client)
    nodes = ",".join(cluster.addresses)
    file = tmp_path / f"streams.{ending}"
    code, output, errors = raftkv("export", str(file), nodes=nodes)
    assert (code, output) == (0, "exported 2 keys\n")
    assert errors == "warning: this format does not keep the idle times of stream consumers\n"
    client.flushall()
    for _ in range(2):
        code, _, errors = raftkv("import", str(file), nodes=nodes)
        assert code == 0, errors
        assert whole_streams(client) == before


READS = {
    "string": ("GET",), "hash": ("HGETALL",), "set": ("SMEMBERS",),
    "list": ("LRANGE", 0, -1), "zset": ("ZRANGE", 0, -1, "WITHSCORES"),
}  # fmt: skip


def whole(client: Client[bytes]) -> dict[bytes, Any]:
    """Return everything that is in the cluster, deadlines included."""
    keys = list(client.scan_iter(count=1000))
    pipeline = client.pipeline()
    for key in keys:
        pipeline.type(key).pexpiretime(key)
    facts = pipeline.execute()
    for key, kind in zip(keys, facts[::2], strict=True):
        name, *rest = READS[kind]
        pipeline.command(name, key, *rest)
    values = pipeline.execute()
    return {
        key: (kind, sorted(value) if kind == "set" else value, deadline)
        for key, kind, deadline, value in zip(keys, facts[::2], facts[1::2], values, strict=True)
    }


@pytest.mark.long_except("jsonl")
@pytest.mark.parametrize("ending", ["jsonl", "resp"])
def test_all_keys_survive_an_export_and_import(
    cluster: RealCluster, client: Client[bytes], tmp_path: Path, ending: str
) -> None:
    fill(client)
    before = whole(client)
    nodes = ",".join(cluster.addresses)
    file = tmp_path / f"keys.{ending}"
    code, output, errors = raftkv("export", str(file), nodes=nodes)
    assert (code, output, errors) == (0, f"exported {len(before):,} keys\n", "")
    client.flushall()
    # Other things are in the way, of other types.
    client.rpush("k1", "in the way")
    client.set("long list", "in the way")
    for _ in range(2):  # it may be repeated
        code, output, errors = raftkv("import", str(file), nodes=nodes)
        assert code == 0, errors
        assert output.startswith("imported ")
        assert whole(client) == before


@pytest.mark.parametrize("ending", ["jsonl", "resp"])
def test_fields_keep_their_times_to_live(
    cluster: RealCluster, client: Client[bytes], tmp_path: Path, ending: str
) -> None:
    nodes, file = ",".join(cluster.addresses), str(tmp_path / f"hashes.{ending}")
    for key, count in (("small", 3), ("large", 2500)):
        client.hset(key, {f"f{number}": "v" for number in range(count)})
        assert client.execute("HPEXPIRE", key, 100_000, "FIELDS", 2, "f0", "f2") == [1, 1]
    assert raftkv("export", file, nodes=nodes)[0] == 0
    client.flushall()
    assert raftkv("import", file, nodes=nodes)[0] == 0
    for key, count in (("small", 3), ("large", 2500)):
        assert client.hlen(key) == count
        times = client.execute("HPTTL", key, "FIELDS", 3, "f0", "f1", "f2")
        assert [time > 50_000 for time in times] == [True, False, True]


def test_the_keys_of_all_databases_come_back(
    cluster: RealCluster, client: Client[bytes], tmp_path: Path
) -> None:
    file = str(tmp_path / "all.jsonl")
    address = cluster.wait_for_leader().client
    with Client(f"redis://{address}/3") as third:
        client.mset({f"k{number}": "0" for number in range(700)})
        third.mset({f"k{number}": "3" for number in range(700)})
        nodes = ",".join(cluster.addresses)
        assert raftkv("export", file, nodes=nodes)[0] == 0
        client.flushall()
        assert third.dbsize() == 0
        assert raftkv("import", file, nodes=nodes)[0] == 0
        assert (client.dbsize(), third.dbsize()) == (700, 700)
        assert (client.get("k5"), third.get("k5")) == (b"0", b"3")


@pytest.mark.long  # repeats tests/integration/cli/test_export.py
def test_redis_cli_takes_an_export(
    cluster: RealCluster, client: Client[bytes], tmp_path: Path
) -> None:
    redis_cli = require_tool("redis-cli")
    fill(client)
    before = whole(client)
    file = tmp_path / "keys.resp"
    assert raftkv("export", str(file), nodes=",".join(cluster.addresses))[0] == 0
    client.flushall()
    port = cluster.wait_for_leader().client.rpartition(":")[2]
    with file.open("rb") as stream:
        result = subprocess.run(
            [redis_cli, "-p", port, "--pipe"],
            stdin=stream, capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip
    assert result.returncode == 0, result.stdout + result.stderr
    assert "errors: 0" in result.stdout
    assert whole(client) == before


def test_existing_keys_can_be_kept(
    cluster: RealCluster, client: Client[bytes], tmp_path: Path
) -> None:
    nodes = ",".join(cluster.addresses)
    client.rpush("list", "old")
    client.set("string", "old")
    client.sadd("set", "old")
    file = tmp_path / "keys.jsonl"
    assert raftkv("export", str(file), nodes=nodes)[0] == 0
    client.delete("list", "string", "set")
    client.rpush("list", "new")
    client.set("string", "new")
    code, output, _ = raftkv("import", str(file), "--keep-existing", "--json", nodes=nodes)
    counts = {"done": 1, "kept": 2, "expired": 0, "empty": 0, "failed": 0}
    assert (code, json.loads(output)) == (0, counts)
    assert client.get("string") == b"new"
    assert client.lrange("list", 0, -1) == [b"new"]
    assert client.smembers("set") == {b"old"}
    assert client.dbsize() == 3


def test_an_expired_key_is_not_imported(
    cluster: RealCluster, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "keys.jsonl"
    file.write_text(
        '{"key": "s", "type": "string", "value": "x", "expires_at_ms": 1000}\n'
        '{"key": "l", "type": "list", "value": ["x"], "expires_at_ms": 1000}\n'
    )
    client.rpush("l", "older")
    client.set("s", "older")
    assert raftkv("import", str(file), nodes=",".join(cluster.addresses))[0] == 0
    assert client.keys() == []


def test_a_resp_file_is_imported(cluster: RealCluster, client: Client[bytes], tmp_path: Path):
    file = tmp_path / "counts.resp"
    file.write_bytes(
        encode_request((b"INCR", b"n")) * 2000 + encode_request((b"APPEND", b"t", b"x"))
    )
    code, output, _ = raftkv("import", str(file), nodes=",".join(cluster.addresses))
    assert (code, output) == (0, "imported 2,001 commands\n")
    assert client.get("n") == b"2000"


def test_commands_take_effect_once_when_the_leader_is_killed(
    cluster: RealCluster, client: Client[bytes], tmp_path: Path
) -> None:
    count = 20_000
    file = tmp_path / "counts.resp"
    file.write_bytes(encode_request((b"INCR", b"n")) * count)
    nodes = ",".join(cluster.addresses)
    leader = cluster.wait_for_leader()
    program = [sys.executable, "-m", "raftkv", "import", str(file), "-n", nodes, "--deadline", "60"]
    with subprocess.Popen(program, stdout=subprocess.PIPE, text=True) as process:
        cluster.wait_until(lambda: int(client.get("n") or 0) > 1000, "nothing is imported")
        leader.kill()
        output, _ = process.communicate(timeout=120)
    assert (process.returncode, output) == (0, f"imported {count:,} commands\n")
    assert client.get("n") == b"%d" % count
    leader.start()
