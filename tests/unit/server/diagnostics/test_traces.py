"""A trace is bounded, and leaves nothing behind in the replica."""

import pytest

from raftkv.server.diagnostics.traces import STEPS_MAX
from tests.support.server.harness import pipeline


@pytest.fixture
def client(node):
    """A client whose traced request waits for a key."""
    client = node.client_after("RAFT TRACE NEXT")
    client.send(pipeline("BLPOP jobs 0"))
    return client


def test_a_disconnect_ends_the_trace(node, client):
    assert node.replica.followed
    client.lose()
    assert not node.replica.followed


def test_a_long_trace_is_cut_and_keeps_its_end(node, client):
    (tell,) = node.replica.followed.values()
    for _ in range(1000):
        tell("written", "1")
    node.client().ask("RPUSH jobs one")
    node.replica.turn()
    assert client.replies() == [[b"jobs", b"one"]]
    steps = client.ask("RAFT TRACE LAST")
    assert (len(steps), steps[-1][0]) == (STEPS_MAX, b"replied")
    assert not node.replica.followed


def test_an_unknown_option_is_rejected(node):
    assert "NEXT or LAST" in str(node.client().ask("RAFT TRACE all"))
