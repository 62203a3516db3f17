"""Commands and options that came after Redis 7.0, as a client of a node sees them."""

from __future__ import annotations

import re

import pytest

from raftkv.config.schema import DurabilityConfig
from tests.support.cluster.wire import encode
from tests.support.server.harness import FrontEnds, Node
from tests.support.server.requests import ask, wait

ENTRY = [b"2-0", [b"f", b"b"]]
READS = {
    "ZRANK z b WITHSCORE": [1, b"2.5"],
    "ZREVRANK z b withscore": [0, b"2.5"],
    "HSCAN h 0 NOVALUES MATCH f*": [b"0", [b"field"]],
    "XREAD COUNT 9 STREAMS s +": [[b"s", [ENTRY]]],
}
FILL = ("ZADD z 1 a 2.5 b", "HSET h field 1 other 2", "XADD s 1 f a", "XADD s 2 f b")


@pytest.mark.parametrize("database", [0, 3])
def test_new_reads_work_alone_in_a_transaction_and_in_a_script(database):
    client = Node().client()
    for line in (f"SELECT {database}", *FILL):
        client.ask(line)
    for line, reply in READS.items():
        assert client.ask(line) == reply
        assert [client.ask(one) for one in ("MULTI", line, "EXEC")][-1] == [reply]
        script = encode("EVAL", "return redis.call(unpack(ARGV))", "0", *line.split())
        assert client.ask(script) == reply


def test_a_reader_of_the_last_entry_waits_while_there_is_none():
    node = Node()
    ask(node, "XADD t 1 f a")
    readers = [wait(node, f"XREAD BLOCK 0 STREAMS {rest}") for rest in ("s +", "none t + $")]
    ask(node, "XADD s 2 f b", "XADD t 2 f b")
    assert [one.replies() for one in readers] == [[[[b"s", [ENTRY]]]], [[[b"t", [ENTRY]]]]]


def test_setid_takes_the_lowest_and_the_highest_id():
    node = Node()
    ask(node, "XADD s 2 f b", "XGROUP CREATE s g $")
    read = "XREADGROUP GROUP g c STREAMS s >"
    assert ask(node, "XGROUP SETID s g -", read) == [b"OK", [[b"s", [ENTRY]]]]
    assert ask(node, "XGROUP SETID s g +", "XADD s 3 f c", read) == [b"OK", b"3-0", None]


def test_waitaof_counts_the_disks_of_a_majority():
    assert ask(Node(), "SET k 1", "WAITAOF 1 2 0") == [b"OK", [1, 1]]
    assert ask(Node(count=1), "WAITAOF 0 0 0") == [[1, 0]]
    errors = ask(Node(), "WAITAOF 2 0 0", "WAITAOF 0 -1 0", "WAITAOF 0 0 -1")
    assert [one.split()[-1] for one in errors] == ["1", "positive", "negative"]


def test_waitaof_promises_nothing_unless_every_write_is_synced():
    nothing, error = ask(
        Node(durability=DurabilityConfig(sync="interval")), "WAITAOF 0 1 0", "WAITAOF 1 0 0"
    )
    assert nothing == [0, 0]
    assert "durability.sync is 'interval'" in error


def test_all_nodes_have_one_shard_id():
    nodes = FrontEnds().nodes.values()
    (shard,) = {node.client().ask("CLUSTER MYSHARDID") for node in nodes}
    assert len(bytes.fromhex(shard.decode())) == 20
    assert shard not in {node.client().ask("CLUSTER MYID") for node in nodes}


def test_maxage_kills_only_older_connections():
    node = Node()
    old, caller = node.client(), node.client()
    for _ in range(3):
        node.wait(1000)
    young = node.client()
    assert caller.ask("CLIENT KILL MAXAGE 0") == "ERR maxage should be greater than 0"
    assert caller.ask("CLIENT KILL MAXAGE x").startswith("ERR maxage is not an integer")
    assert caller.ask("CLIENT KILL MAXAGE 2") == 1
    assert [one.transport.closed for one in (old, caller, young)] == [True, False, False]


def test_a_repeated_denial_keeps_its_id_and_its_first_time():
    node = Node()
    ask(node, "ACL SETUSER default -get -set")
    first_ms = node.clock.wall_ms()
    ask(node, "GET k", "SET k 1")
    node.wait(700)
    ask(node, "GET k")
    (log,) = ask(node, "ACL LOG")
    assert log[0][-6::2] == [b"entry-id", b"timestamp-created", b"timestamp-last-updated"]
    assert [one[-5::2] for one in log] == [[0, first_ms, first_ms + 700], [1, first_ms, first_ms]]


def test_command_list_has_subcommands():
    every, matching, by_category = ask(
        Node(),
        "COMMAND LIST",
        "COMMAND LIST FILTERBY PATTERN SLOWLOG|*E*T",
        "COMMAND LIST FILTERBY ACLCAT scripting",
    )
    assert {b"get", b"client", b"client|list"} <= set(every)
    assert sorted(matching) == [b"slowlog|get", b"slowlog|reset"]
    assert b"script|kill" in by_category


def test_failed_calls_are_counted_apart_from_rejected_ones():
    node = Node()
    ask(node, "SET k v", "INCR k", "INCR n", "INCR", "SET k v NONSENSE", "CLIENT KILL MAXAGE 0")
    ask(node, "MULTI", "LPUSH l a", "LPUSH k a", "EXEC", "MULTI", "NONSENSE", "EXEC")
    ask(node, "READONLY", "LLEN k")
    (session,) = ask(node, "KV SESSION OPEN")
    ask(node, f"KV ONCE {session} 1 1 SADD k a")

    def counts():
        text = node.client().ask("INFO commandstats").decode()
        found = re.findall(r"cmdstat_(\S+):calls=(\d+).*d_calls=(\d+),failed_calls=([1-9])", text)
        return {name: tuple(map(int, numbers)) for name, *numbers in found}

    assert counts() == {
        "set": (2, 0, 1), "incr": (2, 1, 1), "client|kill": (1, 0, 1), "lpush": (2, 0, 1),
        "exec": (2, 0, 1), "llen": (1, 0, 1), "sadd": (1, 0, 1),
    }  # fmt: skip
    ask(node, "CONFIG RESETSTAT", "INCR n")
    assert counts() == {}
