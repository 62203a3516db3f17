"""`raftkv import redis://...`: a running Redis is copied, and left as it was."""

from __future__ import annotations

import random
import re
import shutil
import subprocess
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from click.testing import Result

from raftkv.cli.terminal import echo_warning
from raftkv.errors import RaftKvError
from raftkv.migrate import redis_source
from raftkv.migrate.redis_source import RedisSource, parse_address
from tests.support.cli.rdb import LIBRARY
from tests.support.cli.runner import run_command
from tests.support.cluster.wire import Wire
from tests.support.differential.compare import restored
from tests.support.differential.redis_process import RedisConnection, running_redis
from tests.support.differential.values import stream_requests, value_requests
from tests.support.free_ports import free_port
from tests.support.server.serving import serving

pytestmark = pytest.mark.slow

PASSWORD = "p@ss:word/1"
KINDS = ("string", "list", "set", "hash", "zset")


@pytest.fixture(scope="module")
def port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def redis(redis_server: str, port: int) -> Iterator[RedisConnection]:
    with running_redis(redis_server, "--port", str(port), "--bind", "127.0.0.1") as connection:
        yield connection


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with serving() as given:
        yield given


@pytest.fixture
def ours(address: str) -> Iterator[Wire]:
    with Wire(address) as wire:
        wire.call("FLUSHALL")
        yield wire


@pytest.fixture
def filled(redis: RedisConnection) -> RedisConnection:
    """Keys of every type and of many sizes in database 0, and one in database 5."""
    redis.call(b"FLUSHALL")
    redis.call(b"CONFIG", b"SET", b"requirepass", b"")
    source = random.Random(4)
    for number in range(40):
        kind = KINDS[number % len(KINDS)]
        requests = stream_requests(source) if number % 9 == 8 else value_requests(source, kind)
        key = b"key %d" % number
        redis.pipeline([[key if word == b"k" else word for word in one] for one in requests])
        if number % 3 == 0:
            redis.call(b"PEXPIRE", key, b"90000000")
    redis.pipeline([[b"SET", b"small %d" % number, b"v"] for number in range(1500)])
    redis.pipeline([[b"SELECT", b"5"], [b"SET", b"other", b"x"], [b"SELECT", b"0"]])
    return redis


def run_import(port: int, address: str, *words: str, path: str = "", **options: Any) -> Result:
    target = f"redis://127.0.0.1:{port}{path}"
    return run_command(["import", target, "-n", address, *words], **options)


def check_copy(redis: RedisConnection, ours: Wire) -> None:
    keys = redis.call(b"KEYS", b"*")
    assert sorted(ours.call("KEYS", "*")) == sorted(keys)
    for key in keys:
        assert restored(ours.call("DUMP", key)) == restored(redis.call(b"DUMP", key)), key
        deadlines = ours.call("PEXPIRETIME", key), redis.call(b"PEXPIRETIME", key)
        assert abs(deadlines[0] - deadlines[1]) < 2000


def test_all_keys_are_copied(filled: RedisConnection, port: int, address: str, ours: Wire) -> None:
    result = run_import(port, address)
    assert result.exit_code == 0, result.stderr
    assert re.match(
        r"imported 1,541 keys \(string 1,5\d\d, .*\) in \S+ s, \S+ per second", result.stdout
    )
    check_copy(filled, ours)
    kept = run_import(port, address, "--keep-existing")
    assert (kept.stdout, kept.stderr) == ("imported 0 keys, 1,541 kept\n", "")
    ours.call("SELECT", "5")
    assert ours.call("GET", "other") == b"x"


def test_functions_come_with_all_databases(
    filled: RedisConnection, port: int, address: str, ours: Wire
) -> None:
    filled.call(b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY)
    try:
        ours.call("FUNCTION", "FLUSH")
        told = run_import(port, address, "--db", "5").stderr
        assert "function libraries: 1; import without --db to include them" in told
        assert run_import(port, address).stdout.endswith(", function libraries: 1\n")
        assert ours.call("FCALL", "one", "0") == 1
    finally:
        filled.call(b"FUNCTION", b"FLUSH")


def test_only_the_selected_database_is_imported(
    filled: RedisConnection, port: int, address: str, ours: Wire
) -> None:
    for words, path in ((["--db", "5"], ""), ([], "/5"), (["--db", "5"], "/5")):
        ours.call("FLUSHALL")
        result = run_import(port, address, "--into", "0", *words, path=path)
        assert result.stdout.startswith("imported 1 key (")
        assert "database 0 with 1540 keys; --db 0 imports it" in result.stderr
        assert ours.call("KEYS", "*") == [b"other"]
    result = run_import(port, address, "--db", "4", path="/5")
    assert (result.exit_code, "--db 4 conflicts with /5" in result.stderr) == (2, True)
    result = run_import(port, address, "--db", "99", "--into", "0")
    assert (result.exit_code, "SELECT: ERR DB index is out of range" in result.stderr) == (1, True)


def test_a_password_comes_with_the_address_or_from_the_environment(
    filled: RedisConnection, port: int, address: str, ours: Wire
) -> None:
    filled.call(b"CONFIG", b"SET", b"requirepass", PASSWORD.encode())
    try:
        quoted = quote(PASSWORD, safe="")
        for entry in (f":{quoted}@", f"default:{quoted}@"):
            source = f"redis://{entry}127.0.0.1:{port}/5"
            assert run_command(["import", source, "-n", address]).exit_code == 0
        given = {"REDISCLI_AUTH": PASSWORD}
        assert run_import(port, address, path="/5", env=given).exit_code == 0
        assert "NOAUTH" in run_import(port, address).stderr
        wrong = run_command(["import", f"redis://:no-{quoted}@127.0.0.1:{port}", "-n", address])
        assert (wrong.exit_code, "WRONGPASS" in wrong.stderr) == (1, True)
        assert "no-" not in wrong.output
    finally:
        filled.call(b"CONFIG", b"SET", b"requirepass", b"")


def keys_from(
    port: int, offset: int, most: int, database: int | None
) -> tuple[int, set[tuple[int, bytes]]]:
    """Read some groups; return the place behind them, and the keys with their databases."""
    source = RedisSource(
        parse_address(f"redis://127.0.0.1:{port}", echo_warning), offset=offset, database=database
    )
    groups = list(islice(source.groups(), most))
    source.close()
    return groups[-1][0], {(record.database, record.key) for _, group in groups for record in group}


@pytest.mark.parametrize("database", [None, 0])
def test_an_interrupted_copy_goes_on(
    filled: RedisConnection,
    port: int,
    address: str,
    monkeypatch: pytest.MonkeyPatch,
    database: int | None,
) -> None:
    monkeypatch.setattr(redis_source, "BATCH_KEYS", 100)
    _, every = keys_from(port, 0, 10_000, database)
    assert len(every) == (1541 if database is None else 1540)
    for most in (1, 5, 20, 40):
        place, first = keys_from(port, 0, most, database)
        _, rest = keys_from(port, place, 10_000, database)
        assert first | rest == every
        assert len(rest) < len(every) or not place
    with pytest.raises(RaftKvError, match="was restarted, or --offset"):
        keys_from(port, place ^ 1, 1, database)
    assert run_import(port, address, "--offset", str(place)).exit_code == 0


def test_a_user_who_may_only_read_is_enough(filled, port, address, ours):
    filled.call(*b"ACL SETUSER reader reset on >pw ~* +@read".split())
    url = f"redis://reader:pw@127.0.0.1:{port}"
    one = run_command(["import", f"{url}/0", "-n", address])
    assert (one.exit_code, one.stderr, ours.call("DBSIZE")) == (0, "", 1540)
    assert abs(ours.call("PEXPIRETIME", "key 0") - filled.call(b"PEXPIRETIME", b"key 0")) < 60_000
    every = run_command(["import", url, "-n", address])
    assert (every.exit_code, "databases other than 0, if there" in every.stderr) == (1, True)
    filled.call(*b"ACL SETUSER reader +select +function|dump".split())
    every = run_command(["import", url, "-n", address])
    assert (every.exit_code, every.stdout[:19]) == (0, "imported 1,541 keys")
    filled.call(*b"ACL SETUSER reader resetkeys ~small* +info".split())
    some = run_command(["import", f"{url}/0", "-n", address])
    assert (some.exit_code, some.stdout[:19]) == (1, "imported 1,500 keys")
    assert "keys that the user of the source may not read" in some.stderr


@pytest.mark.parametrize("user", ["", "reader:pw@"])
def test_a_replica_that_never_synchronized_is_refused(redis_server, address, ours, user):
    port = free_port()
    settings = ("--port", str(port), "--bind", "127.0.0.1")
    with running_redis(redis_server, *settings) as replica:
        replica.call(*b"ACL SETUSER reader on >pw ~* +@read".split())
        if not user:
            replica.call(b"SET", b"k", b"stale")
        replica.call(b"REPLICAOF", b"127.0.0.1", b"%d" % free_port())
        ours.call("SET", "k", "precious")
        result = run_command(["import", f"redis://{user}127.0.0.1:{port}", "-n", address])
    assert (result.exit_code, "has not synchronized" in result.stderr) == (1, True)
    assert ours.call("GET", "k") == b"precious"


def test_a_dump_may_come_from_redis_cli(filled, redis_server, port, address, ours):
    filled.call(b"CONFIG", b"SET", b"repl-diskless-sync-delay", b"0")
    program = str(Path(shutil.which(redis_server)).with_name("redis-cli"))
    dump = subprocess.run([program, "-p", str(port), "--rdb", "-"], capture_output=True, check=True)
    result = run_command(["import", "-n", address], input=dump.stdout)
    assert (result.exit_code, result.stderr, ours.call("DBSIZE")) == (0, "", 1540)


def test_an_append_only_directory_gives_what_redis_has(redis_server, address, ours, tmp_path):
    settings = ("--dir", str(tmp_path), "--appendonly", "yes", "--appendfsync", "always")
    with running_redis(redis_server, *settings, "--aof-timestamp-enabled", "yes") as redis:
        source = random.Random(5)
        for number in range(30):
            kind = KINDS[number % len(KINDS)]
            requests = stream_requests(source) if number % 6 == 5 else value_requests(source, kind)
            key = b"key %d" % number
            named = [[key if word == b"k" else word for word in one] for one in requests]
            redis.pipeline(
                [[b"MULTI"], *named, [b"PEXPIRE", key, b"1"], [b"PERSIST", key], [b"EXEC"]]
            )
        for _ in range(2):
            result = run_command(["import", str(tmp_path / "appendonlydir"), "-n", address])
            assert (result.exit_code, result.stderr) == (0, "")
        assert sorted(ours.call("KEYS", "*")) == sorted(redis.call(b"KEYS", b"*"))
        for key in redis.call(b"KEYS", b"*"):
            if ours.call("TYPE", key) in ("stream", b"stream"):
                assert ours.call("XRANGE", key, "-", "+") == redis.call(b"XRANGE", key, b"-", b"+")
            else:
                assert restored(ours.call("DUMP", key)) == restored(redis.call(b"DUMP", key)), key


def test_a_redis_that_is_not_there_is_named(port: int, address: str) -> None:
    result = run_command(["import", "redis://127.0.0.1:1", "-n", address])
    assert (result.exit_code, "127.0.0.1:1: Connection refused" in result.stderr) == (1, True)
    for wrong in ("redis://", "redis://h/x", "redis://h?db=x", "redis://h:99999"):
        assert run_command(["import", wrong, "-n", address]).exit_code == 2, wrong
