"""What the leader does with the links of a silent gateway, on simulated nodes."""

import pytest

from raftkv.gateway.resume.session_pool import SessionPool
from raftkv.resp import gateway_frames as frames
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

JOB = [b"jobs", b"a"]


@pytest.fixture
def cluster():
    return ServedCluster()


def direct(cluster, request):
    return cluster.ask(cluster.client("leader"), request)[0]


def heartbeat(cluster, gateway_id="g"):
    own = cluster.client("leader")
    cluster.ask(own, f"RAFT GATEWAY INFO {gateway_id}")
    return own


def worker_of(cluster, kind="resumable", gateway_id="g", request="BRPOP jobs 0", **options):
    if kind == "without a session":
        options["pool"] = SessionPool(lambda: None)
        options["pool"].add([], 0)
    worker = ResumedClient(cluster, gateway_id=gateway_id, **options)
    if kind == "relayed":
        relay(worker)
        worker.link.send(request)
    else:
        worker.start(request)
    cluster.sim.run(50)
    return worker


def relay(worker):
    worker.ask("CLIENT REPLY ON")
    worker.link.send(frames.encode_frame(frames.RELAY))


def test_only_the_silent_gateway_loses_its_links_and_its_clients_resume(cluster):
    heartbeat(cluster)
    silent, living = worker_of(cluster), worker_of(cluster, gateway_id="other")
    for _ in range(5):
        heartbeat(cluster, "other")
        cluster.sim.run(950)
    assert (silent.link.transport.closed, living.link.transport.closed) == (True, False)
    assert [one[0] for one in silent.link.node.observer.events].count("gateway_silent") == 1
    direct(cluster, "LPUSH jobs a b")
    assert (living.replies(), silent.replies()) == ([JOB], [[b"jobs", b"b"]])


@pytest.mark.parametrize(
    ("wait", "add"),
    [
        ("BRPOP jobs 0", "LPUSH jobs {}"),
        ("BLMPOP 0 1 jobs LEFT", "LPUSH jobs {}"),
        ("BLMOVE jobs doing LEFT LEFT 0", "LPUSH jobs {}"),
        ("BZPOPMIN jobs 0", "ZADD jobs 1 {}"),
        ("XREADGROUP GROUP g c BLOCK 0 NOACK STREAMS s >", "XADD s * f {}"),
    ],
)
def test_a_silent_gateway_is_passed_over_at_once_and_served_when_it_is_heard(cluster, wait, add):
    direct(cluster, "XGROUP CREATE s g $ MKSTREAM")
    own, silent = heartbeat(cluster), worker_of(cluster, request=wait)
    healthy = cluster.client("leader")
    cluster.send(healthy, wait)
    cluster.sim.run(1500)
    direct(cluster, add.format("first"))
    direct(cluster, add.format("second"))
    cluster.sim.run(100)
    assert "first" in str(healthy.replies())
    transport = silent.link.transport
    assert (transport.closed, transport.written) == (False, b"")
    cluster.ask(own, "RAFT GATEWAY INFO g")
    cluster.sim.run(100)
    assert b"second" in transport.written


def test_a_pop_that_was_pipelined_takes_nothing_while_its_gateway_is_silent(cluster):
    direct(cluster, "LPUSH jobs a")
    request = b"BRPOP none 2\r\nBRPOP jobs 1\r\n"
    transport = worker_of(cluster, "relayed", request=request).link.transport
    cluster.sim.run(4000)
    assert direct(cluster, "LLEN jobs") == 1
    # Null would be wrong, because the list was never empty.
    assert transport.written == b"*-1\r\n"
    heartbeat(cluster)
    cluster.sim.run_until(lambda: b"jobs" in transport.written)


def test_a_gateway_that_is_heard_each_second_keeps_its_turn(cluster):
    own, worker = heartbeat(cluster), worker_of(cluster)
    for _ in range(100):
        if cluster.sim.world.now_ms % 1000 < 100:
            cluster.ask(own, "RAFT GATEWAY INFO g")
        cluster.sim.run(50)
        assert not worker.link.connection.settings.is_absent


@pytest.mark.parametrize("kind", ["relayed", "without a session"])
def test_a_link_that_cannot_be_resumed_is_passed_over_until_its_gateway_is_back(cluster, kind):
    transport = worker_of(cluster, kind).link.transport
    cluster.sim.run(5000)
    direct(cluster, "LPUSH jobs a second")
    assert direct(cluster, "BRPOP jobs 0") == JOB
    assert (transport.closed, transport.written) == (False, b"")
    heartbeat(cluster)
    cluster.sim.run_until(lambda: b"second" in transport.written)


def test_the_target_of_redirected_invalidations_keeps_its_link(cluster):
    target = ResumedClient(cluster, gateway_id="g")
    _, number = target.ask("HELLO 3", "CLIENT ID")
    assert direct(cluster, f"CLIENT TRACKING ON REDIRECT {number}") == b"OK"
    cluster.sim.run(5000)
    assert not target.link.transport.closed


def test_an_absent_consumer_gets_no_entry_of_its_group(cluster):
    read = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"
    direct(cluster, "XGROUP CREATE s g $ MKSTREAM")
    worker_of(cluster, "relayed", request=read)
    cluster.sim.run(5000)
    direct(cluster, "XADD s * f v")
    cluster.sim.run(100)
    assert direct(cluster, "XPENDING s g")[0] == 0


def test_requests_on_any_link_count_as_heartbeats(cluster):
    worker, busy = worker_of(cluster), ResumedClient(cluster, gateway_id="g")
    for _ in range(5):
        busy.ask("PING")
        cluster.sim.run(1000)
    assert not worker.link.transport.closed


@pytest.mark.parametrize("delay", ["unanswered", "unread", "reconnecting in a pause"])
def test_a_gateway_that_waits_for_the_node_keeps_its_links(cluster, delay):
    own, worker = heartbeat(cluster), worker_of(cluster)
    if delay == "unanswered":
        own.send("BLPOP as-slow-as-a-commit 0")
    elif delay == "unread":
        own.transport.get_read_buffer_size = lambda: 1
    else:
        own.lose()
        direct(cluster, "CLIENT PAUSE 9000 ALL")
    cluster.sim.run(5000)
    assert not worker.link.transport.closed


def test_a_stall_of_the_node_is_no_silence(cluster):
    worker, server = worker_of(cluster), cluster.server("leader")
    cluster.sim.run(400)
    server.service._gateway_liveness.tick(server.node.clock.now_ms() + 60_000)
    assert not worker.link.transport.closed
    direct(cluster, "LPUSH jobs a")
    assert worker.replies() == [JOB]


def test_a_long_id_is_refused(cluster):
    assert "at most 64 bytes" in direct(cluster, f"RAFT GATEWAY INFO {'x' * 65}")
