"""`raftkv import` of a file that Redis has saved, against the real front-end and store."""

from __future__ import annotations

import gzip
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import Result

from raftkv import Client
from raftkv.client.protocol import encode_request
from raftkv.migrate import rdb_file, redis_importer
from tests.support.cli.rdb import (
    DEADLINE_MS,
    EVERYTHING,
    FUNCTION,
    LIBRARY,
    MODULE_DATA,
    OF_A_MODULE,
    database,
    document,
    entry,
    file_of,
    string,
)
from tests.support.cli.runner import run_command
from tests.support.kv.redis_payloads import PAYLOADS
from tests.support.server.serving import serving


def dumps_of(client: Client[bytes]) -> dict[bytes, bytes]:
    return {key: client.execute("DUMP", key) for key in client.scan_iter()}


def without_rate(text: str) -> str:
    return re.sub(r"in [\d.]+ s, [\d,]+ per second", "in S", text)


def test_a_file_is_known_by_its_content(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "saved"
    file.write_bytes(EVERYTHING)
    result = run_command(["import", str(file), "-n", address])
    assert without_rate(result.stdout) == (
        "imported 27 keys (string 6, set 5, hash 5, list 4, zset 4, stream 3) in S, "
        "function libraries: 1\n"
    )
    assert "such as module: values of Redis modules" in result.stderr
    assert (result.exit_code, client.dbsize()) == (1, len(PAYLOADS))
    assert client.get("an integer of 8 bits") == b"-123"
    assert client.execute("FCALL", "one", 0) == 1


def test_keys_stay_in_their_databases(
    address: str, client: Client[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "dump.rdb"
    file.write_bytes(EVERYTHING)
    with Client(f"redis://{address}/3") as third:
        for whole_bytes_max in (redis_importer._WHOLE_BYTES_MAX_DEFAULT, 0):
            monkeypatch.setattr(redis_importer, "_WHOLE_BYTES_MAX_DEFAULT", whole_bytes_max)
            run_command(["import", str(file), "-n", address])
            assert sorted(third.scan_iter()) == [b"hash", b"mortal", b"used"]
            assert third.pexpiretime("mortal") == 1 << 45
            assert third.execute("HPEXPIRETIME", "hash", "FIELDS", 2, "f", "g") == [DEADLINE_MS, -1]
            third.flushdb()


def test_one_database_is_taken_when_it_is_named(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "dump.rdb"
    file.write_bytes(EVERYTHING)

    def run(*words: str) -> Result:
        return run_command(["import", str(file), "-n", address, *words])

    result = run("--db", "3", "--into", "0", "--json")
    counts = json.loads(result.stdout)
    assert result.exit_code == 1
    assert (counts["done"], counts["databases"]) == (3, {"0": len(PAYLOADS)})
    assert counts["types"] == {"string": 2, "hash": 1}
    assert (counts["left_out"], counts["functions"]) == ({"values of Redis modules": 1}, 1)
    assert client.pexpiretime("mortal") == 1 << 45
    client.flushall()
    assert (run("--db", "3").exit_code, client.dbsize()) == (1, 0)
    assert "--into requires a source database" in run("--into", "3").stderr
    assert "choose a target for database 16" in run("--db", "16").stderr
    file.write_text('{"key": "k", "type": "string", "value": "v"}')
    assert "--db and --into require" in run("--db", "3").stderr


def test_libraries_of_functions_replace_those_of_their_name(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "dump.rdb"
    client.execute("FUNCTION", "FLUSH")
    client.execute("FUNCTION", "LOAD", LIBRARY.replace(b"return 1", b"return 2"))
    file.write_bytes(file_of(FUNCTION))
    kept = run_command(["import", str(file), "-n", address, "--keep-existing"])
    assert (kept.exit_code, client.execute("FCALL", "one", 0)) == (0, 2)
    assert run_command(["import", str(file), "-n", address]).exit_code == 0
    assert client.execute("FCALL", "one", 0) == 1
    file.write_bytes(file_of(FUNCTION.replace(b"name=lib", b"name=two")))
    refused = run_command(["import", str(file), "-n", address])
    assert refused.exit_code == 1
    assert "#!lua name=two: ERR Function one already exists" in refused.stderr


def test_a_hash_of_which_no_field_is_left_is_counted_as_expired(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "dump.rdb"
    dead = b"\x18" + (5).to_bytes(8, "little") + b"\x01\x01\x01f\x01v"
    file.write_bytes(file_of(database(0, entry(b"dead", dead))))
    result = run_command(["import", str(file), "-n", address])
    assert (result.stdout, client.dbsize()) == ("imported 0 keys, 1 expired\n", 0)


def test_existing_and_dead_keys_are_counted(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "dump.rdb"
    dead = [entry(b"dead", string(b"x"), 1000), entry(b"dead list", PAYLOADS["a plain list"], 1000)]
    alive = [entry(b"a", string(b"new")), entry(b"b", PAYLOADS["a plain list"])]
    file.write_bytes(file_of(database(0, *dead, *alive)))
    client.mset({"a": "old", "b": "old", "dead": "old", "dead list": "old"})
    kept = run_command(["import", str(file), "-n", address, "--keep-existing"])
    assert (kept.stdout, client.get("b")) == ("imported 0 keys, 4 kept\n", b"old")
    assert "imported 2 keys, 2 expired" in run_command(["import", str(file), "-n", address]).stdout
    assert (sorted(client.keys()), client.get("a")) == ([b"a", b"b"], b"new")


def test_large_values_go_in_parts_and_are_the_same(
    address: str, client: Client[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "dump.rdb"
    values = [entry(name.encode(), body, 1 << 45) for name, body in PAYLOADS.items()]
    file.write_bytes(file_of(database(0, *values)))
    assert run_command(["import", str(file), "-n", address]).exit_code == 0
    whole = dumps_of(client)
    client.flushall()
    monkeypatch.setattr(redis_importer, "_WHOLE_BYTES_MAX", {})
    monkeypatch.setattr(redis_importer, "_WHOLE_BYTES_MAX_DEFAULT", 0)
    assert run_command(["import", str(file), "-n", address]).exit_code == 0
    assert dumps_of(client) == whole
    assert {client.pexpiretime(key) for key in whole} == {1 << 45}
    kept = run_command(["import", str(file), "-n", address, "--keep-existing"])
    assert kept.stdout == f"imported 0 keys, {len(PAYLOADS)} kept\n"
    assert dumps_of(client) == whole


@pytest.mark.slow
def test_oversized_and_invalid_keys_are_skipped_and_reported(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "dump.rdb"
    long = string(b"x" * 34_000_000)
    many = (
        b"\x02\x80"
        + (70_000).to_bytes(4, "big")
        + b"".join(b"\x05%05d" % number for number in range(70_000))
    )
    twice = b"\x02\x02\x01a\x01a"
    file.write_bytes(
        file_of(
            database(
                0, entry(b"long", long), entry(b"many", many), entry(b"twice", twice),
                entry(b"k" * 70_000, string(b"v")), entry(b"last", string(b"v")),
            )
        )
    )  # fmt: skip
    result = run_command(["import", str(file), "-n", address])
    assert result.exit_code == 1
    assert "imported 2 keys" in result.stdout
    assert "such as long: strings longer than limits.value_bytes_max" in result.stderr
    assert "such as twice: values that are not readable" in result.stderr
    assert "keys longer than limits.key_bytes_max" in result.stderr
    assert (sorted(client.keys()), client.scard("many")) == ([b"last", b"many"], 70_000)


def test_a_failed_import_goes_on_where_it_says(
    address: str, client: Client[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rdb_file, "BATCH_KEYS", 2)
    file = tmp_path / "dump.rdb"
    data = file_of(database(0, *(entry(b"%d" % n, string(b"v")) for n in range(9))))
    file.write_bytes(data[:-40])
    result = run_command(["import", str(file), "-n", address])
    (offset,) = re.findall(r"resume with --offset (\d+)", result.stderr)
    assert (result.exit_code, "RDB file is truncated" in result.stderr) == (1, True)
    done = client.dbsize()
    file.write_bytes(data)
    result = run_command(["import", str(file), "-n", address, "--offset", offset])
    assert result.stdout.startswith(f"imported {9 - done} keys (")
    assert client.dbsize() == 9


def test_commands_behind_the_saved_part_can_be_taken(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "saved"
    saved = file_of(database(0, entry(b"n", string(b"5"))))
    file.write_bytes(saved + encode_request((b"SELECT", b"0")) + encode_request((b"INCR", b"n")))
    result = run_command(["import", str(file), "-n", address])
    assert result.exit_code == 1
    assert f"commands after the RDB data; --offset {len(saved)} imports them" in result.stderr
    again = run_command(["import", str(file), "-n", address, "--offset", str(len(saved))])
    assert (again.stdout, client.get("n")) == ("imported 2 commands\n", b"6")


@pytest.mark.parametrize(
    "skipped",
    [entry(b"module", OF_A_MODULE), entry(b"k" * 70_000, string(b"v"))],
    ids=["module", "long"],
)
def test_a_resumed_import_still_reports_a_key_that_was_left_out(
    address, client, tmp_path, monkeypatch, skipped
):
    monkeypatch.setattr(rdb_file, "BATCH_KEYS", 2)
    file = tmp_path / "dump.rdb"
    keys = [entry(b"%d" % n, string(b"v")) for n in range(9)]
    data = file_of(database(0, *keys[:2], skipped, *keys[2:]))
    file.write_bytes(data[:-20])
    first = run_command(["import", str(file), "-n", address])
    (offset,) = re.findall(r"resume with --offset (\d+)", first.stderr)
    file.write_bytes(data)
    second = run_command(["import", str(file), "-n", address, "--offset", offset])
    assert "left out: 1 key" in first.stderr
    assert "left out: 1 key" in second.stderr
    assert (int(offset) > 0, second.exit_code, client.dbsize()) == (True, 1, 9)


def test_a_file_may_be_packed(address: str, client: Client[bytes], tmp_path: Path) -> None:
    file = tmp_path / "dump.rdb.gz"
    keys = [entry(b"%d" % number, string(b"v")) for number in range(4)]
    data = file_of(database(0, *keys))
    file.write_bytes(gzip.compress(data))
    assert run_command(["import", str(file), "-n", address]).exit_code == 0
    assert client.dbsize() == 4
    client.flushall()
    words = ["--offset", str(data.index(keys[2]))]
    assert run_command(["import", str(file), "-n", address, *words]).exit_code == 0
    assert sorted(client.scan_iter()) == [b"2", b"3"]
    file.write_bytes(gzip.compress(data)[:-20])
    broken = run_command(["import", str(file), "-n", address])
    assert broken.exit_code == 1
    assert re.search(r"ended before .*\n.* resume with --offset \d+", broken.stderr)


@pytest.mark.slow
def test_a_file_may_come_through_a_pipe(address: str, client: Client[bytes]) -> None:
    command = [sys.executable, "-m", "raftkv", "import", "-n", address]
    done = subprocess.run(command, input=EVERYTHING, capture_output=True, check=False)
    # A value of a module is left out.
    assert (done.returncode, client.dbsize()) == (1, len(PAYLOADS))
    done = subprocess.run(command, input=EVERYTHING[:-300], capture_output=True, check=False)
    assert done.returncode == 1
    assert b"resume with a file and --offset " in done.stderr


@pytest.mark.slow
def test_another_cluster_is_copied_as_a_redis(address: str, client: Client[bytes]) -> None:
    with serving() as place, Client(place) as source, Client(f"redis://{place}/3") as third:
        source.hset("hash", {"f": "v", "g": "w"})
        source.execute("HPEXPIREAT", "hash", DEADLINE_MS, "FIELDS", 1, "f")
        third.set("k", "v")
        result = run_command(["import", f"redis://{place}", "-n", address])
        assert without_rate(result.stdout) == "imported 2 keys (hash 1, string 1) in S\n"
    assert client.execute("HPEXPIRETIME", "hash", "FIELDS", 2, "f", "g") == [DEADLINE_MS, -1]
    with Client(f"redis://{address}/3") as third:
        assert third.get("k") == b"v"


def test_documents_are_imported_or_reported(address: str, client: Client[bytes]) -> None:
    values = {
        b"text": document(b"[1E2]"),
        b"cbor": document(b"\xd8\x55\x44\xcd\xcc\xcc\x3d", 4),
        b"deep": document(b"[" * 129 + b"]" * 129),
        b"invalid": document(b"9e308"),
        b"newer": document(b"\0\x01", 5),
        b"module": OF_A_MODULE,
    }
    data = file_of(MODULE_DATA, *map(entry, values, values.values(), strict=False), MODULE_DATA)
    result = run_command(["import", "-n", address, "--json"], input=data)
    assert (result.exit_code, client.dbsize()) == (1, 2)
    assert client.execute("JSON.MGET", "text", "cbor", ".") == [b"[100.0]", b"[0.1]"]
    assert list(json.loads(result.stdout)["left_out"]) == [
        "JSON documents nested more than 128 levels deep",
        "values that are not readable",
        "JSON documents in an encoding that this version does not know",
        "values of Redis modules",
    ]
