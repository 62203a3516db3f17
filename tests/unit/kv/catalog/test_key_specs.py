"""Where the keys of a request are: for COMMAND GETKEYS, ACL, redirects and databases alike."""

from __future__ import annotations

import pytest

from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, Opcode
from raftkv.kv.catalog.request_keys import qualify
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.store import KvStore
from tests.support.cluster.wire import encode
from tests.support.differential.oracles import SHARED, Oracle, oracle_of
from tests.support.kv.driver import apply, words
from tests.support.releases import commands_of
from tests.support.server.command_table import PARSED, request_for
from tests.support.server.harness import Node
from tests.support.sweep.cases import cases_of

pytestmark = pytest.mark.usefixtures("cheap_passwords")

NO_KEY = "NOPERM this user has no permissions to access one of the keys used as arguments"
# Every word with a colon is a key.
REQUESTS = [
    "kv lease detach pay:lock",
    "KV LEASE Detach pay:lock",
    "kv lease attach 7 pay:a pay:b",
    "XREAD COUNT 1 STREAMS pay:a pay:b 0 0",
    "xreadgroup group streams streams noack streams pay:a >",
    "SORT pay:a LIMIT 0 1 store pay:b",
    "GEORADIUSBYMEMBER pay:a store 1 m STORE pay:b",
    "ZUNIONSTORE pay:a 2 pay:b pay:c WEIGHTS 1 2",
    "KV ONCE 1 1 1 KV EXEC 1 pay:a 0 2 3 SET pay:b v 2 GET pay:c",
    "KV TXN 1 pay:a VALUE = v 1 2 DEL pay:b 1 2 DEL pay:c",
]


def keys_of(line):
    return [word for word in words(line) if b":" in word]


@pytest.mark.parametrize("line", REQUESTS)
def test_all_agree_on_the_keys_of_a_request(line):
    keys = keys_of(line)
    client = Node().client()
    assert client.ask(f"COMMAND GETKEYS {line}") == keys
    assert [key for key, _ in client.ask(f"COMMAND GETKEYSANDFLAGS {line}")] == keys
    assert qualify(words(line), 3) == [prefix_of(3) * (word in keys) + word for word in words(line)]
    assert Node("n2").client().ask(line).startswith(f"MOVED {key_slot(keys[0])} ")
    for forbidden in keys:
        rules = [b"~" + key for key in keys if key != forbidden]
        client.ask(encode("ACL", "SETUSER", "app", "reset", "on", "nopass", "+@all", *rules))
        app = client.node.client()
        app.ask("AUTH app any")
        assert app.ask(line) == NO_KEY


def test_a_key_may_be_named_like_an_option():
    client = Node().client()
    for line in ("SELECT 3", "RPUSH l 2 1", "SORT l STORE store DESC"):
        client.ask(line)
    assert client.ask("LRANGE store 0 -1") == [b"2", b"1"]


def requests_with_keys(lines):
    """Yield the lines, and requests with every option of every command, each with its server."""
    for line in lines:
        yield Oracle.REDIS_7_0, words(line)
    for spec in PARSED:
        row = SHARED.get(spec.name)
        # Redis fails on a PFMERGE without sources.
        if row and (spec.first_key or "movablekeys" in row.flags) and spec.name != "pfmerge":
            examples = [case.words for case in cases_of(row, varied=False)]
            for request in (*request_for(spec), *examples):
                yield oracle_of(row, request), request


@pytest.mark.parametrize("oracle", Oracle)
def test_getkeys_answers_as_redis_does(oracles, oracle):
    lines = [
        "EVAL x 0", "EVAL x 0 a", "EVAL x 2 a", "EVAL x y", "FCALL f 1 a b", "ZUNION 3 a b",
        "ZUNION 0 a", "ZUNIONSTORE t 0 a", "SORT a STORE b STORE c", "SORT a BY store GET b",
        "XREAD COUNT 1 a b", "SSUBSCRIBE c", "SPUBLISH c m", "PING", "KEYS a",
    ]  # fmt: skip
    client, redis = Node().client(), oracles(oracle)
    for judge, request in requests_with_keys(lines):
        if judge is oracle:
            theirs = redis.call(b"COMMAND", b"GETKEYS", *request)
            ours = client.ask(encode("COMMAND", "GETKEYS", *request))
            assert ours == (theirs if isinstance(theirs, list) else theirs.text), request


@pytest.mark.slow
def test_getkeysandflags_answers_as_redis_does(oracles):
    lines = [
        "SET a 1 GET", "BITFIELD a GET u8 0", "BITFIELD a SET u8 0 1", "SORT a STORE b", "KEYS a",
        "GEORADIUS a 1 1 1 m STORE b", "EVAL x 0", "EVAL x 2 a b", "EVAL_RO x 1 a", "PFMERGE a b",
        "ZUNION 2 a b", "LMPOP 2 a b LEFT", "XREAD STREAMS a b 0 0", "MSET a 1 b 2", "DEL a b",
        "XREADGROUP GROUP g c STREAMS a >", "GET a b", "NOPE a",
    ]  # fmt: skip
    client, differences = Node().client(), []
    for oracle, request in requests_with_keys(lines):
        redis = oracles(Oracle.REDIS_7_4 if oracle is Oracle.REDIS_7_0 else oracle)
        reply = redis.call(b"COMMAND", b"GETKEYSANDFLAGS", *request)
        if isinstance(reply, list):
            theirs = [[key, [flag.text.encode() for flag in flags]] for key, flags in reply]
            if {b"IFEQ", b"IFNE"} & set(request) and b"access" not in theirs[0][1]:
                # A condition reveals the value, so raftkv requires read access.
                theirs[0][1].insert(1, b"access")
        else:
            theirs = reply.text
        if (ours := client.ask(encode("COMMAND", "GETKEYSANDFLAGS", *request))) != theirs:
            differences.append((request, ours, theirs))
    assert not differences


@pytest.mark.parametrize(
    "line",
    [f"KV EXEC {2**63 - 1} a 1", f"KV TXN {2**62} a 1", "KV ONCE 1 1 1 " * 2000 + "SET a 1"],
    ids=["exec", "txn", "nested"],
)
def test_an_impossible_wrapper_gets_an_error(line):
    client = Node().client()
    for before in ("ACL SETUSER app on nopass +@all ~a", "AUTH app any", "SELECT 1"):
        client.ask(before)
    assert client.ask(line).startswith("ERR")
    assert client.ask("PING") == b"PONG"


@pytest.mark.parametrize(
    ("line", "before", "after"),
    [
        ("kv lease detach pay", True, False),
        ("KV RANGE a PREFIX1b", True, False),
        ("SORT a STORE store DESC", False, True),
        (f"KV EXEC {2**63 - 1} a 1", INTERNAL_ERROR, True),
    ],
)
def test_a_dryrun_in_the_log_changes_its_answer_only_with_version_4(line, before, after):
    request = [word.replace(b"PREFIX1", prefix_of(1)) for word in words(line)]
    store = KvStore()
    for level, expected in (
        (cluster_version.VERSION_3, before),
        (cluster_version.VERSION_4, after),
    ):
        *_, result = apply(store, [
            (int(Opcode.SET_LEVEL), level),
            (int(Opcode.ACL_SETUSER), b"app", b"+@all", b"~a*", b"~store"),
            (int(Opcode.ACL_DRYRUN), b"app", *request),
        ])  # fmt: skip
        assert (result if expected is INTERNAL_ERROR else result == "OK") == expected


@pytest.mark.parametrize(
    ("line", "before"),
    [
        ("WAITAOF 0 0 0", "ERR Command 'WAITAOF' not found"),
        ("CLUSTER MYSHARDID", "ERR Command 'CLUSTER' not found"),
        ("RAFT BACKUP BEGIN", "ERR Command 'RAFT' not found"),
        ("RAFT CONFIG RESET name", "ERR Command 'RAFT' not found"),
        ("KV LEASED k", "ERR Command 'KV' not found"),
        ("ZRANK k m WITHSCORE", "ERR wrong number of arguments for 'zrank' command"),
        ("ZREVRANK k m WITHSCORE", "ERR wrong number of arguments for 'zrevrank' command"),
        ("KV EXEC 0 1 1 WAITAOF", b"This user has no permissions to run the 'waitaof' command"),
    ],
)
def test_a_dryrun_in_the_log_knows_new_commands_only_from_version_4(line, before):
    store = KvStore()
    for level, expected in ((cluster_version.VERSION_3, before), (cluster_version.VERSION_4, "OK")):
        dry_run = (int(Opcode.ACL_DRYRUN), b"default", *words(line))
        _, result = apply(store, [(int(Opcode.SET_LEVEL), level), dry_run])
        assert getattr(result, "message", result) == expected


@pytest.mark.parametrize("level", [3, 4, 5])
def test_a_dryrun_knows_exactly_the_commands_of_its_release(level):
    names = [row.name.lower() for row in ROWS if not row.is_container]
    dry_runs = [(int(Opcode.ACL_DRYRUN), b"default", *name.encode().split(b"|")) for name in names]
    _, *results = apply(KvStore(), [(int(Opcode.SET_LEVEL), level), *dry_runs])
    unknown = {
        name
        for name, result in zip(names, results, strict=True)
        if getattr(result, "message", "").endswith("not found")
    }
    # The ACL treats COMMAND as one command.
    assert unknown == set(names) - commands_of(level) - {"command|getkeysandflags"}


@pytest.mark.parametrize(("level", "is_allowed"), [(4, True), (5, False)])
def test_a_dryrun_knows_implied_denials_from_version_5(level, is_allowed):
    *_, result = apply(KvStore(), [
        (int(Opcode.SET_LEVEL), level),
        (int(Opcode.ACL_SETUSER), b"ann", b"+@all", b"-config"),
        (int(Opcode.ACL_DRYRUN), b"ann", b"RAFT", b"SETTINGS"),
    ])  # fmt: skip
    assert (result == "OK") is is_allowed


@pytest.mark.parametrize("line", ["SET k v IFEQ guess", "DELEX k IFEQ guess", "DELIFEQ k guess"])
def test_a_write_only_user_cannot_compare_a_value(line):
    client = Node().client()
    client.ask("ACL SETUSER app on nopass +@all %W~k")
    client.ask("AUTH app any")
    assert client.ask(line) == NO_KEY
