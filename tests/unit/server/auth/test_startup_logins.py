"""Requests wait for formats that are about to begin, but not for ever."""

from tests.support.server.harness import FrontEnds, Node, pipeline


def test_select_waits_with_all_that_follows_it():
    node = Node()
    node.replica.is_raising_cluster_version = True
    client = node.client()
    assert client.ask("SELECT 0") == b"OK"
    client.send(pipeline("SELECT 1", "SET k v"))
    node.replica.turn()
    assert client.replies() == []
    node.replica.is_raising_cluster_version = False
    node.replica.turn()
    node.replica.turn()
    assert client.replies() == [b"OK", b"OK"]
    assert (client.ask("GET k"), node.client().ask("GET k")) == (b"v", None)


def test_select_gets_a_reply_if_the_version_upgrade_never_completes():
    node = Node()
    node.replica.is_raising_cluster_version = True
    client = node.client()
    client.send(pipeline("SELECT 1"))
    node.wait(60_000)
    assert len(client.replies()) == 1


def test_new_leader_serves_if_the_version_upgrade_never_completes():
    cluster = FrontEnds()
    node = cluster["n2"]
    node.replica.is_raising_cluster_version = True
    cluster.lead("n2")
    cluster.turn()
    assert not node.service.leader_tracker.leads
    node.wait(60_000)
    cluster.turn()
    assert node.client().ask("SET k v") == b"OK"
