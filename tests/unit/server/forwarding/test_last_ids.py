"""A stream reader on a follower keeps its place when the leader changes."""

from __future__ import annotations

import pytest

from tests.support.server.simulated import ServedCluster

NEW = [[b"s", [[b"5-0", [b"f", b"new"]]]]]


def blocked(cluster, *requests):
    """Return a client of a follower, once its last request waits on the leader."""
    client = cluster.client("follower", "app")
    cluster.ask(client, "SELECT 3")
    cluster.send(client, *requests)
    cluster.sim.run_until(lambda: len(cluster.server("leader").service.blocked))
    return client


def write(cluster, *requests):
    return cluster.ask(cluster.client("leader"), "SELECT 3", *requests)


@pytest.fixture
def cluster():
    cluster = ServedCluster()
    cluster.set_user("app", "db=3 ~s ~t +select +xread +ping +hello")
    return cluster


@pytest.mark.parametrize("how", ["transfer", "lost link"])
@pytest.mark.parametrize(
    "before",
    [[], ["XADD s 1-0 f old"], ["XADD s 1-0 f old", "XADD s 2-0 f old", "XDEL s 2-0"]],
    ids=["no stream", "an entry", "the last entry deleted"],
)
def test_an_entry_that_arrives_before_the_reader_is_back_is_delivered(cluster, before, how):
    write(cluster, *before)
    reader = blocked(cluster, "XREAD BLOCK 0 STREAMS t s $ $", "PING")
    reader.connection.pause_writing()  # Its request is not sent again yet.
    if how == "transfer":
        cluster.ask(cluster.client("leader"), "RAFT TRANSFER")
    else:
        old = cluster.sim.leader().name
        cluster.kill_leader()
        reader.node.service.peers.forwarder.peer_down(old)
    cluster.sim.run(200)
    write(cluster, "XADD s 5-0 f new")
    reader.connection.resume_writing()
    cluster.sim.run(1000)
    assert reader.replies() == [NEW, b"PONG"]


def test_a_follower_that_lags_delivers_no_entry_from_before_the_call(cluster):
    reader = cluster.client("follower", "app")
    cluster.ask(reader, "SELECT 3", "HELLO 3")
    cluster.sim.network.stall([(cluster.sim.leader().name, reader.node.node.name)])
    write(cluster, "XADD s 1-0 f old")
    cluster.send(reader, "XREAD BLOCK 0 STREAMS s $")
    cluster.sim.network.heal()
    cluster.sim.run_until(lambda: len(cluster.server("leader").service.blocked))
    write(cluster, "XADD s 5-0 f new")
    assert cluster.replies(reader) == [dict(NEW)]


def test_errors_and_timeouts_are_those_of_the_request(cluster):
    write(cluster, "SET t text")
    reader = cluster.client("follower", "app")
    requests = ["XREAD BLOCK 0 STREAMS t $", "XREAD BLOCK 10 STREAMS s $", "PING"]
    _, error, *rest = cluster.ask(reader, "SELECT 3", *requests)
    assert (error.split()[0], rest) == ("WRONGTYPE", [None, b"PONG"])


def test_a_link_that_is_lost_before_the_ids_arrive_costs_no_error(cluster):
    reader, old = cluster.client("follower", "app"), cluster.sim.leader().name
    cluster.send(reader, "SELECT 3", "XREAD BLOCK 0 STREAMS s $")
    cluster.kill_leader()
    reader.node.service.peers.forwarder.peer_down(old)
    cluster.sim.run_until(lambda: len(cluster.server("leader").service.blocked))
    write(cluster, "XADD s 5-0 f new")
    assert cluster.replies(reader) == [b"OK", NEW]
