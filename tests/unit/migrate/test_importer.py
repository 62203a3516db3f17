"""`raftkv import` against the real front-end and store: what is in place, and what is counted."""

from __future__ import annotations

import gzip
import io
import json
from pathlib import Path

import pytest
from click.testing import Result

from raftkv import Client
from raftkv.client.protocol import encode_request
from raftkv.config.schema import Limits
from raftkv.kv.rdb.dump_restore import seal
from tests.support.cli.rdb import database, entry, file_of, log_of, string
from tests.support.cli.runner import run_command

KEY_BYTES_MAX = Limits().key_bytes_max


Line = dict[str, object]


def run_import(address: str, lines: list[Line], *words: str) -> Result:
    text = "".join(json.dumps(line) + "\n" for line in lines)
    nodes = {"RAFTKV_NODES": address}
    return run_command(["import", *words], input=text, env=nodes)


def line(kind: str, value: object, **rest: object) -> Line:
    return {"key": "k", "type": kind, "value": value, **rest}


DEAD_LIST = line("list", ["old"], expires_at_ms=1000)
DEAD_STRING = line("string", "old", expires_at_ms=1000)
LIST = line("list", ["new"])
STRING = line("string", "new")


@pytest.mark.parametrize("dead", [DEAD_LIST, DEAD_STRING])
@pytest.mark.parametrize("fresh", [LIST, STRING])
@pytest.mark.parametrize("words", [(), ("--keep-existing",)])
def test_a_live_line_after_an_expired_one_is_imported(
    address: str, client: Client[bytes], dead: Line, fresh: Line, words: tuple[str, ...]
) -> None:
    result = run_import(address, [dead, fresh], *words)
    assert result.output == "imported 1 key, 1 expired\n"
    assert client.keys() == [b"k"]
    assert client.type("k") == fresh["type"]


@pytest.mark.parametrize("dead", [DEAD_LIST, DEAD_STRING])
@pytest.mark.parametrize("fresh", [LIST, STRING])
def test_an_expired_line_deletes_the_earlier_key_unless_existing_keys_are_kept(
    address: str, client: Client[bytes], dead: Line, fresh: Line
) -> None:
    assert run_import(address, [fresh, dead]).output == "imported 1 key, 1 expired\n"
    assert client.keys() == []
    kept = run_import(address, [fresh, dead], "--keep-existing")
    assert kept.output == "imported 1 key, 1 expired\n"
    assert client.keys() == [b"k"]


def test_a_repeated_multi_line_key_is_imported(address: str, client: Client[bytes]) -> None:
    begun = line("list", ["a"], more=True)
    assert run_import(address, [begun, LIST, DEAD_LIST, begun, LIST]).exit_code == 0
    assert client.lrange("k", 0, -1) == [b"new"]


@pytest.mark.parametrize(
    "empty",
    [
        [line(kind, [], expires_at_ms=expires_at_ms)]
        for kind in ("list", "set", "hash", "zset")
        for expires_at_ms in (0, 1000, 1 << 45)
    ]
    + [[line("list", [], more=True), line("list", [], part=1)]],
)
def test_a_collection_without_elements_is_no_key_and_counted_as_such(
    address: str, client: Client[bytes], empty: list[Line]
) -> None:
    client.set("k", "older")
    assert run_import(address, empty, "--keep-existing").output == "imported 0 keys, 1 empty\n"
    assert client.get("k") == b"older"
    assert run_import(address, empty).output == "imported 0 keys, 1 empty\n"
    assert client.keys() == []
    counts = {"done": 0, "kept": 0, "expired": 0, "empty": 1, "failed": 0}
    assert json.loads(run_import(address, empty, "--json").output) == counts


def test_expired_strings_and_collections_are_counted_alike(
    address: str, client: Client[bytes]
) -> None:
    for dead in (DEAD_LIST, DEAD_STRING):
        client.set("k", "older")
        assert run_import(address, [dead]).output == "imported 0 keys, 1 expired\n"
        assert client.keys() == []


def test_a_string_with_a_deadline_is_set_and_keeps_it(address: str, client: Client[bytes]) -> None:
    field_deadlines = line("string", "new", expires_at_ms=1 << 45)
    assert run_import(address, [field_deadlines]).output == "imported 1 key\n"
    assert (client.keys(), client.pexpiretime("k")) == ([b"k"], 1 << 45)
    client.set("k", "older")
    assert (
        run_import(address, [field_deadlines], "--keep-existing").output
        == "imported 0 keys, 1 kept\n"
    )
    assert (client.keys(), client.get("k")) == ([b"k"], b"older")


def test_a_command_whose_result_is_too_large_to_be_kept_fails_by_itself(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    words = [(b"SET", b"k", b"x" * 1_500_000), (b"GETDEL", b"k"), (b"INCR", b"n")]
    file = tmp_path / "commands.resp"
    file.write_bytes(b"".join(map(encode_request, words)))
    result = run_command(["import", str(file), "-n", address])
    assert (result.stdout, result.exit_code) == ("imported 2 commands, 1 failed\n", 1)
    assert "result exceeds" in result.stderr
    assert (client.strlen("k"), client.get("n")) == (1_500_000, b"1")


@pytest.mark.parametrize("kind", ["list", "set"])
def test_the_longest_key_is_imported_as_it_was_exported(
    address: str, client: Client[bytes], tmp_path: Path, kind: str
) -> None:
    key = b"k" * KEY_BYTES_MAX
    client.execute({"list": "RPUSH", "set": "SADD"}[kind], key, "a")
    file = tmp_path / "keys.jsonl"
    assert run_command(["export", str(file), "-n", address]).exit_code == 0
    client.flushall()
    result = run_command(["import", str(file), "-n", address])
    assert result.output == "imported 1 key\n"
    assert client.keys() == [key]


@pytest.mark.parametrize("ending", ["jsonl", "resp"])
def test_leased_keys_are_not_exported(
    address: str, client: Client[bytes], tmp_path: Path, ending: str
) -> None:
    file = tmp_path / f"keys.{ending}"
    client.set("stays", "1")
    client.rpush("queue", *map(str, range(3000)))
    client.rpush("large", *map(str, range(3000)))
    with client.lock("nightly"), client.lease(30) as lease:
        lease.attach("large")
        result = run_command(["export", str(file)], env={"RAFTKV_NODES": address})
        assert "exported 2 keys; left out 2 leased keys" in result.output
    client.flushall()
    assert run_command(["import", str(file)], env={"RAFTKV_NODES": address}).exit_code == 0
    assert client.llen("queue") == 3000
    assert sorted(client.keys("*")) == [b"queue", b"stays"]


def test_a_file_of_commands_may_have_a_mark_and_empty_lines(
    address: str, client: Client[bytes], tmp_path: Path
) -> None:
    file = tmp_path / "commands"
    commands = encode_request((b"INCR", b"n")) * 3
    file.write_bytes(b"\xef\xbb\xbf" + commands + b"\r\n\r\n")
    assert run_command(["import", str(file), "-n", address]).stdout == "imported 3 commands\n"
    place = str(3 + len(commands) // 3)
    again = run_command(["import", str(file), "-n", address, "--offset", place])
    assert (again.stdout, client.get("n")) == ("imported 2 commands\n", b"5")
    file.write_bytes(commands.decode().encode("utf-16"))
    refused = run_command(["import", str(file), "-n", address])
    assert (refused.exit_code, "converted to UTF-16" in refused.stderr) == (1, True)


LATER_MS = 1 << 45
OLD_LOG = log_of(
    "#TS:1", "SELECT 0", "SET s v PXAT 3000", f"PEXPIREAT s {LATER_MS}", "MULTI",
    "SET n 1 PXAT 3000", "INCR n", "EXEC", "RPUSH l a",
)  # fmt: skip


def check_old_log(client, result):
    assert (result.exit_code, result.stderr) == (0, "")
    assert (client.pexpiretime("s"), client.get("n")) == (LATER_MS, None)
    assert client.lrange("l", 0, -1) == [b"a"]


@pytest.mark.parametrize("name", ["appendonly.aof", "appendonly.aof.gz"])
def test_an_old_log_gives_what_redis_would_load(address, client, tmp_path, name):
    client.set("other", "stays")
    data = log_of("FLUSHALL") + OLD_LOG
    (tmp_path / name).write_bytes(gzip.compress(data) if name.endswith("gz") else data)
    for _ in range(2):
        check_old_log(client, run_command(["import", str(tmp_path / name), "-n", address]))
    assert client.get("other") == b"stays"


@pytest.mark.parametrize("start", [["SELECT 0"], ["MULTI", "EXEC"]])
def test_a_pipe_is_imported_while_it_is_open(address, client, start):
    class Pipe(io.BytesIO):
        """Notes how many commands had been executed when its end was first read."""

        executed = None

        def seekable(self):
            return False

        def read1(self, size):
            data = super().read1(size)
            if not data and self.executed is None:
                self.executed = int(client.get("n") or 0)
            return data

    pipe = Pipe(log_of(*start, *["INCR n"] * 600))
    assert run_command(["import", "-n", address], input=pipe).exit_code == 0
    assert 0 < pipe.executed <= int(client.get("n")) == 600


def test_a_log_without_a_name_is_replayed_or_reported(address, client, tmp_path):
    (tmp_path / "log").write_bytes(OLD_LOG)
    check_old_log(client, run_command(["import", str(tmp_path / "log"), "-n", address]))
    client.flushall()
    sent = run_command(["import", "-n", address], input=OLD_LOG)
    assert (sent.exit_code, "import it with --aof" in sent.stderr) == (1, True)
    check_old_log(client, run_command(["import", "-n", address, "--aof"], input=OLD_LOG))
    saved = file_of(b"\xfa\x0caof-preamble\xc0\x01")
    check_old_log(client, run_command(["import", "-n", address], input=saved + OLD_LOG))


def test_an_append_only_directory_is_imported_whole_or_not_at_all(address, client, tmp_path):
    (tmp_path / "a.manifest").write_text("file base seq 1 type b\nfile incr seq 1 type i\n")
    (tmp_path / "base").write_bytes(file_of(database(0, entry(b"c", string(b"5")))))
    missing = run_command(["import", str(tmp_path), "-n", address])
    assert (missing.exit_code, "incr: No such file" in missing.stderr) == (1, True)
    assert client.keys() == []
    (tmp_path / "incr").write_bytes(OLD_LOG + log_of("INCR c"))
    check_old_log(client, run_command(["import", str(tmp_path), "-n", address]))
    assert client.get("c") == b"6"


def test_commands_for_the_cluster_may_have_transactions(address, client, tmp_path):
    client.set("n", "5")
    file = tmp_path / "appendonly.aof.1.incr.aof"
    first = log_of("#TS:1", "MULTI", "SELECT 0", "INCR n", "LPOP n", "SELECT 1", "INCR n", "EXEC")
    rest = log_of("#TS:2", "MULTI", "INCR n", "DISCARD", "MULTI", "INCRBY n 10", "EXEC")
    file.write_bytes(first + rest[:-14])
    stopped = run_command(["import", str(file), "-n", address])
    assert "WRONGTYPE" in stopped.stderr
    assert "1 failed and will not be sent again" in stopped.stderr
    file.write_bytes(first + rest)
    offset = stopped.stderr.split()[-1]
    assert run_command(["import", str(file), "-n", address, "--offset", offset]).exit_code == 0
    with Client(f"redis://{address}/1") as second:
        assert (client.get("n"), second.get("n")) == (b"6", b"11")


MOVES = log_of("SELECT 0", "RPUSH a 1 2", "RPUSH b 3", "LMOVEM a b LEFT LEFT COUNT 2", "RPOP b")


def test_a_log_with_an_unknown_write_imports_nothing(address, client, tmp_path):
    (tmp_path / "a.aof").write_bytes(MOVES)
    result = run_command(["import", str(tmp_path / "a.aof"), "-n", address])
    assert (result.exit_code, client.keys()) == (1, [])
    assert "LMOVEM" in result.stderr
    assert "BGREWRITEAOF" in result.stderr


@pytest.mark.parametrize("offset", [0, len(log_of("SELECT 0"))])
def test_a_part_of_a_log_is_sent_only_up_to_an_unknown_write(address, client, tmp_path, offset):
    (file := tmp_path / "a.1.incr.aof").write_bytes(MOVES)
    result = run_command(["import", str(file), "-n", address, "--offset", str(offset)])
    assert (result.exit_code, client.lrange("b", 0, -1)) == (1, [b"3"])
    assert "LMOVEM" in result.stderr
    assert "BGREWRITEAOF" in result.stderr


def test_other_files_of_commands_continue_after_an_unknown_one(address, client):
    result = run_command(["import", "-n", address], input=log_of("NEW k", "SET k v"))
    assert (result.exit_code, client.get("k")) == (1, b"v")


def test_a_part_of_a_log_may_have_keys_that_moved_in_and_modules(address, client):
    moved = encode_request((b"RESTORE-ASKING", b"k", b"0", seal(string(b"v"), 14)))
    result = run_command(["import", "-n", address], input=log_of("SELECT 0", "BF.ADD f a") + moved)
    assert ("1 failed" in result.output, client.get("k")) == (True, b"v")
