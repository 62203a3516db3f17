"""The command table against a real redis-server, and against the store's own lists."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.acl.command_sets import ABSENT
from raftkv.kv.catalog.opcodes import is_sliced, is_write
from raftkv.server.command_table import CommandSpec, Kind
from raftkv.server.commands.registry import HANDLERS, PARSERS, standard_commands
from tests.support.cluster.wire import encode
from tests.support.differential.oracles import SHARED, Oracle, Servers, keywords, oracle_of
from tests.support.differential.redis_process import Failed, RedisConnection
from tests.support.server.command_table import ALL, PARSED, TABLE, request_for
from tests.support.server.harness import Node
from tests.tools.absent_commands import names, options


def words(values: list[Any]) -> set[str]:
    return {getattr(value, "text", None) or value.decode() for value in values}


def test_every_command_of_redis_is_here_or_has_a_reason(oracles: Servers) -> None:
    theirs = {name.lower() for name in words(oracles(Oracle.REDIS_8).call(b"COMMAND", b"LIST"))}
    assert theirs - SHARED.keys() == names()
    assert names() <= ABSENT, "access rules must accept these names"
    assert {oracle_of(SHARED[name]) for name in SHARED.keys() - theirs} <= {Oracle.VALKEY}


def tokens(docs: Any) -> set[bytes]:
    """Return the literal words in a reply of COMMAND DOCS."""
    if not isinstance(docs, list):
        return set()
    found = {value.upper() for name, value in pairwise(docs) if name == b"token"}
    return found.union(*map(tokens, docs))


def test_every_option_of_redis_is_here_or_is_listed(oracles: Servers) -> None:
    # Our syntax lines have a placeholder for these.
    values = b"* = ~ $ M KM FT MI MASTER NORMAL PUBSUB REPLICA SLAVE YES NO"
    filters = {"client|kill": b"ADDR ID LADDR MAXAGE SKIPME TYPE USER"}
    absent = {}
    for name, row in SHARED.items():
        if not ALL[name].subcommands:
            theirs = tokens(oracles(Oracle.REDIS_8).call(b"COMMAND", b"DOCS", name))
            ours = {*keywords(row), *values.split(), *filters.get(name, b"").split()}
            if theirs - ours:
                absent[name] = words(list(theirs - ours))
    assert absent == options()


@pytest.mark.parametrize("name", SHARED)
def test_arity_flags_and_key_positions_are_those_of_redis(name: str, oracles: Servers) -> None:
    redis = oracles(oracle_of(SHARED[name]))
    (theirs,) = redis.call(b"COMMAND", b"INFO", name.encode())
    spec = ALL[name]
    assert theirs is not None
    # These have had the option WITHSCORE since Redis 7.2.
    assert spec.arity == (-abs(theirs[1]) if name in ("zrank", "zrevrank") else theirs[1])
    # Scripts may call these in Redis 7.4.
    dropped = {"noscript"} if "blocking" in spec.flags or name == "wait" else set()
    if name in ("hexpire", "hexpireat", "hpexpire", "hpexpireat"):
        dropped = {"denyoom"}  # as in Redis 8
    elif name == "waitaof":
        dropped = {"blocking"}  # it returns at once
    assert set(spec.flags) == words(theirs[2]) - dropped
    added = {"@blocking"} if name == "wait" else set()  # as in Redis 7.4
    assert {f"@{category}" for category in spec.categories} == words(theirs[6]) | added
    assert [spec.first_key, spec.last_key, spec.key_step] == theirs[3:6]
    if len(theirs[8]) == 1:
        specification = dict(zip(theirs[8][0][::2], theirs[8][0][1::2], strict=True))
        assert set(spec.key_flags) == words(specification[b"flags"])


@pytest.mark.parametrize("spec", PARSED, ids=lambda spec: spec.name)
def test_the_kind_of_a_command_fits_what_its_parser_makes(spec: CommandSpec) -> None:
    for request in request_for(spec):
        command = spec.parse(request, Limits())
        if is_write(command):
            assert spec.kind == (Kind.BLOCKING if "blocking" in spec.flags else Kind.WRITE)
        elif is_sliced(command):
            assert (spec.long_form or spec).kind == Kind.SLICED
        else:
            # Without options these only read, and may go through the log.
            expected = {
                "getex": Kind.WRITE, "sort": Kind.WRITE, "scan": Kind.ALONE, "lcs": Kind.ALONE,
                "eval_ro": Kind.ALONE, "kv|eval_ro": Kind.ALONE, "evalsha_ro": Kind.ALONE,
                "fcall_ro": Kind.ALONE,
                "hgetex": Kind.WRITE, "kv|session": Kind.WRITE,
                "watch": Kind.WATCH, "georadius": Kind.WRITE, "georadiusbymember": Kind.WRITE,
                    "xread": Kind.BLOCKING,
            }.get(spec.name, Kind.READ)  # fmt: skip
            assert spec.kind == expected


def test_every_parser_and_handler_is_in_the_table() -> None:
    parsed = {
        spec.name.split("|")[0].upper().encode() for spec in TABLE.all() if hasattr(spec, "parse")
    }
    assert parsed == {*PARSERS, b"KV"}
    assert {name for name, spec in ALL.items() if hasattr(spec, "handle")} == set(HANDLERS)


def test_every_row_has_an_implementation() -> None:
    for spec in TABLE.all():
        assert hasattr(spec, "parse") or hasattr(spec, "handle") or spec.subcommands, spec.name


WRONG = [
    "GET",
    "GET a b",
    "SET a",
    "FOO a b",
    "FOO",
    "CLIENT",
    "CLIENT FOO",
    "CLIENT GETNAME x",
    "CLIENT SETNAME",
    "COMMAND FOO",
    "COMMAND COUNT x",
    "COMMAND GETKEYS GET",
    "COMMAND GETKEYS PING a",
    "COMMAND GETKEYS NOPE a",
    "COMMAND GETKEYS GET a b",
    "COMMAND LIST x",
    "CONFIG FOO x",
    "CONFIG GET",
    "CONFIG SET maxclients",
    "CONFIG SET foo 1",
    "CONFIG SET maxclients abc",
    "OBJECT",
    "OBJECT FOO",
    "OBJECT ENCODING",
    "OBJECT ENCODING a b",
    "MEMORY FOO",
    "CLUSTER",
    "CLUSTER FOO x y",
    "HELLO 4",
    "HELLO x",
    "HELLO 3 FOO",
    "HELLO 3 AUTH a",
    "HELLO 2 AUTH a b",
    "AUTH a",
    "AUTH a b",
    "AUTH a b c",
    "SELECT x",
    "CLIENT SETNAME a\x01b",
    "CLIENT NO-EVICT x",
    "CLIENT KILL nope",
    "CLIENT KILL 1.2.3.4:1",
    "CLIENT KILL ID x",
    "CLIENT KILL ID 0",
    "CLIENT KILL FOO 1",
    "CLIENT KILL ID 99 SKIPME x",
    "CLIENT KILL TYPE x",
    "CLIENT LIST ID x",
    "CLIENT LIST TYPE x",
    "CLIENT LIST FOO",
    "PING a b",
    "ECHO",
    "TIME x",
    "READONLY x",
    "ROLE x",
    "RESET x",
    "MULTI x",
    "EXEC x",
    "EXEC",
    "DISCARD",
    "DISCARD x",
    "WATCH",
    "UNWATCH x",
    "EVAL",
    "EVAL x",
    "EVAL x y",
    "EVAL x -1",
    "EVAL x 2 a",
    "EVALSHA abc 0",
    "EVALSHA abc x",
    "SCRIPT",
    "SCRIPT FOO",
    "SCRIPT LOAD",
    "SCRIPT EXISTS",
    "SCRIPT FLUSH x",
    "SCRIPT FLUSH SYNC x",
]


@pytest.mark.parametrize("line", WRONG)
def test_errors_are_those_of_redis(line: str, redis: RedisConnection) -> None:
    theirs = redis.call(*line.encode().split(b" "))
    assert isinstance(theirs, Failed)
    assert Node().client().ask(encode(*line.split(" "))) == theirs.text


UNKNOWN = [
    [b"x" * 200, b"y" * 200],
    [b"foo", b"a" * 100, b"b" * 100, b"c"],
    [b"foo", b"\x00\xff", b"b\r\n"],
    [b"foo\x00bar", b"x"],
    [b"caf\xc3\xa9", b"\xe2\x82\xac"],
    [b"", b"a"],
    [b"foo", *[b"a"] * 200],
    [b"client", b"a" * 200],
    [b"client", b"a\r\nb"],
]


@pytest.mark.parametrize("request_words", UNKNOWN, ids=range(len(UNKNOWN)))
def test_unknown_commands_are_shown_as_redis_shows_them(
    request_words: list[bytes], redis: RedisConnection
) -> None:
    redis.send(encode(*request_words))
    theirs = redis.file.readline()
    client = Node().client()
    client.send(encode(*request_words))
    assert bytes(client.transport.written) == theirs


def test_resolve_raises_only_command_errors() -> None:
    for request in ([b""], [b"\xff"], [b"GET"], [b"object"], [b"command"], [b"OBJECT", b"\xff"]):
        try:
            TABLE.resolve(request)
        except CommandError as error:
            assert error.message.startswith("ERR ")


def test_two_tables_do_not_share_counters() -> None:
    first, second = standard_commands(), standard_commands()
    first.by_command[b"get"].calls += 1
    assert second.by_command[b"get"].calls == 0
    first.reset_counters()
    assert first.by_command[b"get"].calls == 0
