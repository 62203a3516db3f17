"""While `durable-pubsub` is off, a subscriber gets every message or loses its connection."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.state.local import event_queue
from raftkv.server.push import channel_patterns
from tests.support.server.simulated import ServedCluster

OK = b"OK"


@pytest.fixture
def cluster():
    cluster = ServedCluster(limits=Limits(peer_frame_bytes_max=1 << 20))
    assert ask(cluster, "CONFIG SET durable-pubsub no notify-keyspace-events E$") == [OK]
    cluster.sim.run_until(cluster.sim.converged)
    cluster.sim.run(200)
    return cluster


def ask(cluster, *requests):
    return cluster.ask(cluster.client("leader"), *requests)


def subscribed(cluster, request, via="follower"):
    client = cluster.client(via)
    assert cluster.ask(client, request)
    return client


def is_closed(client):
    """Whether all that the client has got is the error, and then the end."""
    replies = client.replies()
    assert all(str(one).startswith("ERR messages were lost") for one in replies)
    assert bool(replies) == client.transport.closed
    return bool(replies)


@pytest.mark.parametrize(
    "request_", ["SUBSCRIBE c", "SSUBSCRIBE c", "PSUBSCRIBE c*", "SUBSCRIBE -1"]
)
def test_a_link_that_breaks_or_returns_closes_the_subscribers(cluster, request_):
    follower, leader = cluster.server("follower"), cluster.server("leader").node.name
    for change in (follower.listener.peer_down, follower.listener.peer_up):
        client = subscribed(cluster, request_)
        change(leader)
        cluster.sim.run(10)
        assert is_closed(client)


@pytest.mark.parametrize(
    "request_",
    [
        "SUBSCRIBE +switch-master +replica-reconf-done",
        "PSUBSCRIBE [-+]odown switch-master",
        "SUBSCRIBE __redis__:invalidate",
        "PSUBSCRIBE __keyevent@0__:*",
    ],
)
def test_what_a_node_publishes_itself_needs_no_link(cluster, request_):
    client = subscribed(cluster, request_)
    cluster.server("follower").listener.peer_down(cluster.server("leader").node.name)
    cluster.sim.run(10)
    assert not is_closed(client)


def test_logged_messages_need_no_link(cluster):
    ask(cluster, "CONFIG SET durable-pubsub yes")
    cluster.sim.run(200)
    client = subscribed(cluster, "SUBSCRIBE c")
    cluster.server("follower").listener.peer_down(cluster.server("leader").node.name)
    cluster.sim.run(10)
    assert not is_closed(client)


@pytest.mark.parametrize("later", ["PING", "PUBLISH c later"])
def test_a_full_link_closes_the_subscribers_behind_it(cluster, monkeypatch, later):
    here, there = (subscribed(cluster, "SUBSCRIBE c", via) for via in ("leader", "follower"))
    links = cluster.server("leader").service.peers.publications._network
    with monkeypatch.context() as patch:
        patch.setattr(links, "queued_bytes", lambda _node: 1 << 40)
        ask(cluster, "PUBLISH c dropped")
        cluster.sim.run(100)
    ask(cluster, later)
    cluster.sim.run(200)
    assert is_closed(there)
    assert len(here.replies()) == 1 + (later != "PING")

    again = subscribed(cluster, "SUBSCRIBE c")
    ask(cluster, "PUBLISH c next")
    cluster.sim.run(200)
    assert again.replies() == [[b"message", b"c", b"next"]]


def test_a_message_that_fits_no_frame_closes_the_subscribers_of_other_nodes(cluster):
    client = subscribed(cluster, "SUBSCRIBE c")
    ask(cluster, [b"PUBLISH", b"c", bytes(1 << 20)])
    cluster.sim.run(200)
    assert is_closed(client)


def test_a_deposed_leader_still_publishes_the_messages_of_its_scripts(cluster):
    leader, client = cluster.server("leader").node.name, subscribed(cluster, "SUBSCRIBE c")
    cluster.sim.network.stall([(other, leader) for other in cluster.servers if other != leader])
    cluster.send(
        cluster.client("leader"), "EVAL redis.call('INCR','n');redis.call('PUBLISH','c',1) 0"
    )
    cluster.sim.run_until(lambda: not cluster.servers[leader].replica.is_leader)
    cluster.sim.network.heal()
    cluster.sim.run(2000)
    assert client.replies() == [[b"message", b"c", b"1"]]


def test_a_dropped_keyspace_event_closes_only_those_who_may_have_wanted_it(cluster, monkeypatch):
    requests = ("SUBSCRIBE __keyevent@0__:set", "PSUBSCRIBE *", "SUBSCRIBE c")
    clients = [subscribed(cluster, one) for one in requests]
    monkeypatch.setattr(event_queue, "QUEUED_BYTES_MAX", 0)
    ask(cluster, "SET k v")
    cluster.sim.run(200)
    assert [is_closed(one) for one in clients] == [True, True, False]


@pytest.mark.parametrize("via", ["leader", "follower"])
def test_patterns_that_were_not_matched_in_time_close_their_subscribers(cluster, monkeypatch, via):
    client = subscribed(cluster, "PSUBSCRIBE *a*b*", via)
    monkeypatch.setattr(channel_patterns, "_MATCH_STEPS_MAX", 0)
    ask(cluster, "PUBLISH ab 1")
    cluster.sim.run(200)
    assert is_closed(client)
