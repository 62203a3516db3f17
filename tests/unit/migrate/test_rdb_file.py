"""Files of Redis: what is read of them, and what a damaged one does."""

from __future__ import annotations

from io import BytesIO

import pytest

from raftkv.errors import RaftKvError
from raftkv.kv.rdb.dump_restore import unseal
from raftkv.migrate import rdb_file
from raftkv.migrate.compare.values import decoded
from raftkv.migrate.jsonl import parts_of
from raftkv.migrate.rdb_file import RdbFile
from raftkv.migrate.redis_records import Record
from tests.support.cli.rdb import (
    DEADLINE_MS,
    EVERYTHING,
    LIBRARY,
    MORTAL_FIELD,
    MORTAL_FIELDS,
    database,
    entry,
    file_of,
    string,
)
from tests.support.kv.newer_payloads import ARRAY_OF_REDIS, STREAM_OF_REDIS
from tests.support.kv.redis_payloads import PAYLOADS


def read(data: bytes, *, offset: int = 0, number: int | None = 0) -> tuple[RdbFile, list[Record]]:
    file = RdbFile(BytesIO(data), offset=offset, database=number)
    return file, [record for _, group in file.groups() for record in group]


def test_every_value_is_found_in_its_database() -> None:
    file, records = read(EVERYTHING)
    assert records == [Record(name.encode(), body, 0) for name, body in PAYLOADS.items()]
    assert file.left_out.databases == {3: 4}
    assert file.libraries == [LIBRARY]
    assert not file.left_out.is_incomplete


def test_skipped_keys_and_databases_are_reported() -> None:
    file, records = read(EVERYTHING, number=3)
    assert records == [
        Record(b"mortal", string(b"x"), 1 << 45, 3),
        Record(b"used", string(b"y"), 0, 3),
        Record(b"hash", MORTAL_FIELD, 0x7FFFFFFF * 1000, 3),
    ]
    assert file.left_out.databases == {0: len(PAYLOADS)}
    assert list(file.left_out.lines()) == [
        "1 key, such as module: values of Redis modules",
        f"database 0 with {len(PAYLOADS)} keys; --db 0 imports it",
    ]


def test_all_databases_are_read_that_the_cluster_has() -> None:
    file, records = read(EVERYTHING, number=None)
    assert [record.database for record in records] == [0] * len(PAYLOADS) + [3] * 3
    assert not file.left_out.databases
    far = database(20, entry(b"k", string(b"v")))
    file, records = read(file_of(far, database(2, entry(b"k", string(b"v")))), number=None)
    assert [record.database for record in records] == [2]
    assert list(file.left_out.lines()) == [
        "database 20 with 1 key; --db 20 --into NUMBER imports it"
    ]
    assert file.left_out.is_incomplete
    assert [record.database for record in read(file_of(far), number=20)[1]] == [20]


@pytest.mark.parametrize("origin", MORTAL_FIELDS)
def test_fields_keep_their_deadlines(origin: str) -> None:
    head = b"VALKEY080" if origin.startswith("Valkey") else b"REDIS0012"
    data = file_of(
        database(0, entry(b"h", MORTAL_FIELDS[origin]), entry(b"k", string(b"v"))), head=head
    )
    (found, after) = read(data)[1]
    (part,) = parts_of(found)
    assert part.items == [b"f", b"v", b"g", b"w"]
    assert part.field_deadlines == ((b"f", DEADLINE_MS),)
    assert after == Record(b"k", string(b"v"), 0)


def test_streams_of_redis_8_6_are_read_without_what_producers_sent() -> None:
    older = PAYLOADS["a stream of Redis 7.2"]
    producers = b"\x0a\x0b\x01\x01p\x01\x01i\x05\x00\x01\x00"
    newer = bytes((26,)) + older[1:] + producers
    note = b"\xf3\x01abcd\x02\x05\x00"
    file, records = read(file_of(database(0, note + entry(b"s", newer), entry(b"k", string(b"v")))))
    assert "such as s: the ids of idempotent producers" in next(file.left_out.lines())
    expected = [Record(b"s", older, 0), Record(b"k", string(b"v"), 0)]
    assert [(one.key, decoded(one)) for one in records] == [
        (one.key, decoded(one)) for one in expected
    ]


def test_redis_8_8_gives_its_streams_and_loses_only_its_arrays():
    values = {b"s": unseal(STREAM_OF_REDIS), b"a": unseal(ARRAY_OF_REDIS), b"k": string(b"v")}
    data = file_of(database(0, *(entry(*one) for one in values.items())), head=b"REDIS0014")
    file, records = read(data)
    assert [(record.key, record.value[0]) for record in records] == [(b"s", 27), (b"k", 0)]
    assert list(file.left_out.lines()) == [
        "1 key, such as a: arrays, a type that raftkv does not have"
    ]


@pytest.mark.parametrize(
    ("tail", "is_incomplete"), [(b"7ff14cf2ce" * 4, False), (b"\r\n", False), (EVERYTHING, True)],
    ids=["the mark of redis-cli", "a line end", "another file"],
)  # fmt: skip
def test_only_data_after_the_checksum_is_reported(tail, is_incomplete):
    file, _ = read(file_of(database(0, entry(b"k", string(b"v")))) + tail)
    assert (file.left_out.is_incomplete, file.left_out.commands_at) == (is_incomplete, 0)


def test_reading_resumes_from_every_reported_offset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rdb_file, "BATCH_KEYS", 1)
    for number in (None, 0, 3):
        places = [place for place, _ in RdbFile(BytesIO(EVERYTHING), database=number).groups()]
        _, everything = read(EVERYTHING, number=number)
        for count, place in enumerate(places[:-1], 1):
            assert read(EVERYTHING, offset=place, number=number)[1] == everything[count:]


def test_a_truncated_file_yields_its_complete_records_and_then_raises() -> None:
    data = file_of(database(0, *(entry(b"%d" % n, string(b"x" * 9)) for n in range(4))))
    for size in range(len(data)):
        file = RdbFile(BytesIO(data[:size]))
        groups: list[tuple[int, list[Record]]] = []
        with pytest.raises(RaftKvError, match=r"byte \d+: "):
            groups.extend(file.groups())
        found = [record.key for _, group in groups for record in group]
        place = groups[-1][0]
        assert found == [b"%d" % n for n in range(len(found))]
        if found:
            rest = [record.key for record in read(data, offset=place)[1]]
            assert found + rest == [b"0", b"1", b"2", b"3"]


def test_a_changed_byte_is_noticed_at_the_end() -> None:
    data = file_of(database(0, entry(b"k", string(b"value"))))
    place = data.index(b"value")
    with pytest.raises(RaftKvError, match="the checksum is wrong: the file is damaged"):
        read(data[:place] + b"V" + data[place + 1 :])
    # Redis may be told to write none.
    assert len(read(data[:-8] + bytes(8))[1]) == 1


def test_lengths_that_are_made_up_take_no_memory() -> None:
    for body in (b"\0\x81" + b"\x7f" * 8, b"\x01\x81" + b"\x7f" * 8, b"\0\x80\x7f\xff\xff\xff"):
        with pytest.raises(RaftKvError, match="byte "):
            read(file_of(database(0, entry(b"k", body))))


def test_an_unknown_type_or_opcode_is_an_error() -> None:
    for part in (b"\x1f\x01k\x01v", b"\xf6\x01a"):
        with pytest.raises(RaftKvError, match=r"unknown RDB (value type|opcode)"):
            read(file_of(part))
