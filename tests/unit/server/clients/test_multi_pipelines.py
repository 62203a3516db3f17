"""Transactions that arrive in one piece, as client libraries send them."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.config.schema import Limits
from tests.support.server.harness import Node, pipeline

LINES = [
    *["SET a 1", "incr a", "HSET h f v", "Get a", "MGET a b h", "RPUSH b " + "x" * 90] * 3,
    *["GET", "NOPE", "SET a 1 EX x", "PING", "PUBLISH c m", "BLPOP b 1", "FLUSHALL", "WATCH a"],
]


def test_all_replies_of_a_transaction_share_one_write(node, client):
    client.send(pipeline("MULTI", "INCR a", "INCR a", "EXEC"))
    node.replica.turn()
    assert client.replies() == [b"OK", b"QUEUED", b"QUEUED", [1, 2]]
    assert client.transport.writes == 1


def test_replies_that_the_client_may_be_waiting_for_are_not_deferred(node, client):
    client.send(pipeline("MULTI", "INCR a"))
    assert client.replies() == [b"OK", b"QUEUED"]
    assert client.ask("EXEC") == [1]
    client.send(pipeline("PING", "MULTI", "INCR a", "EXEC"))
    assert client.replies() == [b"PONG", b"OK", b"QUEUED"]
    node.replica.turn()
    client.replies()
    client.send(pipeline("MULTI", "INCR a", "EXEC"))
    node.replica.turn()
    client.replies()
    client.send("PING")
    assert client.replies() == [b"PONG"]


@settings(max_examples=15)
@given(
    transactions=st.lists(st.lists(st.sampled_from(LINES), max_size=8), min_size=1, max_size=4),
    limits=st.sampled_from(
        [
            Limits(),
            Limits(transaction_commands_max=3),
            Limits(request_arguments_max=16),
            Limits(request_bytes_max=200),
            Limits(pipeline_commands_max=3),
        ]
    ),
    keys=st.sampled_from(["allkeys", "resetkeys ~a ~b"]),
)
def test_queuing_commands_together_is_like_queuing_each(transactions, limits, keys):
    lines = [line for commands in transactions for line in ("MULTI", *commands, "EXEC")]
    outcomes = []
    for is_together in (True, False):
        node = Node(limits=limits)
        if not is_together:
            node.service.context.table.plain.clear()
        client = node.client()
        assert client.ask(f"ACL SETUSER default {keys}") == b"OK"
        client.send(pipeline(*lines))
        for _ in lines:
            node.replica.turn()
        replies = client.replies()
        assert len(replies) == len(lines)
        assert node.service.memory_budget.used == 0
        counts = [
            (one.total_calls, one.failed, one.rejected) for one in node.service.context.table.all()
        ]
        audited = [name for name, _ in node.observer.events]
        outcomes.append((replies, counts, audited))
    assert outcomes[0] == outcomes[1]
