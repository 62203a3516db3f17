"""Long messages, which subscribers share and sockets get in pieces."""

import pytest

from raftkv.config.schema import Limits
from raftkv.resp import gateway_frames as frames
from tests.support.cluster.wire import encode
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster
from tests.support.server.trunks import GatewayTrunk

TEXT = bytes(range(256)) * 4096
MESSAGE = encode("message", "news", TEXT)


@pytest.fixture
def cluster():
    return ServedCluster(limits=Limits(maxmemory_clients=4 << 20))


def publish(cluster, *texts):
    cluster.ask(cluster.client("leader"), *([b"PUBLISH", b"news", text] for text in texts))
    cluster.sim.run(200)


def stopped_subscribers(cluster, count):
    clients = [cluster.client("leader") for _ in range(count)]
    for client in clients:
        cluster.ask(client, "SUBSCRIBE news")
        client.connection.pause_writing()
    return clients


@pytest.mark.parametrize("texts", [[TEXT], [TEXT[:50_000]] * 20], ids=["one", "burst"])
def test_streams_are_charged_one_copy_together(cluster, texts):
    trunk = GatewayTrunk(cluster)
    for _ in range(10):
        trunk.ask(trunk.multiplexer.open(), "SUBSCRIBE news")
    trunk.trunk.pause_writing()
    publish(cluster, *texts)
    assert not trunk.events("clients_evicted")
    assert trunk.service.clients.memory.held_bytes == pytest.approx(len(TEXT), rel=0.1)


def test_the_last_subscriber_to_read_is_charged_all(cluster):
    *others, last = stopped_subscribers(cluster, 10)
    publish(cluster, TEXT)
    assert last.connection.held_bytes() < len(TEXT) // 9
    others.pop().lose()
    for client in others:
        client.connection.resume_writing()
    cluster.sim.run(10)
    assert all(client.transport.written == MESSAGE for client in others)
    assert last.connection.held_bytes() == len(MESSAGE)


def test_later_output_and_the_close_follow_a_message_that_waits(cluster):
    (client,) = stopped_subscribers(cluster, 1)
    publish(cluster, TEXT, b"short")
    client.connection.close()
    assert not (client.transport.written)
    assert not (client.transport.closed)
    client.connection.resume_writing()
    cluster.sim.run(10)
    assert client.transport.written == MESSAGE + encode("message", "news", "short")
    assert client.transport.closed


@pytest.mark.slow
def test_an_evicted_subscriber_is_not_resumed(cluster):
    assert cluster.ask(cluster.client("leader"), "CONFIG SET durable-pubsub yes") == [b"OK"]
    client = ResumedClient(cluster)
    client.ask("SUBSCRIBE news")
    client.link.connection.pause_writing()
    publish(cluster, TEXT * 5)
    # It was not writable, so the node has dropped its output.
    client.link.transport.written.clear()
    assert client.link.transport.closed
    assert client.listen() == []
    assert client.ended == frames.CLOSE
