"""What fills or clears the history from one database ends no watch on another."""

from __future__ import annotations

import random
from typing import Any

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from tests.support.cluster.wire import encode
from tests.support.server.harness import Client, Node, pipeline

BYTES_KEPT = 100_000


def connected(node: Node, database: int) -> Client:
    return node.client_after("HELLO 3", f"SELECT {database}")


def fill(client: Client, count: int = 1100) -> None:
    client.ask(encode("MSET", *(word for n in range(count) for word in (f"c{n}", "x"))))


def told(client: Client) -> list[Any]:
    """Return the key, value and previous value of each event, and the kind of other messages."""
    for _ in range(20):
        client.node.replica.turn()
    found = []
    for _, _, kind, _, *rest in client.replies():
        found += [(one[1], one[3], one[7]) for one in rest[0]] if kind == b"events" else [kind]
    return found


def compact(node: Node, revisions_kept: int = 10_000) -> None:
    """Do what the leader does when the history has outgrown its limits."""
    target = node.shared.store.history.target(revisions_kept, BYTES_KEPT)
    node.shared.apply([(int(Opcode.COMPACT), target, revisions_kept, BYTES_KEPT)])


def flush(client: Client) -> None:
    fill(client)
    assert client.ask("FLUSHDB") == b"OK"


def delete_large_value(client: Client) -> None:
    client.ask(encode("SET", "large", "x" * 2 * BYTES_KEPT))
    client.ask("DEL large")
    compact(client.node)


@pytest.mark.parametrize(("watched", "other"), [(0, 1), (1, 0), (2, 1)])
class TestOtherDatabase:
    @pytest.mark.parametrize("is_empty", [False, True])
    def test_a_live_watch_gets_the_changes_around_a_flush(self, watched, other, is_empty):
        node = Node()
        watcher, writer, flusher = (connected(node, one) for one in (watched, watched, other))
        watcher.ask("KV WATCH PREFIX k")
        fill(flusher)
        if not is_empty:
            writer.send("SET k 1")
        flusher.send("FLUSHDB")
        writer.send("SET k 2")
        assert told(watcher) == [(b"k", b"1", None), (b"k", b"2", None)][is_empty:]

    @pytest.mark.parametrize("clear", [flush, delete_large_value])
    def test_watch_resumes_from_before_the_flush(self, watched, other, clear):
        node = Node()
        compact(node)
        writer, long = connected(node, watched), b"x" * 2000
        for request in (b"SET k " + long, b"APPEND k a", b"SADD ks a", b"DEL ks"):
            writer.ask(encode(*request.split()))
            clear(connected(node, other))
        writer.ask("APPEND k b")
        watcher = connected(node, watched)
        watcher.send("KV WATCH PREFIX k FROM 1 PREV")
        assert watcher.replies() == [{b"watch": 1, b"revision": 0}]
        assert told(watcher) == [
            (b"k", long, None),
            (b"k", long + b"a", long),
            *[(b"ks", None, None)] * 2,
            (b"k", long + b"ab", long + b"a"),
        ]

    def test_a_watch_on_the_flushed_database_ends(self, watched, other):
        node = Node()
        connected(node, other).ask("SET k 1")
        watcher = connected(node, watched)
        watcher.ask("KV WATCH KEY k")
        flush(connected(node, watched))
        assert told(watcher) == [b"compacted"]


def test_a_write_in_the_transaction_of_a_flush_ends_the_watches_on_its_database():
    node = Node()
    watcher, writer = connected(node, 0), connected(node, 1)
    fill(writer)
    watcher.ask("KV WATCH PREFIX c")
    writer.send(pipeline("MULTI", "MOVE c1 0", "FLUSHDB", "EXEC"))
    assert told(watcher) == [b"compacted"]


def test_a_value_that_moved_to_the_flushed_database_is_a_gap():
    node = Node()
    writer = connected(node, 0)
    for request in (encode("SET", "k", "x" * 2000), "MOVE k 1", "SET k 1"):
        writer.ask(request)
    flush(connected(node, 1))
    assert "the oldest available is 3" in writer.ask("KV WATCH KEY k FROM 1")


@pytest.mark.slow
@pytest.mark.parametrize(("revisions_kept", "size"), [(20, 1), (10_000, BYTES_KEPT // 5)])
def test_events_kept_across_a_flush_obey_the_history_limits(revisions_kept, size):
    node = Node()
    compact(node, revisions_kept)
    writer, flusher = connected(node, 0), connected(node, 1)
    for _ in range(8):
        writer.ask(encode("SET", "k", "x" * size))
        flush(flusher)
    assert "is compacted" in writer.ask("KV WATCH KEY k FROM 1")
    writer.send(f"KV WATCH KEY k FROM {node.shared.store.revision - 2}")
    assert writer.replies()[0][b"watch"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_a_watch_that_resumes_gets_every_change_or_an_error(seed):
    dice, node, plain = random.Random(seed), Node(), Node()
    compact(node)
    writers = [[connected(one, database) for one in (node, plain)] for database in range(3)]
    long = "x" * 1500
    lines = [
        f"SET a {long}",
        "APPEND a y",
        "APPEND b z",
        "RENAME a b",
        "DEL b",
        "SADD s 1",
        "DEL s",
    ]
    lines += ["MOVE a 0", "MOVE b 1", "SWAPDB 0 1"]
    for _ in range(40):
        if dice.random() < 0.1:
            dice.choice([flush, delete_large_value])(writers[2][0])
            # Two revisions that clear nothing.
            writers[2][1].ask("SET c 1")
            writers[2][1].ask("DEL c")
        else:
            line = dice.choice(lines)
            for writer in dice.choice(writers[:2]):
                writer.ask(line)
    for database in (0, 1):
        for first in range(1, node.shared.store.revision, 4):
            watchers = [connected(one, database) for one in (node, plain)]
            request = encode("KV", "WATCH", "PREFIX", "", "FROM", str(first), "PREV")
            started = []
            for watcher in watchers:
                watcher.send(request)
                started.append(watcher.replies()[0])
            if "is compacted" not in started[0]:
                assert told(watchers[0]) == told(watchers[1])
            for watcher in watchers:
                watcher.lose()
