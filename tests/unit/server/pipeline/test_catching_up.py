"""A new leader that is not ready, or a store that is too old, says so when it refuses a request."""

import dataclasses

import pytest

from raftkv.kv.catalog import cluster_version
from tests.support.server.harness import FrontEnds, Node, pipeline

CATCHING_UP = "CLUSTERDOWN the leader is catching up with its log"
TOO_EARLY = "CLUSTERDOWN this node has not reached cluster version 8 yet"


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


@pytest.mark.parametrize("part", ["is_raising_cluster_version", "owes_settings"])
@pytest.mark.parametrize("is_logged", [True, False], ids=["logged", "the disk is full"])
def test_a_new_leader_waits_for_its_first_entries_but_not_for_ever(part, is_logged):
    cluster = FrontEnds()
    node = cluster["n2"]
    setattr(node.replica, part, True)
    cluster.lead("n2")
    cluster.turn()
    assert not node.service.leader_tracker.leads
    if is_logged:
        setattr(node.replica, part, False)
    else:
        node.wait(60_000)
    cluster.turn()
    assert node.client().ask("SET k v") == b"OK"


@pytest.mark.parametrize("name", ["n1", "n2"], ids=["leader", "follower"])
@pytest.mark.parametrize(
    "lines",
    [["GET a"], ["SET a 1"], ["MULTI", "SET a 1", "EXEC"], ["PUBLISH news hello"]],
    ids=" ".join,
)
def test_a_store_below_the_oldest_served_version_serves_only_its_status(name, lines):
    cluster = FrontEnds(on_follower="proxy", level="stale")
    node = cluster[name]
    cluster.lead(None)
    node.replica.store._keyspace.cluster_version = cluster_version.OLDEST_SERVED - 1
    cluster.lead("n1")
    assert last_reply_after_the_wait(node, *lines) == TOO_EARLY
    assert f"raft_level:{cluster_version.OLDEST_SERVED - 1}".encode() in node.client().ask("INFO")
