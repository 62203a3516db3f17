"""Append-only files: the keys that a replay gives, and what it reports."""

from __future__ import annotations

import re
from io import BufferedReader, BytesIO

import pytest

from raftkv.client.protocol import encode_request
from raftkv.errors import RaftKvError
from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.commands.streams.group_value import FIRST_RELEASED
from raftkv.kv.rdb.dump_restore import seal
from raftkv.kv.rdb.reader import RdbReader
from raftkv.kv.rdb.streams import read_stream
from raftkv.migrate.aof_files import AppendOnlyLog, listed_files, manifest_at
from raftkv.migrate.jsonl import parts_of
from tests.support.cli.rdb import (
    FUNCTION,
    LIBRARY,
    NOTE,
    OF_A_MODULE,
    database,
    document,
    entry,
    file_of,
    log_of,
    string,
)
from tests.support.kv.newer_payloads import STRING_OF_REDIS

NOW = 1_800_000_000_000
PAST, LATER = NOW - 86_400_000, NOW + 5000


def replay(data, **options):
    log = AppendOnlyLog(now_ms=NOW, **options)
    log.read(BufferedReader(BytesIO(data)))
    return log, {(one.database, one.key): one for _, group in log.groups() for one in group}


def strings(data):
    """Return the value and deadline of each short string."""
    log, records = replay(data)
    assert list(log.left_out.lines()) == []
    return {place: (one.value[2:], one.expires_at_ms) for place, one in records.items()}


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ((f"SET k v PXAT {PAST}", f"PEXPIREAT k {LATER}"), (b"v", LATER)),
        ((f"SET k 1 PXAT {PAST}", "INCR k"), (b"2", PAST)),
        (("SET k v", f"EXPIREAT k {PAST // 1000}", "PERSIST k"), (b"v", 0)),
        (("SET k v PX 3000", "EXPIRE k 86400"), (b"v", NOW + 86_400_000)),
        (("SETEX k 5 v", f"PEXPIREAT k {PAST} GT"), (b"v", LATER)),
        (("SET a v", "PEXPIREAT a 0", "RENAME a k", "APPEND k w"), (b"vw", 1)),
        ((f"MSETEX 1 k EX NX PXAT {PAST}", "SET k b IFEQ EX KEEPTTL"), (b"b", PAST)),
        ((f"MSETEX 1 k v EX 100 PXAT {LATER}",), (b"v", LATER)),
        (("SET k a", f"SET k IFDEQ IFDEQ 0123456789abcdef PXAT {LATER}"), (b"IFDEQ", LATER)),
        ((f"SET k v PXAT {(1 << 63) - 1}",), (b"v", (1 << 63) - 1)),
    ],
)
def test_nothing_expires_while_a_log_is_replayed(lines, expected):
    assert strings(log_of(*lines)) == {(0, b"k"): expected}


def test_expired_keys_of_the_saved_part_and_of_restore_can_be_revived():
    saved = file_of(database(0, entry(b"k", string(b"1"), PAST)))
    restore = encode_request((b"RESTORE", b"r", b"%d" % PAST, STRING_OF_REDIS, b"ABSTTL"))
    data = saved + restore + log_of("INCR k", "PERSIST k", f"PEXPIREAT r {LATER}")
    assert strings(data) == {(0, b"k"): (b"2", 0), (0, b"r"): (b"text", LATER)}


def test_hash_fields_do_not_expire_during_replay():
    short = b"\x18" + PAST.to_bytes(8, "little") + b"\x01\x01\x01f\x011"
    data = file_of(database(0, entry(b"h", short))) + log_of(
        "HINCRBY h f 1", f"HSETEX h PXAT {PAST} FIELDS 1 g w", f"HPEXPIREAT h {LATER} FIELDS 1 g"
    )
    (part,) = parts_of(replay(data)[1][0, b"h"])
    assert part.items == [b"f", b"2", b"g", b"w"]
    assert part.field_deadlines == ((b"f", PAST), (b"g", LATER))


def test_transactions_databases_and_annotations_are_followed():
    data = log_of(
        "SET gone 1", "FLUSHALL", "#TS:1", "SELECT 1", "MULTI", "SET a 1", "SELECT 2", "SET b 2",
        "EXEC", "#TS:2", f"SET m 3 PXAT {PAST}", "MOVE m 20", "COPY b c DB 1", "SWAPDB 20 4",
        "SELECT 5", "SET gone 1", "FLUSHDB", "MULTI", "SET gone 1", "DISCARD", "#TS:3",
    )  # fmt: skip
    assert strings(data) == {
        (1, b"a"): (b"1", 0), (1, b"c"): (b"2", 0), (2, b"b"): (b"2", 0), (4, b"m"): (b"3", PAST)
    }  # fmt: skip
    log, records = replay(data, database=2)
    assert (list(records), log.left_out.databases) == ([(2, b"b")], {1: 2, 4: 1})


def test_a_key_that_cannot_be_replayed_is_left_out_with_its_copies():
    saved = file_of(database(0, entry(b"module", OF_A_MODULE), entry(b"gone", OF_A_MODULE)))
    lines = ("DEL gone", "SET k 1", "VADD k", "RENAME k l", "ARSET a 0 x", "SET a 1")
    log, records = replay(saved + log_of(*lines))
    assert list(records) == [(0, b"a")]
    assert list(log.left_out.keys) == [
        "values of Redis modules",
        "keys changed by VADD, which cannot be replayed (raftkv lacks this module)",
    ]


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("LMOVEM from to LEFT RIGHT COUNT 2", "LMOVEM"),
        ("new.join 2 to from", "NEW.JOIN"),
        ("JSON.COPY from to", "JSON.COPY"),
        ("FT.ADD index to 1 FIELDS f v", "FT.ADD"),
        ("SFLUSH 0 16383", "SFLUSH"),
        ("CLUSTER DROPSLOT 1", "CLUSTER DROPSLOT"),
        ("FUNCTION RENAME a b", "FUNCTION RENAME"),
        ("FUNCTION RESTORE damaged", "FUNCTION RESTORE"),
        ("EVAL x 1 from", "EVAL"),
        ("TRIMSLOTS RANGES 2 0 5", "TRIMSLOTS"),
        ("TRIMSLOTS RANGES 1 0 16384", "TRIMSLOTS"),
        ("TRIMSLOTS EXCEPT 1 0 5", "TRIMSLOTS"),
    ],
)
def test_a_write_that_may_have_changed_any_key_ends_the_replay(line, name):
    before = log_of("RPUSH from a b", "RPUSH to c")
    with pytest.raises(RaftKvError, match=f"^byte {len(before)}: {name} .*BGREWRITEAOF"):
        replay(before + log_of(line, "RPUSH to d"))


def test_a_command_that_changes_no_key_is_reported_without_blaming_one():
    log, records = replay(log_of("SET SET 1", "CONFIG SET maxmemory 1"))
    assert (list(records), log.left_out.keys) == ([(0, b"SET")], {})
    assert "CONFIG SET" in log.left_out.refused[0]


def test_an_unknown_option_costs_only_the_keys_of_its_command():
    log, records = replay(log_of("RPUSH a 1", "LMOVE a b LEFT MIDDLE", "SET k 1"))
    assert list(records) == [(0, b"k")]
    assert re.match("2 keys, .* by LMOVE, .*BGREWRITEAOF", next(log.left_out.lines()))


def test_what_sort_makes_of_a_key_that_is_left_out_is_left_out():
    lines = ("RPUSH l 1", "SET w1 a NEWOPTION", "SORT l GET w* STORE out")
    assert (0, b"out") not in replay(log_of(*lines))[1]


A, B = key_slot(b"a"), key_slot(b"b")


@pytest.mark.parametrize(
    "line", [f"TRIMSLOTS RANGES 2 0 0 {A - 1} {A}", f"cluster flushslot {A} ASYNC"]
)
def test_the_keys_of_a_slot_that_moved_away_are_dropped(line):
    saved = file_of(database(0, entry(b"{a}saved", string(b"1")), entry(b"{a}m", OF_A_MODULE)))
    data = saved + log_of("SET a 5", "SET {a}2 5", "SET b 5", line, "INCR a")
    assert strings(data) == {(0, b"a"): (b"1", 0), (0, b"b"): (b"5", 0)}


def test_a_key_that_moved_here_is_restored_even_without_a_checksum():
    payload = STRING_OF_REDIS[:-8] + bytes(8)
    restore = encode_request((b"RESTORE-ASKING", b"k", b"%d" % LATER, payload, b"ABSTTL"))
    assert strings(restore) == {(0, b"k"): (b"text", LATER)}


def test_the_partial_keys_of_an_unfinished_migration_are_left_out():
    begin = "CLUSTER SYNCSLOTS ESTABLISH SOURCE id NAME {0} SLOTSRANGE {1} {1}".format
    lines = (begin("one", A), begin("two", B), "SET a 1", "SET b 1")
    log, records = replay(log_of(*lines, "CLUSTER SYNCSLOTS FINISH STATE SUCCESS NAME two"))
    assert list(records) == [(0, b"b")]
    assert re.match("1 key, such as a: .*still moving", next(log.left_out.lines()))


@pytest.mark.parametrize(("code", "version"), [(40, 15), (24, 81)])
def test_a_restored_value_of_an_unknown_type_is_left_out_with_its_code(code, version):
    values = {b"new": bytes((code, 0)), b"k": string(b"v")}
    restores = ((b"RESTORE", key, b"0", seal(value, version)) for key, value in values.items())
    log, records = replay(b"".join(map(encode_request, restores)))
    assert list(records) == [(0, b"k")]
    assert f"type {code}" in next(log.left_out.lines())


def test_stream_commands_of_newer_servers_are_replayed():
    head = (
        "XADD s 1-1 f v",
        "XADD s 2-1 f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
    )
    newer = (
        "XADD s KEEPREF MAXLEN = 9 3-1 f v",
        "XACKDEL s g IDS 1 1-1",
        "XDELEX s KEEPREF IDS 1 2-1",
    )
    older = ("XADD s 3-1 f v", "XACK s g 1-1", "XDEL s 1-1 2-1")
    assert replay(log_of(*head, *newer))[1] == replay(log_of(*head, *older))[1] != {}
    released = replay(log_of(*head, "XNACK s g FAIL IDS 1 1-1 RETRYCOUNT 7 FORCE"))[1][0, b"s"]
    reader = RdbReader(released.value, bytes_max=999, items_max=999)
    (group,) = read_stream(reader.take(1)[0], reader).groups
    assert group.pending[0] == (1, 1, b"", FIRST_RELEASED, 7)
    log, records = replay(log_of("XADD s IDMP p i 1-1 f v"))
    assert (len(records), "idempotent producers" in next(log.left_out.lines())) == (1, True)


def test_function_libraries_are_those_at_the_end():
    other = LIBRARY.replace(b"name=lib", b"name=other")
    data = file_of(FUNCTION) + encode_request((b"FUNCTION", b"LOAD", other))
    assert replay(data)[0].libraries == [LIBRARY, other]
    assert replay(data + log_of("FUNCTION DELETE lib"))[0].libraries == [other]


def test_an_incomplete_end_is_dropped_and_reported():
    whole, rest = log_of("SET k 1"), log_of("MULTI", "INCR k", "EXEC")
    for size in (1, 9, 15, 25, len(rest) - 14, len(rest) - 4):
        log, records = replay(whole + rest[:size])
        assert records[0, b"k"].value == b"\0\x011"
        assert f"transaction at byte {len(whole)}" in next(log.left_out.lines())
    with pytest.raises(RaftKvError, match="incomplete command"):
        AppendOnlyLog(now_ms=NOW).read(BufferedReader(BytesIO(rest[:9])), is_last=False)
    with pytest.raises(RaftKvError, match=f"byte {len(whole)}: invalid command"):
        replay(whole + b"damage\r\n" + whole)


def test_an_annotation_does_not_swallow_a_file_whose_line_ends_were_converted():
    log, _ = replay(log_of("#TS:1", "SET k 1").replace(b"\r\n", b"\r"))
    assert log.left_out.is_incomplete


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_manifest_lists_the_base_first_and_no_history(tmp_path, encoding):
    lines = (
        "# note", 'file "a b\\xc3\\xa9" seq 2 type i startoffset 0', "file old seq 1 type h",
        "file base seq 2 type b", "",
    )  # fmt: skip
    (tmp_path / "a.manifest").write_bytes("\r\n".join(lines).encode(encoding))
    assert listed_files(manifest_at(tmp_path)) == [tmp_path / "base", tmp_path / "a bé"]


@pytest.mark.parametrize("text", ["", "file ../x seq 1 type b", "file x", "file x type i\n" * 2])
def test_an_invalid_manifest_is_refused(tmp_path, text):
    with pytest.raises(RaftKvError, match="must contain one"):
        manifest_at(tmp_path)
    (tmp_path / "a.manifest").write_text(text)
    with pytest.raises(RaftKvError, match=r"a\.manifest.* (must be|is not a valid manifest)"):
        listed_files(tmp_path / "a.manifest")


def test_keys_of_module_commands_are_left_out_with_the_reason():
    log, records = replay(log_of("BF.ADD filter a", "SET k 1"))
    assert list(records) == [(0, b"k")]
    assert list(log.left_out.keys) == [
        "keys changed by BF.ADD, which cannot be replayed (raftkv lacks this module)"
    ]


def test_options_behind_hash_fields_are_replayed():
    first = (f"HSETEX h FNX PXAT {PAST} FIELDS 1 a 1", f"HPEXPIREAT h {LATER} GT FIELDS 1 a")
    behind = (f"HSETEX h FIELDS 1 a 1 PXAT {PAST} FNX", f"HPEXPIREAT h {LATER} FIELDS 1 a GT")
    assert replay(log_of(*behind))[1][0, b"h"] == replay(log_of(*first))[1][0, b"h"]


@pytest.mark.parametrize(
    "line", ["XTRIM s MAXLEN = 1 LIMIT 1", "XADD s LIMIT 1 DELREF MINID = 4 4-0 LIMIT 1"]
)
def test_the_limit_of_a_trim_that_redis_made_exact_is_ignored(line):
    log, records = replay(log_of(*(f"XADD s {id_} LIMIT 1" for id_ in (1, 2, 3)), line))
    assert list(log.left_out.lines()) == []
    reader = RdbReader(records[0, b"s"].value, bytes_max=1000, items_max=100)
    entries = read_stream(reader.take(1)[0], reader).entries
    assert [tuple(entry[2]) for entry in entries] == [(b"LIMIT", b"1")]


@pytest.mark.parametrize("options", ["MAXLEN ~ 0 LIMIT 1", "LIMIT 1 MINID ~ 9"])
def test_an_approximate_trim_keeps_its_limit(options):
    _, records = replay(log_of(*(f"XADD s {id_} f v" for id_ in (1, 2, 3)), f"XTRIM s {options}"))
    reader = RdbReader(records[0, b"s"].value, bytes_max=1000, items_max=100)
    assert [entry[0] for entry in read_stream(reader.take(1)[0], reader).entries] == [2, 3]


REDIS_8, VALKEY = b"\xfa\x09redis-ver\x058.8.0", b"\xfa\x0avalkey-ver\x058.1.0"


def documents_after(server, lines):
    """Replay commands on `{"a":1}`; return the report, and the texts with their deadlines."""
    saved = file_of(server, entry(b"d", document(b"\xa1\x61a\x01", 4), LATER))
    log, records = replay(saved + log_of(*lines.split(";")))
    parts = [part for record in records.values() for part in parts_of(record)]
    return list(log.left_out.lines()), [(*one.items, one.expires_at_ms) for one in parts]


@pytest.mark.parametrize(
    ("server", "lines", "expected"),
    [
        (
            NOTE,
            "json.numincrby d a 1; JSON.MSET d $.b [] d $.c 1; JSON.DEL d c",
            [(b'{"a":2,"b":[]}', LATER)],
        ),
        (NOTE, "JSON.MSET d $ 1 d . [1,2]; JSON.MSET d $[0] 3 d $[1] 4", [(b"[3,4]", LATER)]),
        (NOTE, "JSON.NUMPOWBY d a 2; JSON.DEL d $; JSON.SET d $ {} NX", [(b"{}", 0)]),
        (NOTE, "JSON.NUMINCRBY d $..['a','b'] 1", [(b'{"a":2}', LATER)]),
        (REDIS_8, "JSON.FORGET d $.a", []),
        (REDIS_8, "JSON.DEL d $.a; JSON.SET d $ 2 NX", [(b"2", 0)]),
        (REDIS_8, "JSON.CLEAR d", [(b"{}", LATER)]),
        (VALKEY, "JSON.DEL d $.a; JSON.DEL d $.a", [(b"{}", LATER)]),
        (REDIS_8, "JSON.SET d $ 2 XX", [(b"2", LATER)]),
        (VALKEY, "JSON.SET d $ 2 XX", [(b"2", 0)]),
    ],
)
def test_json_commands_have_the_effect_that_they_had_in_the_source(server, lines, expected):
    assert documents_after(server, lines) == ([], expected)


@pytest.mark.parametrize(
    "line",
    [
        "JSON.DEL d $.a",
        "JSON.DEL d $.b",
        "JSON.DEL d $[?(@=~'a')]",
        "JSON.SET d $.b.c 1",
        "JSON.MERGE d $.b.c 1",
        "JSON.SET d $ [0.1234567] FPHA FP16",
        "JSON.MSET d $.a 2 d $.b.c 1",
        "JSON.MSET d $.b {} d $.b.c 1",
        "JSON.MSET d $.b 1 d $.* 2",
        "JSON.NUMPOWBY d $.a 2",
        "JSON.NUMINCRBY d $['a','a'] 1",
        "JSON.NUMINCRBY d $..*..a 1",
        "JSON.NUMINCRBY d $.a 9223372036854775807",
    ],
)
def test_a_document_whose_state_in_the_source_is_uncertain_is_left_out(line):
    (report,), found = documents_after(NOTE, f"{line}; JSON.SET d $.z 1")
    assert (f"such as d: keys changed by {line.split()[0]}," in report, found) == (True, [])
