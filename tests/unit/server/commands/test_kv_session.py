"""KV SESSION, KV ONCE and KV OUTCOME in the server: parsing, routing and bad input."""

from __future__ import annotations

import hashlib

import pytest
from redis.lock import Lock
from valkey.lock import Lock as ValkeyLock

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import ONCE_OPCODES
from raftkv.kv.state.system.sessions import OnceSession
from raftkv.kv.store import KvStore
from raftkv.seams import DISCARDED, NOT_LEADER, TIMEOUT
from raftkv.server.command_table import Kind
from tests.support.cases import first_short
from tests.support.cluster.wire import encode
from tests.support.kv.driver import reload
from tests.support.server.command_table import PARSED, TABLE, fixtures_for, request_for
from tests.support.server.harness import FrontEnds, Node, pipeline

NOT_AN_INTEGER = "ERR value is not an integer or out of range"
NOT_ONCE = "ERR KV ONCE must wrap a write to keys or leases, got '{}'"
FROM_ONE = "ERR write numbers must be at least 1, got {}"
TTL_RANGE = "ERR TTL must be from 1000 to 86400000 ms, got {}"
EXPIRED = "UNKNOWN session expired"


def arity(subcommand: str) -> str:
    return f"ERR wrong number of arguments for 'kv|{subcommand}' command"


BAD_INPUT = [
    ("KV ONCE", arity("once")),
    ("KV ONCE 1 1 1", arity("once")),
    ("KV ONCE x 1 1 INCR n", NOT_AN_INTEGER),
    ("KV ONCE 1 x 1 INCR n", NOT_AN_INTEGER),
    ("KV ONCE 1 1 x INCR n", NOT_AN_INTEGER),
    ("KV ONCE 1 01 1 INCR n", NOT_AN_INTEGER),
    ("KV ONCE 1 9223372036854775808 1 INCR n", NOT_AN_INTEGER),
    ("KV ONCE 1 0 0 INCR n", FROM_ONE.format(0)),
    ("KV ONCE 1 1 -1 INCR n", FROM_ONE.format(-1)),
    (
        "KV ONCE 1 1 2 INCR n",
        "ERR the lowest unfinished write number must not exceed this write's number (1), got 2",
    ),
    ("KV ONCE 1 1 1 INCR", "ERR wrong number of arguments for 'incr' command"),
    ("KV ONCE 1 1 1 INCRBY n x", NOT_AN_INTEGER),
    ("KV ONCE 1 1 1 SET k v foo", "ERR syntax error"),
    ("KV ONCE 1 1 1 NOSUCH a", "ERR unknown command 'NOSUCH', with args beginning with: 'a' "),
    ("KV ONCE 1 1 1 GET n", NOT_ONCE.format("get")),
    ("KV ONCE 1 1 1 KEYS *", NOT_ONCE.format("keys")),
    ("KV ONCE 1 1 1 SCAN 0", NOT_ONCE.format("scan")),
    ("KV ONCE 1 1 1 PING", NOT_ONCE.format("ping")),
    ("KV ONCE 1 1 1 MULTI", NOT_ONCE.format("multi")),
    ("KV ONCE 1 1 1 EXEC", NOT_ONCE.format("exec")),
    ("KV ONCE 1 1 1 WATCH n", NOT_ONCE.format("watch")),
    ("KV ONCE 1 1 1 RAFT STATUS", NOT_ONCE.format("raft|status")),
    ("KV ONCE 1 1 1 KV GET n", NOT_ONCE.format("kv|get")),
    ("KV ONCE 1 1 1 KV ONCE 1 2 1 INCR n", NOT_ONCE.format("kv|once")),
    ("KV ONCE 1 1 1 KV OUTCOME 1 2", NOT_ONCE.format("kv|outcome")),
    ("KV ONCE 1 1 1 KV SESSION OPEN", NOT_ONCE.format("kv|session")),
    ("KV ONCE 1 1 1 KV EXEC 0 1 1 INFO", "ERR Command not allowed inside a transaction"),
    ("KV ONCE 7 1 1 INCR n", EXPIRED),
    ("KV ONCE -1 1 1 INCR n", EXPIRED),
    ("KV OUTCOME", arity("outcome")),
    ("KV OUTCOME 1", arity("outcome")),
    ("KV OUTCOME 1 1 1", arity("outcome")),
    ("KV OUTCOME x 1", NOT_AN_INTEGER),
    ("KV OUTCOME 1 x", NOT_AN_INTEGER),
    ("KV OUTCOME 1 0", FROM_ONE.format(0)),
    ("KV OUTCOME 7 1", EXPIRED),
    ("KV SESSION", arity("session")),
    ("KV SESSION NOSUCH", "ERR syntax error"),
    ("KV SESSION NOSUCH 1", "ERR syntax error"),
    ("KV SESSION OPEN TTL", "ERR syntax error"),
    ("KV SESSION OPEN 5000", "ERR syntax error"),
    ("KV SESSION OPEN FOO 5000", "ERR syntax error"),
    ("KV SESSION OPEN TTL 5000 6000", "ERR syntax error"),
    ("KV SESSION OPEN TTL x", NOT_AN_INTEGER),
    ("KV SESSION OPEN TTL 999", TTL_RANGE.format(999)),
    ("KV SESSION OPEN TTL 86400001", TTL_RANGE.format(86400001)),
    ("KV SESSION OPEN TTL -1", TTL_RANGE.format(-1)),
    ("KV SESSION KEEPALIVE", "ERR syntax error"),
    ("KV SESSION KEEPALIVE x", NOT_AN_INTEGER),
    ("KV SESSION KEEPALIVE 1 2", "ERR syntax error"),
    ("KV SESSION CLOSE", "ERR syntax error"),
    ("KV SESSION CLOSE x", NOT_AN_INTEGER),
    ("KV SESSION INFO", "ERR syntax error"),
    ("KV SESSION INFO x", NOT_AN_INTEGER),
    ("KV SESSION LIST 1", "ERR syntax error"),
]


@pytest.mark.parametrize(("line", "reply"), BAD_INPUT, ids=[line for line, _ in BAD_INPUT])
def test_bad_input_is_refused_and_changes_nothing(line, reply, node, client):
    assert client.ask(line) == reply
    assert node.shared.store.revision == 0
    assert client.ask("KV SESSION OPEN") == 1
    if reply != EXPIRED:
        assert node.shared.store.applied_index == 1


FILLED = """
SET s abc | SET n 5 | SET f 1.5 | HSET h a 1 b 2 c x | SADD t a b c d e | ZADD z 1 a 2 b 3 c 4 d
KV LEASE GRANT 100000 ID 9 | KV SET held v LEASE 9
"""
# Kinds of results that the examples of the commands do not have.
RARE_RESULTS = """
GETDEL none | INCR s | RENAME none q | HINCRBY h c 1 | LPOP none | LPOP none 2 | LMPOP 1 none LEFT
LMOVE none k LEFT RIGHT | SPOP none | SPOP none 2 | ZADD z NX INCR 2 a | ZPOPMIN none
ZMPOP 1 none MIN | BITFIELD s GET u8 0 OVERFLOW FAIL INCRBY u2 102 9 | FUNCTION LOAD x=1
KV EXEC 0 3 2 INCR n 2 HGETALL h 3 ZPOPMAX z 2 | KV EXEC 1 s 99 1 2 INCR n | KV EXEC 0 0
KV EXEC 0 4 2 SMEMBERS t 3 KV|GET s 1 PING 2 INCR s | KV TXN 0 1 4 ZRANGE z 0 -1 0
KV LEASE GRANT 5000 ID 9 | KV LEASE KEEPALIVE 1 | KV LEASE REVOKE 1 | KV LEASE TTL 1
KV SET q w LEASE 1 | KV TXN 0 2 6 KV|LEASE GRANT 5000 ID 7 6 KV|SET q w LEASE 7 0
"""

_SCRIPTS = {
    Lock.LUA_RELEASE_SCRIPT: [],
    Lock.LUA_EXTEND_SCRIPT: ["5000", "0"],
    Lock.LUA_REACQUIRE_SCRIPT: ["5000"],
    # The scripts of redis-py before 8.2.
    ValkeyLock.LUA_EXTEND_SCRIPT: ["5000", "0"],
    ValkeyLock.LUA_REACQUIRE_SCRIPT: ["5000"],
}


def sessions_of(store: KvStore) -> dict[int, OnceSession]:
    return store._keyspace.system.sessions.by_id


def requests(text: str) -> list[list[str]]:
    lines = text.strip().replace("\n", " | ").split(" | ")
    return [line.replace("KV|", "KV ").split() for line in lines]


def is_numbered(spec, request) -> bool:
    try:
        return spec.parse(request, Limits())[0] in ONCE_OPCODES
    except CommandError:
        return False  # sweep/test_cases.py reports an invalid example


def all_writes() -> list[list[bytes]]:
    """Return the examples of every write to keys, rare results, and the scripts of locks."""
    writes = requests(RARE_RESULTS)
    for script, words in _SCRIPTS.items():
        digest = hashlib.sha1(script.encode()).hexdigest()
        for token in ("1.5", "other"):
            writes.append(["EVALSHA", digest, "1", "f", token, *words])
        writes.append(["EVAL", script, "1", "f", "1.5", *words])
    examples = [
        request
        for spec in PARSED
        for request in request_for(spec)
        if spec.kind == Kind.WRITE and is_numbered(spec, request)
    ]
    return examples + [[word.encode() for word in words] for words in writes]


@pytest.mark.long_except("2-*", "3-SET *")
@pytest.mark.parametrize("words", all_writes(), ids=lambda words: b" ".join(words)[:60])
@pytest.mark.parametrize("protocol", first_short(["2", "3"]))
def test_kv_once_returns_the_plain_writes_result(words: list[bytes], protocol: str) -> None:
    replies: list[object] = []
    for head in ([], ["KV", "ONCE", "1", "1", "1"]):
        node = Node()
        client = node.client()
        client.ask(encode("HELLO", protocol))
        client.ask("KV SESSION OPEN")
        for request in (*requests(FILLED), *fixtures_for(TABLE.resolve(words), words)):
            client.ask(encode(*request))
        replies.append(client.ask(encode(*head, *words)))
        if head:
            assert client.ask(encode(*head, *words)) == replies[-1]
            assert client.ask("KV OUTCOME 1 1") == [b"applied", replies[-1]]
            answers = sessions_of(node.shared.store)[1].answers
            assert sessions_of(reload(node.shared.store))[1].answers == answers
    assert str(replies[0]) == str(replies[1])
    assert "internal error" not in str(replies[1])


def test_session_commands() -> None:
    client = Node().client()
    assert client.ask("KV SESSION OPEN") == 1
    assert client.ask("kv session open ttl 5000") == 2
    assert client.ask("KV ONCE 1 1 1 INCR n") == 1
    assert client.ask("kv once 1 1 1 incr n") == 1
    assert client.ask("KV ONCE 1 2 2 KV EXEC 0 2 2 INCR n 2 GET n") == [2, b"2"]
    assert client.ask("KV ONCE 1 2 2 KV EXEC 0 2 2 INCR n 2 GET n") == [2, b"2"]
    assert client.ask("KV ONCE 1 3 3 LPUSH n a").startswith("WRONGTYPE")
    assert client.ask("KV ONCE 1 1 1 INCR n") == EXPIRED
    assert client.ask("KV OUTCOME 1 2") == EXPIRED
    applied, error = client.ask("KV OUTCOME 1 3")
    assert (applied, str(error)[:9]) == (b"applied", "WRONGTYPE")
    assert client.ask("KV OUTCOME 1 4") == [b"fenced"]
    assert client.ask("KV ONCE 1 4 3 INCR n") == "NOTAPPLIED fenced"
    assert client.ask("KV SESSION LIST") == [1, 2]
    assert client.ask("KV SESSION KEEPALIVE 2") == 1
    assert client.ask("KV SESSION CLOSE 2") == 1
    assert client.ask("KV SESSION KEEPALIVE 2") == 0
    assert client.ask("KV SESSION INFO 2") is None
    info = client.ask("KV SESSION INFO 1")
    assert dict(zip(info[::2], info[1::2], strict=True)) == {
        b"id": 1,
        b"ttl_ms": 60_000,
        b"remaining_ms": 60_000,
        b"lowest": 3,
        b"results": 1,
        b"fenced": 1,
        b"bytes": 193,
    }
    assert any("ONCE <session>" in str(line) for line in client.ask("KV HELP"))


def test_a_script_is_executed_once_by_its_text_and_by_its_digest() -> None:
    client = Node().client_after("KV SESSION OPEN", "SET k token")
    script = ["EVAL", Lock.LUA_RELEASE_SCRIPT, "1", "k", "token"]
    for _ in range(2):
        assert client.ask(encode("KV", "ONCE", "1", "1", "1", *script)) == 1
    assert client.ask(encode("KV", "ONCE", "1", "2", "2", *script)) == 0
    wrong = client.ask(encode("KV", "ONCE", "1", "3", "3", "EVAL", "return 1", "1"))
    assert wrong == "ERR Number of keys can't be greater than number of args"
    assert client.ask("KV OUTCOME 1 3") == [b"fenced"]


def test_a_retry_may_use_another_resp_version() -> None:
    node = Node()
    old, new = node.client(), node.client()
    new.send("HELLO 3")
    new.replies()
    assert old.ask("KV SESSION OPEN") == 1
    old.ask("KV EXEC 0 1 6 HSET h a 1 b 2")
    once = "KV ONCE 1 1 1 KV EXEC 0 1 2 HGETALL h"
    assert old.ask(once) == [[b"a", b"1", b"b", b"2"]]
    assert new.ask(once) == [{b"a": b"1", b"b": b"2"}]
    assert new.ask("KV OUTCOME 1 1") == [b"applied", [{b"a": b"1", b"b": b"2"}]]


def test_session_commands_are_rejected_in_multi() -> None:
    client = Node().client()
    for line in ("KV SESSION LIST", "KV ONCE 1 1 1 INCR n", "KV OUTCOME 1 1"):
        assert client.ask("MULTI") == b"OK"
        assert client.ask(line) == "ERR Command not allowed inside a transaction"
        assert client.ask("EXEC").startswith("EXECABORT")
    reply = client.ask("KV EXEC 0 1 7 KV ONCE 1 1 1 INCR n")
    assert reply == "ERR Command not allowed inside a transaction"


def test_pipelined_kv_once_is_one_run(node, client):
    client.ask("KV SESSION OPEN")
    client.send(pipeline("KV ONCE 1 1 1 INCR n", "KV ONCE 1 2 1 INCR n", "GET n", "INCR n"))
    node.replica.turn()
    assert client.replies() == [1, 2, b"2", 3]
    assert [name for name, _ in node.replica.asked] == ["propose", "propose"]


class TestRouting:
    def test_a_follower_redirects(self) -> None:
        client = FrontEnds()["n2"].client()
        slots = {"KV ONCE 1 1 1 INCR n": 3432, "KV OUTCOME 1 1": 0, "KV SESSION OPEN": 0}
        for line, slot in slots.items():
            client.send(line)
            assert client.replies() == [f"MOVED {slot} 127.0.0.1:7001"]

    def test_a_follower_forwards_in_proxy_routing(self) -> None:
        cluster = FrontEnds(on_follower="proxy")
        client = cluster["n2"].client()
        for line, reply in (("KV SESSION OPEN", 1), ("KV ONCE 1 1 1 INCR n", 1)):
            client.send(line)
            cluster.turn()
            assert client.replies() == [reply]
        other = cluster["n3"].client()
        other.send(pipeline("KV ONCE 1 1 1 INCR n", "KV OUTCOME 1 1"))
        cluster.turn()
        assert other.replies() == [1, [b"applied", 1]]

    def test_a_lost_forward_is_unknown_and_can_be_asked_about(self) -> None:
        cluster = FrontEnds(on_follower="proxy")
        client = cluster["n2"].client()
        client.send("KV SESSION OPEN")
        cluster.turn()
        assert client.replies() == [1]
        cluster["n2"].network.is_holding = True
        client.send(pipeline("KV ONCE 1 1 1 INCR n", "GET n"))
        cluster["n2"].wait(5000)
        assert client.replies() == ["UNKNOWN timeout", "NOTAPPLIED timeout"]
        leader = cluster["n1"].client()
        assert leader.ask("KV OUTCOME 1 1") == [b"fenced"]
        cluster["n2"].network.deliver()
        cluster.turn()
        assert leader.ask("GET n") is None

    @pytest.mark.parametrize("failure", [TIMEOUT, DISCARDED])
    def test_failures_are_reported_as_for_any_write(self, failure, node, client):
        client.send("KV ONCE 1 1 1 INCR n")
        node.replica.fail_all(failure)  # type: ignore[arg-type]
        (reply,) = client.replies()
        word = "NOTAPPLIED" if failure.definite else "UNKNOWN"  # type: ignore[attr-defined]
        assert reply == f"{word} {failure.reason}"  # type: ignore[attr-defined]

    def test_an_unproposed_write_is_rerouted(self) -> None:
        cluster = FrontEnds(on_follower="proxy")
        client = cluster["n1"].client_after("KV SESSION OPEN")
        client.send("KV ONCE 1 1 1 INCR n")
        cluster.lead("n3")
        cluster["n1"].replica.fail_all(NOT_LEADER)
        cluster.turn()
        assert client.replies() == [1]

    def test_without_a_leader_requests_are_held_then_rejected(self) -> None:
        node = Node(leader=None)
        client = node.client()
        client.send("KV ONCE 1 1 1 INCR n")
        assert client.replies() == []
        node.wait(2001)
        assert client.replies() == ["CLUSTERDOWN no leader elected"]

    @pytest.mark.parametrize("level", ["stale", "lease", "bounded"])
    def test_read_levels_do_not_apply(self, level: str) -> None:
        client = FrontEnds(level=level)["n2"].client()
        client.send("KV SESSION LIST")
        assert client.replies() == ["MOVED 0 127.0.0.1:7001"]
