"""Databases 0 to 15: each has its own keys, whatever a client does with them."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.kv.catalog.databases import MARK
from tests.support.cluster.wire import encode
from tests.support.kv.driver import check_invariants, reload
from tests.support.server.harness import Client, FrontEnds, Node, pipeline


def ask_all(client: Client, *lines: str) -> list[Any]:
    return [client.ask(line) for line in lines]


def send_all(client: Client, *lines: str) -> list[Any]:
    return client.ask_all(*lines, turns=len(lines))


def selected(node: Node, database: int) -> Client:
    client = node.client()
    assert client.ask(f"SELECT {database}") == b"OK"
    return client


def test_each_database_has_its_own_keys(node: Node) -> None:
    zero, three, five = node.client(), selected(node, 3), selected(node, 5)
    for number, client in enumerate((zero, three, five)):
        client.ask(f"MSET k {number} only{number} x")
    for number, client in enumerate((zero, three, five)):
        assert client.ask("GET k") == b"%d" % number
        assert sorted(client.ask("KEYS *")) == [b"k", b"only%d" % number]
        assert client.ask("KEYS only*") == [b"only%d" % number]
        assert sorted(client.ask("SCAN 0 COUNT 10000")[1]) == [b"k", b"only%d" % number]
        assert client.ask("SCAN 0 MATCH k COUNT 10000")[1] == [b"k"]
        assert client.ask("DBSIZE") == 2
        assert client.ask("RANDOMKEY") in (b"k", b"only%d" % number)
    info = zero.ask("INFO keyspace")
    for part in (b"db0:keys=2,expires=0", b"db3:keys=2", b"db5:keys=2"):
        assert part in info
    assert b" db=3 " in three.ask("CLIENT LIST")


def test_a_flush_takes_the_keys_of_one_database(node: Node) -> None:
    zero, three = node.client(), selected(node, 3)
    for client in (zero, three):
        client.ask(encode("MSET", *(word for n in range(1500) for word in (f"k{n}", "v"))))
    assert three.ask("FLUSHDB") == b"OK"
    assert (zero.ask("DBSIZE"), three.ask("DBSIZE")) == (1500, 0)
    three.ask("SET a 1")
    assert zero.ask("FLUSHDB") == b"OK"
    assert (zero.ask("DBSIZE"), three.ask("DBSIZE"), three.ask("GET a")) == (0, 1, b"1")
    check_invariants(node.shared.store)
    assert reload(node.shared.store).state_hash == node.shared.store.state_hash
    zero.ask("FLUSHALL")
    assert three.ask("GET a") is None


@pytest.mark.parametrize("call", ["'MOVE','k',1", "'COPY','k','k','DB',1", "'SWAPDB',0,1"])
def test_a_script_counts_the_first_key_of_another_database_there(node: Node, call: str) -> None:
    client = node.client_after("SET k v")
    script = f"redis.call({call}) redis.call('DEL','k') return redis.call('DBSIZE')"
    assert client.ask(encode("EVAL", script, "0")) == 0
    assert selected(node, 1).ask("GET k") == b"v"


def test_requests_pipelined_after_select_use_the_new_database(node: Node) -> None:
    client = node.client()
    lines = ["SET a 0", "SELECT 1", "SET a 1", "SELECT 2", "SET a 2", "SELECT 0", "GET a"]
    assert send_all(client, *lines)[-1] == b"0"
    assert ask_all(client, "SELECT 1", "GET a", "SELECT 2", "GET a") == [b"OK", b"1", b"OK", b"2"]
    assert ask_all(client, "RESET", "GET a") == [b"RESET", b"0"]


NAMES = [
    ("RPUSH l x", "BLPOP l 0", [b"l", b"x"]),
    ("RPUSH l x", "LMPOP 1 l LEFT", [b"l", [b"x"]]),
    ("ZADD z 1 x", "BZPOPMIN z 0", [b"z", b"x", b"1"]),
    ("XADD s 1-1 f v", "XREAD STREAMS s 0", [[b"s", [[b"1-1", [b"f", b"v"]]]]]),
    ("SET k v", "KV RANGE PREFIX k KEYSONLY", None),
    ("SET k v", "OBJECT ENCODING k", b"embstr"),
    ("MSET w_1 2 w_2 1", "SORT l BY w_* STORE to", 0),
    ("SADD s x", "SUNIONSTORE to s none", 1),
]


@pytest.mark.parametrize(("before", "line", "reply"), NAMES)
def test_clients_see_no_names_but_their_own(before: str, line: str, reply: Any, node: Node) -> None:
    client = selected(node, 7)
    client.ask(before)
    told = client.ask(line)
    assert reply is None or told == reply
    assert str(MARK)[2:-1] not in repr(told)
    assert node.client().ask("KEYS *") == []


def test_keys_go_to_other_databases(node: Node) -> None:
    zero, one = node.client(), selected(node, 1)
    zero.ask("SET a 1 PX 100000")
    assert ask_all(zero, "MOVE a 1", "MOVE a 1", "EXISTS a") == [1, 0, 0]
    assert one.ask("PTTL a") > 50_000
    assert ask_all(one, "COPY a b DB 0", "COPY a a DB 0", "COPY a a DB 0") == [1, 1, 0]
    assert ask_all(one, "MOVE a 1", "MOVE a 16", "COPY a a") == [
        "ERR source and destination objects are the same",
        "ERR DB index is out of range",
        "ERR source and destination objects are the same",
    ]
    assert zero.ask("MGET a b") == [b"1", b"1"]
    zero.ask("DEL b")
    assert zero.ask("SWAPDB 0 1") == b"OK"
    zero.ask("SET zero 1")
    assert (sorted(zero.ask("KEYS *")), one.ask("KEYS *")) == ([b"a", b"zero"], [b"a"])
    check_invariants(node.shared.store)


def test_transactions_scripts_and_numbered_writes_stay_in_their_database(node: Node) -> None:
    client = selected(node, 4)
    client.ask("SET k 1")
    assert ask_all(client, "WATCH k", "MULTI", "INCR k", "DBSIZE", "SELECT 4", "EXEC")[-1] == [
        2, 1, b"OK"
    ]  # fmt: skip
    script = "redis.call('SET', KEYS[1], ARGV[1]) return {redis.call('KEYS', '*'), KEYS[1]}"
    names, key = client.ask(encode("EVAL", script, "1", "s", "v"))
    assert (sorted(names), key) == ([b"k", b"s"], b"s")
    client.ask("MULTI")
    client.ask(encode("EVAL", "return redis.call('INCR', 'k')", "0"))
    assert client.ask("EXEC") == [3]
    client.ask("KV SESSION OPEN")
    assert client.ask(encode("KV", "ONCE", "1", "1", "1", "INCR", "k")) == 4
    evaluated = ("EVAL", "return redis.call('INCR', 'k')", "0")
    assert client.ask(encode("KV", "ONCE", "1", "2", "1", *evaluated)) == 5
    assert client.ask("KV TXN 1 k VALUE = 5 1 2 INCR k 0")[:2] == [1, [6]]
    elsewhere = "redis.call('SELECT', 2) redis.call('SET', 'x', 1) return redis.call('DBSIZE')"
    assert client.ask(encode("EVAL", elsewhere, "0")) == 1
    assert client.ask("GET x") is None
    assert node.client().ask("KEYS *") == []


@pytest.mark.parametrize("line", ["SELECT 16", "SELECT -1", "SELECT x"])
def test_a_select_that_is_refused_ends_the_connection(line: str, node: Node) -> None:
    client = node.client()
    assert [str(reply)[:3] for reply in send_all(client, line, "SET a 1")] == ["ERR"]
    assert client.transport.closed
    assert node.client().ask("GET a") is None


def test_select_inside_multi_names_the_same_database_or_nothing(node: Node) -> None:
    client = selected(node, 4)
    assert "current database" in send_all(client, "MULTI", "SELECT 5", "SET a 1", "EXEC")[-1]
    assert client.transport.closed


def test_selected_database_applies_to_forwarded_requests() -> None:
    cluster = FrontEnds(on_follower="proxy")
    client = cluster["n2"].client()
    assert client.ask("SELECT 3") == b"OK"
    client.send(pipeline("SET k v", "KEYS *"))
    cluster.turn(6)
    assert client.replies() == [b"OK", [b"k"]]
    assert cluster["n1"].client().ask("KEYS *") == []


def test_keyspace_notifications_name_the_database(node: Node) -> None:
    listener = node.client_after("CONFIG SET notify-keyspace-events KEA", "PSUBSCRIBE __key*")
    selected(node, 3).ask("SET k v")
    told = [message[2:] for message in listener.replies() if message[0] == b"pmessage"]
    assert [b"__keyspace@3__:k", b"set"] in told
    assert [b"__keyevent@3__:set", b"k"] in told
