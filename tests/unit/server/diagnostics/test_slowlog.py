"""Slow requests appear once, truncated, in SLOWLOG and LATENCY."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from raftkv.seams import LEADERSHIP_LOST
from raftkv.types.status import SnapshotStats
from tests.support.cluster.wire import encode
from tests.support.server.harness import FrontEnds, Node, pipeline
from tests.support.server.requests import ask_slowly


def test_a_request_that_took_long_is_logged_with_its_client() -> None:
    client = Node().client_after("CLIENT SETNAME me")
    ask_slowly(client, "SET a 1", 9)
    ask_slowly(client, "GET a", 10)
    ask_slowly(client, "SET b 2", 25)
    newest, older = client.ask("SLOWLOG GET")
    assert older[0] == 0
    assert newest == [1, older[1], 25_000, [b"SET", b"b", b"2"], b"127.0.0.1:50000", b"me"]
    assert older[2:4] == [10_000, [b"GET", b"a"]]
    assert client.ask("SLOWLOG LEN") == 2
    assert client.ask("SLOWLOG GET 1") == [newest]
    assert client.ask("SLOWLOG GET 0") == []
    assert client.ask("SLOWLOG RESET") == b"OK"
    assert client.ask("SLOWLOG GET") == []
    ask_slowly(client, "GET a", 10)
    assert client.ask("SLOWLOG GET")[0][0] == 2


def test_a_slow_turn_logs_each_command_and_script_at_most_three_times() -> None:
    node = Node()
    requests = ["GET a"] * 10 + ["EVAL x 0"] * 10 + ["EVAL y 0", "LRANGE l 0 -1"]
    for turns in (1, 2):
        for request in requests:
            node.client().send(request)
        node.clock.advance(11)
        node.replica.turn()
        logged = Counter(entry[3][1] for entry in node.client().ask("SLOWLOG GET -1"))
        assert logged == {b"a": 3 * turns, b"x": 3 * turns, b"y": turns, b"l": turns}


def test_a_long_turn_logs_more_because_any_request_may_be_its_cause() -> None:
    node = Node()
    for _ in range(60):
        node.client().send("SUNIONSTORE a b c")
    node.clock.advance(200)
    node.replica.turn()
    assert node.client().ask("SLOWLOG LEN") == 50


def test_a_much_slower_request_is_logged_after_similar_ones() -> None:
    node = Node()
    node.client().send("GET old")
    node.clock.advance(50)
    for _ in range(10):
        # With their writes, these are answered first.
        node.client().send(pipeline("GET a", "SET a 1"))
    node.clock.advance(11)
    node.replica.turn()
    assert [entry[2] for entry in node.client().ask("SLOWLOG GET")] == [61_000] + [11_000] * 3


def test_a_batch_is_one_entry_and_long_requests_are_cut() -> None:
    client = Node().client()
    ask_slowly(client, pipeline("SET a 1", "GET a", "GET b"), 10)
    ask_slowly(client, encode("MSET", *map(str, range(60))), 10)
    ask_slowly(client, encode("SET", "a", "x" * 300), 10)
    long, many, batch = (entry[3] for entry in client.ask("SLOWLOG GET"))
    assert batch == [b"SET", b"a", b"1", b"... (2 more requests of the same batch)"]
    assert many == [b"MSET", *(b"%d" % n for n in range(30)), b"... (30 more arguments)"]
    assert long == [b"SET", b"a", b"x" * 128 + b"... (172 more bytes)"]


def test_kv_once_is_shown_as_the_wrapped_write() -> None:
    client = Node().client()
    session = client.ask("KV SESSION OPEN")
    ask_slowly(client, f"KV ONCE {session} 1 1 INCR a", 10)
    assert client.ask("SLOWLOG GET")[0][3] == [b"INCR", b"a"]


def test_the_settings_take_effect() -> None:
    client = Node().client_after("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3")
    for _ in range(5):
        ask_slowly(client, "GET a", 0)
    assert client.ask("SLOWLOG LEN") == 3
    client.ask("CONFIG SET slowlog-max-len 2")
    assert [entry[0] for entry in client.ask("SLOWLOG GET")] == [7, 6]
    client.ask("CONFIG SET slowlog-log-slower-than -1")
    ask_slowly(client, "GET a", 1000)
    assert client.ask("SLOWLOG LEN") == 2
    assert client.ask("CONFIG GET slowlog-log-slower-than") == [b"slowlog-log-slower-than", b"-1"]


def test_a_blocking_wait_is_not_logged() -> None:
    node = Node()
    client, other = node.client(), node.client()
    client.send("BLPOP l 0")
    node.replica.turn()
    node.clock.advance(5000)
    other.ask("RPUSH l x")
    node.replica.turn()
    assert client.replies() == [[b"l", b"x"]]
    assert other.ask("SLOWLOG LEN") == 0


def test_a_forwarded_request_is_logged_where_its_client_is() -> None:
    cluster = FrontEnds(on_follower="proxy")
    client = cluster["n2"].client()
    client.send("SET a 1")
    cluster["n1"].clock.advance(10)
    cluster.turn()
    cluster.turn()
    assert client.replies() == [b"OK"]
    assert client.ask("SLOWLOG LEN") == 1
    assert cluster["n1"].client().ask("SLOWLOG LEN") == 0


def test_latency_samples_are_kept_per_second() -> None:
    client = Node().client()
    ask_slowly(client, "GET a", 50)
    assert client.ask("LATENCY LATEST") == []
    client.ask("CONFIG SET latency-monitor-threshold 20")
    for taken_ms in (30, 20, 19, 1000):
        ask_slowly(client, "GET a", taken_ms)
    ((name, seconds, newest_ms, longest_ms),) = client.ask("LATENCY LATEST")
    assert (name, newest_ms, longest_ms) == (b"command", 1000, 1000)
    assert client.ask("LATENCY HISTORY command") == [[seconds - 1, 30], [seconds, 1000]]
    assert b"command: slower than 20 ms in 2 of" in client.ask("LATENCY DOCTOR")
    assert client.ask("LATENCY RESET nope command") == 1
    assert client.ask("LATENCY LATEST") == []
    assert client.ask("LATENCY DOCTOR") == b"No request took 20 ms or more.\n"


class Times:
    bounds_ms = (0.5, 1.0, 2.0)
    counts = (0, 3, 0, 1)


def test_the_histogram_is_that_of_all_writes() -> None:
    client = Node().client()
    assert client.ask("LATENCY HISTOGRAM") == []
    client.node.service.info.write_times = Times()
    expected = [b"write", [b"calls", 4, b"histogram_usec", [1000, 3]]]
    assert client.ask("LATENCY HISTOGRAM") == expected
    assert client.ask("LATENCY HISTOGRAM set") == []
    assert b"50% within 1 ms, 90% within more than 2 ms" in client.ask("LATENCY DOCTOR")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("appendfsync no", "set durability.sync in each node's config file"),
        ("save 60", "every write is logged before its reply"),
        ("maxmemory-policy allkeys-lru", "raftkv cache add"),
        ("min-replicas-to-write 2", "a majority"),
    ],
)
def test_derived_parameters_reject_changes_with_a_reason(line: str, reason: str) -> None:
    client = Node().client()
    name = line.split()[0]
    (_, value) = client.ask(f"CONFIG GET {name}")
    assert reason in client.ask(f"CONFIG SET {line}")
    assert client.ask(encode("CONFIG", "SET", name, value)) == b"OK"
    assert client.ask(f"CONFIG GET {name}") == [name.encode(), value]


def test_ignored_parameters_accept_values_without_effect() -> None:
    client = Node().client()
    before = client.ask("CONFIG GET hz zset*")
    assert client.ask("CONFIG SET hz 100 zset-max-ziplist-entries 5") == b"OK"
    assert client.ask("CONFIG GET hz zset*") == before


def test_wait_returns_the_followers_in_a_majority() -> None:
    """This includes a write that is still in progress when WAIT arrives."""
    client = Node().client()
    client.send(pipeline("SET k v", "WAIT 2 1000"))
    assert client.replies() == []
    client.node.replica.turn()
    assert client.replies() == [b"OK", 1]


def test_wait_fails_after_a_write_with_unknown_outcome() -> None:
    client = Node().client()
    client.send(pipeline("SET k v", "WAIT 1 1000"))
    client.node.replica.fail_all(LEADERSHIP_LOST)
    assert client.replies() == [
        "UNKNOWN leadership lost",
        "NOTAPPLIED earlier command unknown",
    ]
    assert client.transport.closed


def test_save_updates_lastsave_and_info() -> None:
    client = Node().client()
    assert client.ask("BGSAVE") == b"Background saving started"
    before = client.ask("LASTSAVE")
    client.node.clock.advance(5000)
    assert client.ask("SAVE") == b"OK"
    assert client.ask("LASTSAVE") == before + 5
    assert b"rdb_last_save_time:%d\r\n" % (before + 5) in client.ask("INFO persistence")


def test_lastsave_follows_a_clock_that_was_set_back(monkeypatch) -> None:
    client = Node().client()
    replica, before = client.node.replica, client.node.clock.wall_ms() // 1000
    assert client.ask("SAVE") == b"OK"
    status = replica.status()
    saving = SnapshotStats(saved_ms=(before - 3600) * 1000)
    monkeypatch.setattr(replica, "status", lambda: replace(status, saving=saving))
    assert client.ask("LASTSAVE") == before - 3600


def test_slow_reader_of_a_large_reply_gets_all_replies() -> None:
    client = Node().client()
    client.ask(encode("SET", "large", "x" * 2_000_000))
    client.transport.narrow(client.connection)
    client.send(pipeline("GET large", "PING", "GET a", "PING"))
    client.node.replica.turn()
    client.connection.pipeline.flush_soon()
    client.node.replica.turn()
    for _ in range(5):
        client.transport.take_all()
        client.node.replica.turn()
    assert client.replies() == [b"x" * 2_000_000, b"PONG", None, b"PONG"]


def test_a_threshold_of_zero_logs_every_command():
    client = Node().client_after("SELECT 3")
    lines = ["CONFIG SET slowlog-log-slower-than 0", "PING", "SET a 1", "RPUSH l x", "BLPOP l 0"]
    client.ask(lines[0])
    ask_slowly(client, pipeline(*lines[1:4]), 0)
    ask_slowly(client, lines[4], 50)
    ask_slowly(client, pipeline("MULTI", "INCR a", "GET a", "EXEC"), 0)
    for line in ("AUTH secret", "READONLY", "GET a"):
        client.ask(line)
    entries = client.ask("SLOWLOG GET -1")[::-1]
    assert [b" ".join(entry[3]).decode() for entry in entries] == [
        *lines, "MULTI", "INCR a", "GET a", "AUTH (redacted)", "READONLY", "GET a",
    ]  # fmt: skip
    assert {entry[2] for entry in entries} == {0}
