"""Index definitions in Redis' files and replies. The samples follow RediSearch's source code."""

import contextlib
from io import BufferedReader, BytesIO

import pytest

from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.commands.index_schema import parse_schema
from raftkv.migrate.aof_files import AppendOnlyLog
from raftkv.migrate.indexes import Alias, are_equivalent, read_index, read_indexes
from raftkv.migrate.redis_source import RedisSource, parse_address
from tests.support.cli.rdb import SCHEMA, file_of, log_of, search_data, text
from tests.support.client.fake_cluster import Failing, FakeCluster

NUMBER = ("n", 0, 2, 0, -1)


def schema(words):
    return parse_schema(words.encode().split())


PLAIN = schema("SCHEMA n NUMERIC")


def saved(name, flags=0x53, field=NUMBER, rule=(0, 0, 0, 0), language=0, end=(0, 0)):
    return (name, flags, 1, *field, "HASH", 1, "", *rule, 1.0, language, 0, *end)


def loaded(data, **options):
    log = AppendOnlyLog(now_ms=1, **options)
    log.read(BufferedReader(BytesIO(data)))
    return log


def indexes_in(version, *values):
    return loaded(file_of(search_data(version, *values))).indexes


@pytest.mark.parametrize(
    ("versions", "flat", "hnsw"),
    [
        ([20], (1024, 1024), (1, 0, 4, 2, 1024, 8, 100, 20)),
        ([21], (0, 1024, 1024), (1, 0, 4, 2, 0, 1024, 8, 100, 20)),
        ([22, 23, 24], (0, 1024, 1024), (2, 1, 0, 0, 4, 2, 0, 1024, 8, 100, 20)),
        ([25, 26], (0,), (2, 1, 0, 0, 4, 2, 0, 8, 100, 20, 0.0)),
        ([27], (0,), (2, 1, 0, 0, 4, 2, 0, 8, 100, 20, 0.0, 1)),
    ],
)
def test_every_encoding_gives_the_same_schema(versions, flat, hnsw):
    fields = (
        "t", 1, "$.t", 1, 0x82, -1, 0, 2.0,
        "$.g", 0, 8, 0x100, -1, 7, b"\0",
        "$.s", 0, 8, 0, -1, 6, b"|",
        "$.n", 0, 2, 0x21, 0,
        "$.p", 0, 4, 4, -1,
        "$.f", 0, 16, 0x200, -1, 24, 0, 1, 3, 1, *flat,
        "$.h", 0, 16, 0, -1, 16, *hnsw,
    )  # fmt: skip
    for version in versions:
        rule = ("JSON", 2, "a:", "b:", 0, 0, 0, 0, 0.5, 0, *[0] * (version >= 24))
        found = indexes_in(version, 1, "i", 0xC05B, 7, *fields, *rule, 1, b"of", 0, 0)
        assert found == {b"i": schema(SCHEMA)}


@pytest.mark.parametrize(
    ("reason", "parts"),
    [
        ("FILTER", {"rule": (1, "@n>1", 0, 0, 0)}),
        ("SCORE_FIELD", {"rule": (0, 0, 1, "s", 0)}),
        ("LANGUAGE", {"language": 9}),
        ("NOFREQS", {"flags": 0x43}),
        ("TEMPORARY", {"flags": 0x253, "end": (5000, 0)}),
        ("synonyms", {"flags": 0x153, "end": (1, "car", 1, "group", 0, 0)}),
        ("PHONETIC", {"field": ("t", 0, 1, 9, 0, 0, 1.0)}),
        ("GEOSHAPE", {"field": ("s", 0, 32, 0, -1, 1)}),
        ("SVS", {"field": ("v", 0, 16, 0, -1, 8, 2, 3, 0, 0, 2, 0, 0, 0, 32, 200, 0, 10, 0.1)}),
    ],
)
def test_an_unsupported_index_is_named_and_the_next_is_read(reason, parts):
    found = indexes_in(25, 2, *saved("odd", **parts), *saved("i"))
    assert (reason in found[b"odd"], found[b"i"]) == (True, PLAIN)


def test_an_alias_is_read_with_its_index():
    found = indexes_in(25, 1, *saved("i", end=(0, 1, "other")))
    assert found == {b"i": PLAIN, b"other": Alias(b"i")}


def test_unreadable_module_data_is_reported_unless_it_has_no_index():
    values = (2, *saved("a"), *saved("b"))
    assert indexes_in(99, 0) == {}
    assert list(indexes_in(99, *values)) == [b"a", b"b"]
    shortened = [(25, *values[:at], *values[at + 1 :]) for at in range(len(values))]
    for data in [(99, *values), (25, *values, 0), *shortened]:
        assert {"cannot be read" in one for one in indexes_in(*data).values()} == {True}


@pytest.mark.parametrize("value", [b"", b"junk", log_of("FT.CREATE")])
def test_a_malformed_auxiliary_field_is_damage(value):
    with pytest.raises(RaftKvError, match="malformed index"):
        loaded(file_of(b"\xfa" + text(b"raftkv-index") + text(value)))


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("FT._CREATEIFNX i SCHEMA t TAG; ft.create j SCHEMA n NUMERIC", {b"i": PLAIN, b"j": PLAIN}),
        ("_FT._ALTERIFNX i SCHEMA ADD t TAG", {b"i": schema("SCHEMA n NUMERIC t TAG")}),
        ("FT._ALIASADDIFNX a i; FT._ALIASDELIFX a", {b"i": PLAIN}),
        ("FT.ALIASUPDATE a i; FT._DROPINDEXIFX a _FORCEKEEPDOCS", {}),
        (
            "FT.CREATE j SCHEMA n NUMERIC; FT.ALIASADD a i; FT.ALIASUPDATE a j",
            {b"i": PLAIN, b"j": PLAIN, b"a": Alias(b"j")},
        ),
        ("FT._DROPIFX i KEEPDOCS", {}),
        ("FT.SYNUPDATE i g car auto", {b"i": "raftkv does not support synonyms"}),
        ("FLUSHDB", {}),
        ("SELECT 1; FLUSHDB", {b"i": PLAIN}),
        ("SELECT 1; FLUSHALL", {}),
    ],
)
def test_a_log_gives_the_indexes_at_its_end(lines, expected):
    log = loaded(file_of(search_data(25, 1, *saved("i"))) + log_of(*lines.split(";")))
    list(log.groups())
    assert (log.indexes, list(log.left_out.lines())) == (expected, [])


@pytest.mark.parametrize("drop", ["FT._DROPINDEXIFX i DD", "FT._DROPIFX i"])
def test_deletions_that_a_log_does_not_list_are_reported(drop):
    assert loaded(log_of("FT.CREATE i SCHEMA t TAG", drop)).left_out.is_incomplete


@pytest.mark.parametrize(
    ("rule", "options", "kind", "expected"),
    [
        (b"default_score 1 indexes_all false", b"MAXTEXTFIELDS", b"NUMERIC", PLAIN),
        (b"", b"", b"NUMERIC", schema("SCORE 0 SCHEMA n NUMERIC")),
        (b"filter @n>1", b"", b"NUMERIC", "FILTER"),
        (b"default_language german", b"", b"NUMERIC", "GERMAN"),
        (b"", b"NOOFFSETS", b"NUMERIC", "NOOFFSETS"),
        (b"", b"", b"VECTOR", "try an RDB file"),
    ],
)
def test_the_info_of_redis_gives_a_schema_or_a_reason(rule, options, kind, expected):
    reply = [
        b"index_options", options.split(),
        b"index_definition", [b"key_type", b"HASH", b"prefixes", [b""], *rule.split()],
        b"attributes", [[b"identifier", b"n", b"attribute", b"n", b"type", kind]],
    ]  # fmt: skip
    found = read_index(lambda _command: reply, b"i")
    assert expected in found if isinstance(expected, str) else found == expected


def test_a_redis_without_search_has_no_indexes():
    error = CommandError("ERR unknown command")
    assert read_indexes(lambda _command: error) == {}


def test_only_what_changes_results_makes_schemas_differ():
    other = SCHEMA.replace("a: b:", "b: a:").replace(" of ", " OF ").replace("M 8", "M 9")
    assert are_equivalent(schema(SCHEMA), schema(other))
    assert not are_equivalent(schema(SCHEMA), schema(SCHEMA.replace("DIM 4", "DIM 5")))
    assert not are_equivalent(PLAIN, schema("STOPWORDS 0 SCHEMA n NUMERIC"))


def test_an_import_is_incomplete_if_redis_hides_the_synonyms():
    with FakeCluster() as redis:
        redis.canned |= {
            b"INFO": b"redis_version:8.0.0\r\nrole:master\r\n",
            b"SELECT": b"OK",
            b"FT._LIST": [b"i"],
            b"FT.INFO": Failing("ERR no definition"),
            b"FT.SYNDUMP": Failing("NOPERM this user has no permissions to run the 'x' command"),
        }
        address = parse_address(f"redis://{redis.addresses[0]}", pytest.fail)
        with contextlib.closing(RedisSource(address, offset=0, database=0)) as source:
            list(source.groups())
    assert any("its synonyms, if any: NOPERM" in one for one in source.left_out.refused)
