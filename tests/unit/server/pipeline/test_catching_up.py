"""A new leader that has not applied its log says so when it refuses a request."""

import dataclasses

import pytest

from tests.support.server.harness import Node, pipeline

CATCHING_UP = "CLUSTERDOWN the leader is catching up with its log"


@pytest.fixture
def node():
    node = Node()
    assert node.client().ask("CONFIG SET durable-pubsub yes") == b"OK"
    node.replica.lead("n2")
    status = node.replica.status
    node.replica.status = lambda: dataclasses.replace(status(), last_index=1000)
    node.replica.lead("n1")
    return node


def last_reply_after_the_wait(node, *lines):
    client = node.client()
    client.send(pipeline(*lines))
    for _ in range(100):
        node.wait(50)
        node.replica.turn()
    replies = client.replies()
    assert len(replies) == len(lines)
    return replies[-1]


@pytest.mark.parametrize(
    "lines",
    [
        ["KEYS *"],
        ["SET a 1"],
        ["SET a 1", "GET a"],
        ["MULTI", "SET a 1", "EXEC"],
        ["SUBSCRIBE news"],
        ["PUBSUB NUMSUB news"],
        ["MULTI", "PUBSUB NUMSUB news", "EXEC"],
    ],
    ids=" ".join,
)
def test_a_leader_that_is_catching_up_says_so(node, lines):
    assert last_reply_after_the_wait(node, *lines) == CATCHING_UP


def test_a_leader_that_is_deposed_while_catching_up_says_that_there_is_none(node):
    node.replica.lead(None)
    assert last_reply_after_the_wait(node, "KEYS *") == "CLUSTERDOWN no leader elected"
