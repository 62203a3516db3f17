"""`raftkv import` of what etcd and Consul write of their keys."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tracemalloc
from io import BytesIO
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.errors import RaftKvError
from raftkv.migrate import etcd_consul
from raftkv.migrate.etcd_consul import DumpFile, Maker
from raftkv.migrate.redis_records import Record
from tests.support.cli.etcd_consul import DUMPS, KEYS, TEXTS, of_consul, of_etcd
from tests.support.cli.runner import run_command


def whole(client: Client[bytes]) -> dict[bytes, bytes | None]:
    return {key: client.get(key) for key in client.scan_iter()}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", DUMPS)
def test_every_byte_arrives(
    address: str, client: Client[bytes], tmp_path: Path, name: str, encoding: str
) -> None:
    _, dump, keys = DUMPS[name]
    file = tmp_path / "dump"
    file.write_bytes(("\n" + dump.replace("\n", "\r\n")).encode(encoding))
    result = run_command(["import", str(file), "-n", address])
    assert (result.exit_code, result.stderr, whole(client)) == (0, "", keys)
    client.flushall()
    result = run_command(["import", "-n", address], input=file.read_bytes())
    assert (result.exit_code, whole(client)) == (0, keys)


def test_existing_keys_are_replaced_unless_keep_existing_is_given(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "dump.json"
    file.write_text(DUMPS["etcd"][1])
    client.set("/a", "newer")
    result = run_command(["import", str(file), "-n", address, "--keep-existing"])
    assert result.stdout.startswith("imported 3 keys, 1 kept (string 3) in ")
    assert client.get("/a") == b"newer"
    run_command(["import", str(file), "-n", address])
    assert client.get("/a") == b"1"


@pytest.mark.parametrize(
    ("dump", "field", "value"),
    [
        (of_etcd(TEXTS), "lease", 7587862072907233802),
        (of_etcd(TEXTS), "lease", "5"),
        (of_consul(TEXTS), "Session", "adf4238a"),
    ],
)
def test_a_lock_that_would_never_expire_is_imported_only_on_request(
    address, client, dump, field, value
):
    (dump["kvs"] if isinstance(dump, dict) else dump)[0][field] = value
    words, text = ["import", "-n", address], json.dumps(dump)
    result = run_command(words, input=text)
    assert (result.exit_code, client.dbsize(), client.get("/a")) == (1, 2, None)
    assert "1 key, such as /a: attached to a lease" in result.stderr
    compared = run_command([*words, "--compare"], input=text)
    assert (compared.exit_code, "unchecked" in compared.stdout) == (1, True)
    result = run_command([*words, "--values-only"], input=text)
    assert (result.exit_code, whole(client)) == (0, TEXTS)
    assert "the leases of 1 key, such as /a: these keys will not expire" in result.stderr


def test_dropped_flags_fail_an_import_unless_they_are_waived(address, client):
    keys = {b"%d" % number: b"v" for number in range(12)}
    words = ["import", "-n", address]
    text = json.dumps([*of_consul(TEXTS), *of_consul(keys, flags=42)])
    result = run_command(words, input=text)
    assert (result.exit_code, client.dbsize()) == (1, 15)
    assert "the flags of 12 keys: 0 has 42, 1 has 42, " in result.stderr
    assert "9 has 42, ...; --values-only accepts that\n" in result.stderr
    result = run_command([*words, "--values-only", "--json"], input=text)
    counts = json.loads(result.stdout)
    assert (counts["done"], counts["flags"], counts["leases"]) == (15, {"42": 12}, 0)
    assert result.exit_code == 0


def test_a_partial_dump_is_reported_and_exits_1(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "dump.json"
    file.write_text(json.dumps(of_etcd(KEYS, more=True)))
    result = run_command(["import", str(file), "-n", address])
    assert (result.exit_code, client.dbsize()) == (1, 4)
    assert "the dump says that there are more" in result.stderr


@pytest.mark.parametrize(
    ("dump", "reason"),
    [
        (of_etcd(dict.fromkeys(KEYS, b"")), "the dump has no values, as with --keys-only"),
        ({"header": {}, "count": 4}, "the dump has only their number"),
    ],
)
def test_a_dump_without_values_overwrites_nothing(address, client, dump, reason):
    client.set("/a", "precious")
    result = run_command(["import", "-n", address], input=json.dumps(dump))
    assert (result.exit_code, reason in result.stderr) == (1, True)
    assert whole(client) == {b"/a": b"precious"}


def test_empty_values_before_the_first_value_are_imported(address, client):
    keys = {b"\n": b"", b"b": b"", b"c": b"v", b"d": b""}
    assert run_command(["import", "-n", address], input=json.dumps(of_etcd(keys))).exit_code == 0
    assert whole(client) == keys


def test_the_value_of_a_skipped_lock_shows_that_the_dump_has_values(address, client):
    dump = of_etcd({b"empty": b"", b"lock": b"owner"})
    dump["kvs"][1]["lease"] = 5
    assert run_command(["import", "-n", address], input=json.dumps(dump)).exit_code == 1
    assert whole(client) == {b"empty": b""}


def test_the_import_of_a_truncated_dump_can_be_resumed(
    address: str, client: Client[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(etcd_consul, "BATCH_KEYS", 2)
    file = tmp_path / "dump.json"
    keys = {b"k%d" % number: b"v" * 50 for number in range(9)}
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        for dump in (of_etcd(keys), of_consul(keys)):
            client.flushall()
            data = json.dumps(dump).encode(encoding)
            file.write_bytes(data[: len(data) // 2])
            result = run_command(["import", str(file), "-n", address])
            (offset,) = re.findall(r"resume with --offset (\d+)", result.stderr)
            assert (result.exit_code, "the text ends too early" in result.stderr) == (1, True)
            done = client.dbsize()
            assert 2 < done < 6
            file.write_bytes(data)
            result = run_command(["import", str(file), "-n", address, "--offset", offset])
            assert result.stdout.startswith(f"imported {9 - done} keys (")
            assert whole(client) == keys


@pytest.mark.parametrize(
    ("dump", "reason"),
    [
        ('[{"key": "k", "type": "string", "value": "v"}]', "one key per line"),
        ('[{"key": "k", "value": "v"}]', "invalid Consul entry: no 'flags'"),
        ('[{"key": "k", "flags": Infinity, "value": "v"}]', "invalid Consul entry: "),
        ('[{"key": "k", "flags": 0, "value": "a b"}]', "invalid Consul entry: "),
        ("[1]", "invalid Consul entry: "),
        ('[{"key": "k", "flags": 0, "value": "YQ=="} {]', "byte 43: not JSON: Expecting"),
        ('{"header": {}, "kvs": [{"key": "?"}]}', "invalid etcd entry: "),
        ('{"header": {}, "kvs": [{"value": ""}]}', "invalid etcd entry: no 'key'"),
        ('{"header": {}', "the text ends too early"),
        ('[{"key": "\xe9", "flags": 0, "value": ""}]', "save the file as UTF-8"),
    ],
)
def test_bad_dumps_are_refused_with_their_place(
    address: str, client: Client[bytes], dump: str, reason: str
) -> None:
    result = run_command(["import", "-n", address], input=dump.encode("latin-1"))
    assert (result.exit_code, client.dbsize() < 2) == (1, True)
    assert reason in result.stderr


@pytest.mark.slow
def test_the_beginning_may_come_in_small_pieces(address: str, client: Client[bytes]) -> None:
    command = [sys.executable, "-m", "raftkv", "import", "-n", address]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        for byte in DUMPS["etcd"][1].encode():
            os.write(process.stdin.fileno(), bytes((byte,)))
        process.communicate(timeout=60)
    assert (process.returncode, whole(client)) == (0, KEYS)


def read(dump: bytes, maker: Maker) -> list[Record]:
    file = DumpFile(BytesIO(dump), maker=maker, encoding="utf-8", offset=0, is_inside=False)
    return [record for _, group in file.groups() for record in group]


def test_a_dump_truncated_at_any_byte_raises_with_the_offset() -> None:
    for maker, dump, keys in (DUMPS["etcd"], DUMPS["Consul"]):
        assert len(read(dump.encode(), maker)) == len(keys)
        for size in range(1, len(dump.encode().rstrip())):
            with pytest.raises(RaftKvError, match="byte "):
                read(dump.encode()[:size], maker)


@pytest.mark.slow
def test_a_large_dump_is_not_held_in_memory(tmp_path: Path) -> None:
    file = tmp_path / "dump.json"
    line = json.dumps(of_consul({b"k": b"v" * 750_000})[0])
    with file.open("w") as stream:
        stream.write("[" + ",".join([line] * 40) + "]")
    with file.open("rb") as opened:
        dump = DumpFile(opened, maker="Consul", encoding="utf-8", offset=0, is_inside=False)
        tracemalloc.start()
        count = sum(len(group) for _, group in dump.groups())
        most = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    assert (count, most < 12_000_000) == (40, True)
