"""`raftkv import --compare` finds every difference, and says "equal" only if it saw everything."""

from __future__ import annotations

import gzip
import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from click.testing import Result

from raftkv.migrate.compare import cluster_reader
from tests.support.cli import rdb
from tests.support.cli.runner import run_command
from tests.support.cluster.wire import Wire
from tests.support.differential.redis_process import RedisConnection, running_redis
from tests.support.differential.values import stream_requests, value_requests
from tests.support.free_ports import free_port
from tests.support.programs import require_redis_7_4
from tests.support.server.serving import serving

pytestmark = pytest.mark.slow

FAR = 1 << 42
STREAM = "XADD k 1 f v; XADD k 2 f v; XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT 1 STREAMS k >"
# How a key is made, how the cluster's copy is then changed, and what the comparison says.
CHANGES = [
    ("SET k 1", "DEL k", "missing"),
    ("PING", "SET k 1", "extra"),
    ("SADD k a", "DEL k; RPUSH k a", "type"),
    ("SET k 1", "SET k 01", "value"),
    ("SET k ab", "SET k ac", "value"),
    ("RPUSH k a b", "LMOVE k k LEFT RIGHT", "value"),
    ("SADD k 1 2", "SADD k 3", "value"),
    ("SADD k a b", "SREM k a; SADD k a", None),
    ("HSET k f v g w", "HSET k g v", "value"),
    ("ZADD k 0.1 a inf b", "ZADD k 0.10000000000000002 a", "value"),
    ("PFADD k a; PFCOUNT k", "DEL k; PFADD k a", None),
    ("PFADD k a; PFDEBUG TODENSE k", "DEL k; PFADD k a", None),
    ("PFADD k a", "PFADD k b", "value"),
    (f"SET k v PXAT {FAR}", "PERSIST k", "expiry"),
    (f"SET k v PXAT {FAR}", f"PEXPIREAT k {FAR + 60_000}", "expiry"),
    (f"HSET k f v; HPEXPIREAT k {FAR} FIELDS 1 f", "HPERSIST k FIELDS 1 f", "expiry"),
    (f"HSET k f v; HPEXPIREAT k {FAR} FIELDS 1 f", f"HPEXPIREAT k {FAR + 9} FIELDS 1 f", None),
    ("XADD k 18446744073709551615-18446744073709551615 f v", "PING", None),
    (STREAM, "XDEL k 2", "value"),
    (STREAM, "XSETID k 9", "value"),
    (STREAM, "XGROUP DESTROY k g", "groups"),
    (STREAM, "XGROUP SETID k g 2", "groups"),
    (STREAM, "XGROUP CREATECONSUMER k g d", "groups"),
    (STREAM, "XACK k g 1", "groups"),
    (STREAM, "XCLAIM k g c 0 1 RETRYCOUNT 7", "groups"),
    (STREAM, "XCLAIM k g c 0 1 IDLE 90000 JUSTID", None),
]


class Pair(NamedTuple):
    redis: RedisConnection
    url: str
    ours: Wire
    address: str

    def run(self, *words: str, **options: Any) -> Result:
        return run_command([*words, "-n", self.address], catch_exceptions=False, **options)

    def compare(self, *words: str, **options: Any) -> tuple[dict[str, str], dict[str, Any]]:
        """Return the outcome of each listed name, and the summary."""
        result = self.run("import", "--compare", "--json", *words, **options)
        assert result.stdout, result.stderr
        *rows, summary = map(json.loads, result.stdout.splitlines())
        assert result.exit_code == (not summary["matches"]) == bool(rows or summary["not_compared"])
        return {row.get("key", row.get("library")): row["difference"] for row in rows}, summary

    def is_equal(self, *words: str, **options: Any) -> bool:
        return self.compare(*words, **options)[1]["matches"]


def send(server: RedisConnection | Wire, commands: str, key: str = "k") -> None:
    for command in commands.split(";"):
        server.call(*((key if word == "k" else word).encode() for word in command.split()))


@pytest.fixture(scope="module")
def servers() -> Iterator[Pair]:
    port = free_port()
    with (
        running_redis(require_redis_7_4(), "--port", str(port), "--bind", "127.0.0.1") as redis,
        serving() as address,
        Wire(address) as wire,
    ):
        yield Pair(redis, f"redis://127.0.0.1:{port}", wire, address)


@pytest.fixture
def pair(servers: Pair) -> Pair:
    for server in (servers.redis, servers.ours):
        send(server, "SELECT 0; FLUSHALL; FUNCTION FLUSH")
    return servers


@pytest.mark.parametrize("in_pages", [False, True])
def test_each_difference_is_reported(pair: Pair, in_pages: bool, monkeypatch: pytest.MonkeyPatch):
    if in_pages:
        monkeypatch.setattr(cluster_reader, "_PAGE_BYTES", 1)
    for number, (commands, _, _) in enumerate(CHANGES):
        send(pair.redis, commands, str(number))
    pair.run("import", pair.url)
    assert pair.compare(pair.url)[0] == {}
    for number, (_, commands, _) in enumerate(CHANGES):
        send(pair.ours, commands, str(number))
    expected = {str(number): one[2] for number, one in enumerate(CHANGES) if one[2]}
    assert pair.compare(pair.url)[0] == expected
    assert len(pair.compare(pair.url, "--tolerance-ms", "600000")[0]) == len(expected) - 1
    assert pair.compare(pair.url, "--keep-existing")[0] == {"0": "missing"}


def test_random_values_equal_their_copies(pair: Pair, tmp_path: Path) -> None:
    source = random.Random(7)
    for number, kind in enumerate(["string", "list", "set", "hash", "zset", "stream"] * 5):
        requests = stream_requests(source) if kind == "stream" else value_requests(source, kind)
        key = b"\xff%d" % number
        send(pair.redis, f"SELECT {number % 4}")
        pair.redis.pipeline([[key if word == b"k" else word for word in one] for one in requests])
    pair.redis.call(b"FUNCTION", b"LOAD", rdb.LIBRARY)
    pair.run("import", pair.url)
    assert pair.is_equal(pair.url)
    unnamed = pair.run("export", str(tmp_path / "unnamed.rdb"), "--consistency", "key")
    assert unnamed.exit_code == 1
    assert "a stream whose encoding depends on the server's release" in unnamed.stderr
    for name, *options in (
        ["a.jsonl"],
        ["a.resp"],
        ["a.rdb", "--rdb-for", "redis-7.0"],
        ["b.rdb", "--rdb-for", "valkey-9.1"],
    ):
        result = pair.run("export", str(tmp_path / name), "--consistency", "key", *options)
        assert result.exit_code == 0, result.stderr
        assert pair.compare(str(tmp_path / name))[0] == {}, name


def test_the_text_names_keys_and_libraries(pair: Pair) -> None:
    pair.redis.call(b"SET", b"\xff\n", b"secret")
    pair.redis.call(b"FUNCTION", b"LOAD", rdb.LIBRARY)
    pair.ours.call("FUNCTION", "LOAD", rdb.LIBRARY + b" ")
    send(pair.ours, "SELECT 9; SET k v")
    assert pair.run("import", "--compare", pair.url).stdout.splitlines() == [
        r'missing   db 0 "\xff\x0a": only in the source',
        'extra     db 9 "k": only in the cluster',
        'value     library "lib": the code differs',
        "different: 2 keys (missing 1, extra 1), function libraries: 1 (value 1)",
    ]


def test_compare_can_be_limited_to_one_database(pair: Pair) -> None:
    send(pair.redis, "SET a 1; SELECT 3; SET k v")
    send(pair.ours, "SET k v; SELECT 3; SET b 1")
    pair.ours.call("FUNCTION", "LOAD", rdb.LIBRARY)
    assert pair.is_equal(pair.url, "--db", "3", "--into", "0")
    assert pair.compare(pair.url + "/3")[0] == {"k": "missing", "b": "extra"}


@pytest.mark.parametrize(
    ("rules", "listed", "gap"),
    [
        ("%R~* +@read +select +function|dump", {}, ""),
        ("%R~* +@read +select", {}, "function libraries"),
        ("%R~* +@all -scan", {}, "only the cluster has"),
        ("%R~a %R~b +@all", {}, ""),
        ("%R~a +@all", {"b": "unchecked"}, "may not read"),
    ],
)
def test_compare_reports_gaps_due_to_acls(pair: Pair, rules: str, listed: dict[str, str], gap: str):
    for server in (pair.redis, pair.ours):
        send(server, f"SET a 1; SELECT 1; SET b 1; ACL SETUSER ann reset on >pw {rules}")
    found, summary = pair.compare(pair.url, "--user", "ann", env={"RAFTKV_PASSWORD": "pw"})
    assert (found, summary["complete"]) == (listed, not gap)
    assert gap in "".join(summary["not_compared"])


def test_keys_that_the_source_acl_hides_are_not_reported_as_extra(pair: Pair) -> None:
    for server in (pair.redis, pair.ours):
        send(server, "MSET a 1 b 1; ACL SETUSER ann reset on >pw ~a +@read +info")
        server.call(b"FUNCTION", b"LOAD", rdb.LIBRARY)
    assert pair.compare(pair.url.replace("//", "//ann:pw@"))[0] == {"b": "unchecked"}
    send(pair.ours, "SELECT 2; MSET a 1 b 1")
    found, summary = pair.compare(f"redis://ann:pw@{pair.address}/0", "--into", "2")
    assert (found, summary["complete"]) == ({}, False)
    send(pair.ours, "FLUSHDB; SELECT 1; SET c 1")
    send(pair.redis, "SELECT 1; SET c 1; ACL SETUSER ann -info ~*")
    found, summary = pair.compare(pair.url.replace("//", "//ann:pw@"))
    assert (found, summary["complete"]) == ({}, False)


def test_a_cluster_node_answers_for_its_slots(pair: Pair, tmp_path: Path) -> None:
    port = free_port()
    options = f"--port {port} --bind 127.0.0.1 --cluster-enabled yes --cluster-port {free_port()}"
    config = "--cluster-config-file", str(tmp_path / "nodes.conf")
    with running_redis(require_redis_7_4(), *options.split(), *config) as node:
        send(node, "CLUSTER ADDSLOTSRANGE 0 8000")
        send(pair.ours, "MSET a 15495 b 3300")
        assert pair.compare(f"redis://127.0.0.1:{port}")[0] == {"b": "extra"}


LINE = b'{"key": "k", "type": "string", "value": "v"}\n'
RDB = rdb.file_of(rdb.entry(b"k", rdb.string(b"v")), rdb.entry(b"old", rdb.string(b""), 5))
FILES = {
    "a.rdb": RDB,
    "a.rdb.gz": gzip.compress(RDB),
    "a.aof": RDB + rdb.log_of("SET b 1", "DEL b"),
    "a.resp": rdb.log_of("SET b 1", "FLUSHALL", "APPEND k v"),
    "utf16.jsonl": LINE.decode().encode("utf-16"),
    "repeated.jsonl": LINE.replace(b'"v"', b'"w"') + LINE.replace(b'"k"', b'"b"') * 600 + LINE
    + b'{"key": "b", "type": "list", "value": []}',
    "etcd.json": b'{"kvs": [{"key": "aw==", "value": "dg=="}]}',
    "consul.json": b'[{"key": "k", "flags": 0, "value": "dg=="}]',
}  # fmt: skip


@pytest.mark.parametrize("name", FILES)
def test_a_file_is_compared_without_being_imported(pair: Pair, tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    path.write_bytes(FILES[name])
    send(pair.ours, "SET b 1")
    assert pair.compare(str(path))[0] == {"k": "missing", "b": "extra"}
    assert pair.ours.call("KEYS", "*") == [b"b"]
    send(pair.ours, "DEL b; SET k v")
    assert pair.is_equal(str(path))


@pytest.mark.parametrize(
    "data",
    [
        RDB[:-3],
        RDB + rdb.log_of("DEL k"),
        rdb.file_of(rdb.entry(b"k", rdb.OF_A_MODULE)),
        rdb.file_of(*(rdb.database(db, rdb.entry(b"k", rdb.string(b"v"))) for db in (0, 16))),
        rdb.log_of("SET k v", "MULTI"),
        rdb.log_of("SET k v", "BF.ADD j 1"),
        LINE + b'{"key": "b", "type": "list", "value": [], "more": true}',
        b'{"kvs": [{"key": "aw==", "value": "dg==", "lease": 7}]}',
    ],
    ids=["cut", "tail", "module", "database", "transaction", "command", "part", "lease"],
)
def test_an_incomplete_comparison_exits_1(pair: Pair, data: bytes) -> None:
    send(pair.ours, "SET k v")
    result = pair.run("import", "--compare", input=data)
    assert result.exit_code == 1
    assert "error" in result.stderr or result.stdout.splitlines()[-1].startswith("incomplete")


@pytest.mark.parametrize(
    "words", ["--compare --offset 1", "--tolerance-ms 1", "--compare a.incr.aof"]
)
def test_invalid_compare_options_exit_2(pair: Pair, words: str) -> None:
    assert pair.run("import", *words.split()).exit_code == 2


def test_a_comparison_of_the_cluster_with_itself_is_refused(pair: Pair) -> None:
    itself = f"redis://{pair.address.replace('127.0.0.1', 'localhost')}"
    for words, is_itself in (
        ([itself], True), ([f"{itself}/1", "--into", "1"], True),
        ([f"{itself}/1", "--into", "2"], False), ([pair.url], False),
    ):  # fmt: skip
        result = pair.run("import", "--compare", *words)
        assert result.exit_code == (2 if is_itself else 0)
        assert ("with itself" in result.stderr) == is_itself
