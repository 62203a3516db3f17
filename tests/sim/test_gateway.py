"""The resuming gateway and its deadlines, in simulated time."""

import pytest

from tests.support.server.simulated import ServedCluster
from tests.support.sim.gateway import SimGateway

pytestmark = [pytest.mark.pure, pytest.mark.slow]


@pytest.fixture
def cluster():
    return ServedCluster()


@pytest.fixture
def client(cluster):
    with SimGateway(cluster, deadline_s=30) as gateway:
        yield gateway.connect()


def send_until_executed(cluster, client, request):
    """Return before the answer has reached the gateway."""
    store = cluster.sim.leader().replica.store
    client.send(request)
    for _ in range(1000):
        cluster.sim.run(1)
        if store.status.key_count:
            return
    pytest.fail("the request was not executed")


def test_a_write_whose_leader_dies_is_answered_by_the_next_one(cluster, client):
    send_until_executed(cluster, client, b"INCR n\r\n")
    cluster.kill_leader()
    assert not client.written
    client.send(b"INCR n\r\n")
    cluster.sim.run(1000)
    assert client.written == b":1\r\n:2\r\n"


@pytest.mark.parametrize(
    ("is_sent", "codes"), [(True, [b"-UNKNOWN", b"-NOTAPPLIED"]), (False, [b"-CLUSTERDOWN"])]
)
def test_without_a_leader_each_request_gets_its_error_at_the_deadline(
    cluster, client, is_sent, codes
):
    if is_sent:
        send_until_executed(cluster, client, b"INCR n\r\n")
    for node in cluster.sim.nodes.values():
        node.crash(power_cut=True)
    cluster.sim.run(100)
    client.send(b"GET n\r\n")
    cluster.sim.run(29_800)
    assert (client.written, client.closed) == (b"", False)
    cluster.sim.run(1200)
    assert [line.split()[0] for line in client.written.splitlines()] == codes
    assert client.closed


@pytest.mark.parametrize(
    ("requests", "is_sent", "codes"),
    [
        (b"BRPOP q 0\r\n", True, []),
        (b"BRPOP q 0\r\nPING\r\n", True, [b"-UNKNOWN"] * 2),
        (b"BLMOVE q r LEFT LEFT 0\r\n", True, [b"-UNKNOWN"]),
        (b"BLMOVE q r LEFT LEFT 0\r\n", False, []),
    ],
)
def test_at_the_deadline_a_lone_pop_needs_no_error_and_its_job_returns(
    cluster, client, requests, is_sent, codes
):
    sim = cluster.sim
    send_until_executed(cluster, client, b"RPUSH q job\r\n")
    sim.run_until(lambda: bool(client.written))
    store = sim.leader().replica.store
    revision = store.revision
    if is_sent:
        client.send(requests)
        while store.revision == revision:
            sim.run(1)
    for node in sim.nodes.values():
        node.crash(power_cut=True)
    sim.run(100)
    if not is_sent:
        client.send(requests)
    sim.run(31_000)
    assert [line.split()[0] for line in client.written.splitlines()] == [b":1", *codes]
    assert client.closed
    for node in sim.nodes.values():
        cluster.restart(node)
    key = b"r" if is_sent and b"BLMOVE" in requests else b"q"
    sim.run(10_000)
    assert [one for one, _, _ in sim.leader().replica.store.entries()] == [key]
