"""The files that `raftkv export` writes, and its sources besides a running cluster."""

from __future__ import annotations

import io
import json

import pytest

from raftkv.kv.commands.index_schema import parse_schema
from raftkv.kv.rdb.listpack import listpack, pack_items
from raftkv.kv.store import KvStore
from raftkv.migrate.export_formats import RdbWriter, TextWriter
from raftkv.migrate.exporter import ExportReport, Filter, State
from raftkv.migrate.indexes import Alias
from raftkv.migrate.rdb_file import RdbFile
from raftkv.migrate.rdb_server import RdbServer
from raftkv.migrate.whole_values import WholeKey
from tests.support.cli.rdb import LIBRARY, SCHEMA
from tests.support.cli.runner import run_command
from tests.support.client.store_driver import TABLE
from tests.support.kv.commands import LIMITS
from tests.support.kv.driver import apply
from tests.support.repo import ROOT

GOLDEN = ROOT / "tests" / "golden"
BACKUP = str(GOLDEN / "backup-v1" / "plain.backup")
HASH = ("HSET h a 1 b 2", "HPEXPIREAT h 5000 FIELDS 1 a")
STREAM = ("XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >")
RELEASED = (*STREAM, "XNACK s g FAIL IDS 1 1")


def keys_after(*lines, time_ms=1000):
    store = KvStore()
    for line in lines:
        words = line.encode().split()
        apply(store, [TABLE.resolve(words).parse(words, LIMITS)], at_ms=1000)
    state = State.of_snapshot(lambda: store.start_snapshot().slices(), time_ms)
    return sorted(state.keys(Filter(), ExportReport()))


def written(keys, format_, libraries=None, indexes=None):
    output, report = io.BytesIO(), ExportReport()
    if format_ == "jsonl":
        writer = TextWriter(output.write, report, format_)
    else:
        server = RdbServer.parse(format_)
        writer = RdbWriter(output.write, report, io.BytesIO(), server=server, keys_repeat=True)
    for one in keys:
        writer.add(one)
    writer.finish(libraries or {}, indexes or {})
    return output.getvalue(), report


@pytest.mark.parametrize("name", ["jsonl", "redis", "valkey"])
def test_the_files_stay_as_they_are(name):
    others = ("SET k v PXAT 9000", "RPUSH l a b", "SADD e a", "ZADD z inf a 0.1 b")
    *keys, last = keys_after(*others, *HASH, *STREAM, "XDEL s 2")
    data, _ = written([*keys, last._replace(database=3)], name, {b"lib": LIBRARY})
    file = GOLDEN / "export" / ("keys.jsonl" if name == "jsonl" else f"{name}.rdb")
    assert data == file.read_bytes()


@pytest.mark.parametrize(("name", "suffix"), [("jsonl", "jsonl"), ("any", "rdb")])
def test_the_files_of_documents_stay_as_they_are(name, suffix):
    keys = keys_after(r'JSON.SET d $ {"é\n":[1E2,18446744073709551617]}', "PEXPIREAT d 9000")
    data, report = written(keys, name)
    assert data == (GOLDEN / "export" / f"documents.{suffix}").read_bytes()
    assert any("JSON module" in one for one in report.warnings) == (suffix == "rdb")


@pytest.mark.parametrize(("name", "suffix"), [("jsonl", "jsonl"), ("any", "rdb")])
@pytest.mark.parametrize(("stem", "aliases"), [("indexes", {}), ("aliases", {b"a": Alias(b"i")})])
def test_the_files_of_indexes_stay_as_they_are(name, suffix, stem, aliases):
    indexes = {b"i": parse_schema(SCHEMA.encode().split()), **aliases}
    data, report = written([], name, indexes=indexes)
    assert data == (GOLDEN / "export" / f"{stem}.{suffix}").read_bytes()
    assert any("only raftkv" in one for one in report.warnings) == (suffix == "rdb")


@pytest.mark.parametrize(
    ("lines", "server", "head"),
    [
        ((), "valkey", b"REDIS0009"),
        (STREAM, "valkey", b"REDIS0010"),
        (RELEASED, "redis", b"REDIS0014"),
        (RELEASED, "redis-8.6", b"REDIS0010"),
        (RELEASED, "valkey", b"REDIS0010"),
        (HASH, "redis", b"REDIS0012"),
        (HASH, "valkey", b"VALKEY080"),
        (HASH, "valkey-9.0", b"VALKEY080"),
        (HASH, "redis-7.4", b"REDIS0012"),
        ((*HASH, "HPERSIST h FIELDS 1 a"), "redis", b"REDIS0009"),
    ],
)
def test_the_version_is_the_oldest_that_holds_the_data(lines, server, head):
    assert written(keys_after(*lines), server)[0][:9] == head


def test_expired_keys_and_fields_are_not_exported():
    keys = keys_after("SET k v PXAT 5000", *HASH, time_ms=5000)
    assert written(keys, "redis") == written(keys_after("HSET h b 2"), "redis")


def test_a_key_that_a_scan_repeats_is_in_an_rdb_file_once():
    data, _ = written([WholeKey(b"k", b"v", 0, database) for database in (0, 0, 1)], "redis")
    assert [one.database for one in RdbFile(io.BytesIO(data)).records()] == [0, 1]


def test_a_pending_entry_that_commands_cannot_recreate_is_reported():
    keys = keys_after(*STREAM, "XTRIM s MAXLEN 0", "XSETID s 1")
    assert written(keys, "jsonl")[1].left_out.is_incomplete
    assert not written(keys, "redis")[1].left_out.is_incomplete


def test_a_file_and_an_archive_give_the_same_moment():
    one = run_command(["export", "--backup", BACKUP, "--json"])
    revision = json.loads(one.stderr)["revision"]
    other = run_command(["export", "--backup", BACKUP.removesuffix(".backup"), f"--at={revision}"])
    assert sorted(one.stdout.splitlines()) == sorted(other.stdout.splitlines()) != []


def test_a_truncated_backup_leaves_no_file(tmp_path):
    short = tmp_path / "short"
    short.write_bytes((GOLDEN / BACKUP).read_bytes()[:-9])
    assert run_command(["export", str(tmp_path / "dump.rdb"), "--backup", str(short)]).exit_code
    assert run_command(["export", str(short), "--backup", str(short), "--force"]).exit_code == 2
    assert list(tmp_path.iterdir()) == [short]


@pytest.mark.parametrize(
    "words", [["--at", "5"], ["--rdb-for", "any"], ["--backup", BACKUP, "--data-dir", "."]]
)
def test_options_that_would_be_ignored_are_refused(address, words):
    assert run_command(["export", "-n", address, *words]).exit_code == 2


def test_a_library_is_imported_from_its_line(address, client):
    def run(*words, **options):
        return run_command([*words, "-n", address], **options)

    line, _ = written([], "jsonl", {b"lib": LIBRARY})
    assert run("import", input=line).stdout == "imported 0 keys, function libraries: 1\n"
    assert run("import", "--keep-existing", input=line).output == "imported 0 keys\n"
    assert run("import", input=line.replace(b"end", b"")).exit_code == 1
    assert (run("export").stdout_bytes, client.dbsize()) == (line, 0)
    assert run("export", "--match", "*").stdout == ""


@pytest.mark.parametrize(
    ("code", "server", "is_kept"),
    [
        (b"local n, b = 1.5, {x = true} local join = table.concat", "valkey", False),
        (b"local api = server", "redis", False),
        (b"local api = server", "valkey", True),
        (b"local function join(t) return table.concat(t, 'string') end", "redis", True),
    ],
)
def test_a_library_that_would_stop_the_server_is_left_out(code, server, is_kept):
    data, report = written([], server, {b"lib": LIBRARY + b"\n" + code})
    assert (code in data, report.libraries) == (is_kept, is_kept)
    assert report.left_out.is_incomplete != is_kept


@pytest.mark.parametrize("size", [16_377, 16_378, 16_379])
@pytest.mark.parametrize("server", ["redis", "valkey", "any"])
def test_a_stream_that_releases_encode_differently_is_left_out_without_one(size, server):
    keys = keys_after(f"XADD s 1 f {'x' * size}", "PEXPIREAT s 9000", "SET t v")
    data, report = written(keys, server)
    assert report.left_out.is_incomplete == (size == 16_378)
    assert (data == written(keys[1:], server)[0]) == (size == 16_378)


@pytest.mark.parametrize(
    ("server", "readers", "backlen"),
    [
        ("redis-8.6.2", "Redis 8.6", b"\0\xff\xff"),
        ("redis-8.8", "Redis 8.8", b"\x7f\xff"),
        ("redis-8.10", "Redis 8.10", b"\x7f\xff"),
        ("valkey-9.0", "Valkey 9.0", b"\0\xff\xff"),
        ("valkey-9.1", "Valkey 9.1", b"\x7f\xff"),
    ],
)
def test_a_stream_gets_the_encoding_of_the_named_release(server, readers, backlen):
    data, report = written(keys_after(f"XADD s 1 f {'x' * 16_378}"), server)
    assert b"xxx" + backlen in data
    assert (report.rdb_readers, report.left_out.is_incomplete) == (readers, False)


@pytest.mark.parametrize("server", ["redis-7.2", "valkey-8.1"])
def test_field_deadlines_are_left_out_for_a_release_without_them(server):
    data, report = written(keys_after(*HASH), server)
    assert (data[:9], report.left_out.is_incomplete) == (b"REDIS0009", True)


@pytest.mark.parametrize("server", ["", "valkey-9", "any-7.0", "redis-6.2"])
def test_an_unknown_server_is_refused(server):
    result = run_command(["export", "--backup", BACKUP, "--format", "rdb", "--rdb-for", server])
    assert result.exit_code == 2
    assert "release" in result.stderr


@pytest.mark.parametrize("backlen", [b"\0\xff\xff", b"\x7f\xff"])
def test_both_backlen_encodings_of_a_listpack_item_are_read(backlen):
    items = [b"x" * 16_378, b"next"]
    rest = pack_items(items)[4:].replace(b"\0\xff\xff", backlen)
    groups = listpack((4 + len(rest)).to_bytes(4, "little") + rest)
    assert [item for group in groups for item in group] == items
