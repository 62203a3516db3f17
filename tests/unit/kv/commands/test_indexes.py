"""The definitions of search indexes: their commands, permissions, flushes and rollbacks."""

import pytest

from raftkv.errors import CommandError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.cluster_version import SEARCH_INDEXES, VERSION_8
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands.index_schema import arguments_of, parse_schema
from raftkv.kv.commands.indexes import INDEX_EXISTS, UNKNOWN_INDEX
from raftkv.kv.state.system.indexes import ALIASES_MAX, INDEXES_MAX
from raftkv.kv.state.system.sessions import RESULT_BYTES_MAX
from raftkv.system.fair_share import user_limit
from tests.support.kv.driver import (
    check_invariants,
    load_snapshot,
    rehearsed,
    reload,
    snapshot_bytes,
    words,
)
from tests.support.repo import GOLDEN
from tests.tools.golden.write_command_logs import Log, script, search_indexes, transaction

CREATE, DROP = "FT.CREATE i PREFIX 2 a: b: SCHEMA t TAG", "FT.DROPINDEX i DD"


@pytest.fixture
def log():
    log = Log()
    assert log.send(CREATE, "KV SESSION OPEN") == ["OK", 1]
    yield log
    check_invariants(log.store)
    assert reload(log.store).indexes == log.store.indexes


def test_a_name_is_taken_until_its_index_is_dropped(log):
    results = log.send(CREATE, "HSET a:1 t x", "FT.DROPINDEX i ''", DROP, "DBSIZE", CREATE)
    assert results == [ErrorReply(INDEX_EXISTS), 1, "OK", ErrorReply(UNKNOWN_INDEX), 1, "OK"]


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        ("FT.ALIASADD a j", "Alias already exists"),
        ("FT.ALIASUPDATE j i", "Alias conflicts with an existing index name"),
        ("FT.ALIASADD b a", "Unknown index name (or name is an alias itself)"),
        ("FT.ALIASUPDATE a none", "Unknown index name (or name is an alias itself)"),
        ("FT.ALIASDEL i", "Alias does not exist"),
        ("FT.CREATE a SCHEMA t TAG", INDEX_EXISTS),
    ],
)
def test_a_name_stands_for_one_index(log, request_, error):
    log.send("FT.CREATE j SCHEMA t TAG", "FT.ALIASADD a i")
    before = log.store.indexes
    assert (log.send(request_), log.store.indexes) == ([ErrorReply(error)], before)


def test_an_alias_stays_with_an_index_whose_documents_are_being_deleted(log):
    log.send("FT.CREATE j SCHEMA t TAG", "FT.ALIASADD a i", "FT.DROPINDEX a DD")
    assert all(
        "still deleting" in one.message for one in log.send("FT.ALIASUPDATE a j", "FT.ALIASDEL a")
    )
    log.store.cancel_drops()
    assert log.store.indexes[b"i"][1:3] == (None, (b"a",))


def test_the_number_of_aliases_is_limited(log):
    *_, refused = log.send(*(f"FT.ALIASADD {n} i" for n in range(ALIASES_MAX + 1)))
    assert ("its share" in refused.message, log.send("FT.ALIASUPDATE 0 i")) == (True, ["OK"])


def test_aliases_are_logged_and_saved_as_in_the_golden_files():
    log = Log(VERSION_8)
    log.send("ACL SETUSER u +@all ~a:* ~b:*", CREATE, "FT.CREATE j SCHEMA t TAG")
    requests = ("FT.ALIASADD b i", "FT.ALIASUPDATE a i", "FT.ALIASUPDATE c j", "FT.ALIASDEL c")
    commands = [*map(log.parse, requests), (*log.parse("FT.ALIASDEL a"), b"nobody")]
    assert encode_batch(0, 0, 0, commands) == (GOLDEN / "kv/batch-2-aliases.bin").read_bytes()
    *results, denied = log.append(commands)
    assert (results, denied.message[:6]) == (["OK"] * 4, "NOPERM")
    image = (GOLDEN / "kv/image-5-aliases.bin").read_bytes()
    assert snapshot_bytes(log.store) == image
    assert [one.aliases for one in load_snapshot(image).indexes.values()] == [(b"a", b"b"), ()]


def test_the_number_of_indexes_is_limited(log):
    count = user_limit(INDEXES_MAX)
    *_, last, refused = log.send(*(f"FT.CREATE {n} SCHEMA t TAG" for n in range(count)))
    assert last == "OK"
    assert "its share" in refused.message


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        ("FILTER x SCHEMA t TAG", "FILTER"),
        ("LANGUAGE german SCHEMA t TAG", "GERMAN"),
        ("PREFIX 9 a SCHEMA t TAG", "PREFIX"),
        ("SCHEMA t GEOSHAPE", "GEOSHAPE"),
        ("SCHEMA t TEXT PHONETIC dm:en", "PHONETIC"),
        ("SCHEMA t TEXT WEIGHT nan", "WEIGHT"),
        ("SCHEMA t TAG u AS t TAG", "Duplicate"),
        ("SCHEMA v VECTOR FLAT 2 DIM 0", "DIM"),
    ],
)
def test_an_invalid_schema_gets_an_error_that_names_the_cause(arguments, named):
    with pytest.raises(CommandError, match=named):
        parse_schema(words(arguments))


def test_a_schema_survives_its_conversion_to_arguments():
    hashes, documents = load_snapshot(search_indexes().snapshot[1]).indexes.values()
    for schema in (hashes.schema, documents.schema):
        assert parse_schema(arguments_of(schema)) == schema


def test_only_unchanged_documents_of_the_marked_index_are_deleted(log):
    keys = (b"a:1", b"a:2", b"c:1")
    log.send(*([b"HSET", key, b"t", b"x"] for key in keys))
    delete = (int(Opcode.FT_DELETE), b"i", log.store.revision, 1, *keys)
    assert log.append([delete]) == [0]
    assert log.send(DROP, "FT.DROPINDEX i", "HSET a:2 t y", "FT._LIST")[-1] == [b"i"]
    assert log.append([delete, log.parse(CREATE), delete]) == [1, "OK", 0]
    assert log.send("EXISTS a:2 c:1", "FT._LIST") == [2, [b"i"]]


@pytest.mark.parametrize(
    ("rules", "may_drop", "may_delete"),
    [
        ("+@all ~a* ~b:*", True, True),
        ("+ft.dropindex|i +del ~*", True, True),
        ("'(+@search +del ~a:* ~b:*)'", True, True),
        ("+@all ~a:* %R~b:*", True, False),
        ("+@all ~* -del", True, False),
        ("+@search ~* '(+del ~a:*)'", True, False),
        ("+@all ~a:* %W~b:*", False, False),
        ("+@all ~a:* ~b:1* ~b:? ~b:", False, False),
        ("+@all ~a:* '(+@all ~b:*)'", False, False),
        ("+ft.dropindex|other +del ~*", False, False),
    ],
)
def test_a_drop_needs_access_to_every_prefix(log, rules, may_drop, may_delete):
    assert log.send(f"ACL SETUSER u {rules}") == ["OK"]
    for request, is_allowed in ((DROP, may_delete), ("FT.DROPINDEX i", may_drop)):
        results = log.append([log.parse(f"ACL DRYRUN u {request}"), (*log.parse(request), b"u")])
        assert [one == "OK" for one in results] == [is_allowed] * 2


def test_a_drop_is_checked_against_the_index_and_the_users_at_its_place_in_the_log(log):
    log.send("ACL SETUSER u +@all ~a:* ~b:*", "FT.DROPINDEX i", "FT.CREATE i SCHEMA t TAG")
    results = log.append([(*log.parse(DROP), user) for user in (b"u", b"deleted")])
    assert [one.message[:6] for one in results] == ["NOPERM"] * 2


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [("", True), ("-module", False), ("-module|list", False), ("-@search", False)],
)
def test_who_may_search_may_list_modules_after_the_upgrade(rules, is_allowed):
    requests = (f"ACL SETUSER u +@all -@admin {rules}", "ACL DRYRUN u MODULE LIST")
    assert Log(SEARCH_INDEXES - 1).send(*requests)[1] != "OK"
    assert (Log().send(*requests)[1] == "OK") == is_allowed


@pytest.mark.parametrize("databases", [(), (0,), (3,), (0, 3)])
@pytest.mark.parametrize("flush", ["FLUSHDB", "FLUSHALL"])
def test_a_flush_drops_the_indexes_unless_it_is_undone(log, databases, flush):
    for database in databases:
        log.send("HSET a:1 t x", database=database)
    store, call = log.store, f"redis.call('{flush}')"
    indexes, revision = store.indexes, store.revision
    large = (f"SETRANGE k {RESULT_BYTES_MAX} x", "GET k")
    undone = log.send(
        [*words("KV ONCE 1 1 1"), *transaction(flush, *large)],
        [*words("KV ONCE 1 2 1"), *script(f"{call} return ('x'):rep({RESULT_BYTES_MAX + 1})")],
    )
    assert [type(one) for one in undone] == [ErrorReply] * 2
    commands = [*map(log.parse, (DROP, flush, CREATE, script(call), CREATE))]
    rehearsed(store, log.scripts, (store.log_time_ms, log.now_ms, 0), commands)
    assert store.indexes is indexes
    other = reload(store)
    log.send(script(call))
    other.apply(store.applied_index, log.entries[-1][0])
    assert (store.indexes, store.revision) == ({}, revision + 1)
    assert snapshot_bytes(other) == snapshot_bytes(store)
