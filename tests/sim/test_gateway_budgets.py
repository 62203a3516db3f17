"""One user exhausts what the clients of a gateway share, and another notices nothing."""

import pytest

from raftkv.gateway.resume import resumer, session_pool
from tests.support.cluster.wire import encode
from tests.support.server.simulated import ServedCluster
from tests.support.sim.gateway import SimGateway

pytestmark = [pytest.mark.pure, pytest.mark.slow]

OK, FULL = b"+OK\r\n", b"-ERR max number of clients reached\r\n"


@pytest.fixture
def cluster():
    cluster = ServedCluster()
    users = [f"ACL SETUSER {name} on >secret ~* &* +@all" for name in ("hog", "shop")]
    assert cluster.ask(cluster.client("leader"), *users) == [b"OK"] * 2
    return cluster


def connect(cluster, gateway, user, count=1):
    """Return clients that have sent their login, each with the reply to it."""
    clients = [gateway.connect() for _ in range(count)]
    for client in clients:
        client.send(encode("AUTH", user, "secret"))
    cluster.sim.run_until(lambda: all(client.written for client in clients))
    return clients


def warned_of(caplog, budget):
    texts = [text for text in caplog.messages if f"share of the gateway's {budget}" in text]
    return [text.partition("the user ")[2].partition(",")[0] for text in texts]


def survives_failover(cluster, workers):
    """Whether blocked clients get their jobs from the next leader."""
    for worker in workers:
        worker.send(b"BLPOP jobs 0\r\n")
    cluster.sim.run(500)
    cluster.kill_leader()
    cluster.sim.run(3000)
    cluster.ask(cluster.client("leader"), "RPUSH jobs" + " job" * len(workers))
    cluster.sim.run(500)
    return all(one.written.endswith(b"job\r\n") and not one.closed for one in workers)


def test_a_user_gets_nine_tenths_of_the_connections(cluster, caplog):
    with SimGateway(cluster) as gateway:
        hogs = connect(cluster, gateway, "hog", 100)
        cluster.sim.run(1000)
        assert sorted(one.written for one in hogs) == [OK] * 90 + [FULL] * 10
        assert all(one.closed == (one.written == FULL) for one in hogs)
        for one in hogs:
            if one.closed:
                one.lose()
        assert warned_of(caplog, "connections") == ["hog"]
        assert survives_failover(cluster, connect(cluster, gateway, "shop", 9))


def test_connections_count_for_their_latest_user_until_they_close(cluster):
    with SimGateway(cluster) as gateway:
        moved, reset, closed, _ = connect(cluster, gateway, "hog", 4)
        moved.send(encode("AUTH", "shop", "secret"))
        reset.send(encode("RESET"))
        closed.lose()
        cluster.sim.run(500)
        assert gateway.resumer.connections.held == {b"hog": 1, b"shop": 1}


@pytest.mark.parametrize("limited_by", ["gateway", "cluster"])
def test_a_user_leaves_sessions_to_the_others(cluster, caplog, monkeypatch, limited_by):
    if limited_by == "gateway":
        monkeypatch.setattr(session_pool, "SESSIONS_MAX", 60)
    else:
        taken = cluster.sim.leader().replica.store.status.gateway_session_room - 60
        counts = [500] * (taken // 500) + [taken % 500]
        cluster.ask(cluster.client("leader"), *(f"RAFT GATEWAY OPEN {one}" for one in counts))
    with SimGateway(cluster) as gateway:
        for hog in connect(cluster, gateway, "hog", 80):
            hog.send(b"BLPOP never 0\r\n")
            cluster.sim.run(20)
        cluster.sim.run(1000)
        assert gateway.resumer.watch.pool.lent.held == {b"hog": 54}
        # If the cluster has no more, the cause may be the user of another gateway.
        assert ("hog" in warned_of(caplog, "sessions")) == (limited_by == "gateway")
        assert survives_failover(cluster, connect(cluster, gateway, "shop", 5))


def test_the_cluster_has_sessions_for_all_connections_and_the_spares_of_gateways(cluster):
    leader = cluster.server("leader")
    clients_max = leader.service.clients.clients_max
    spares = clients_max // session_pool._LENT_PER_SPARE + 500 * session_pool._SPARE
    assert leader.replica.store.status.gateway_session_room >= clients_max + spares


def test_the_clients_of_the_user_with_the_most_memory_are_closed(cluster, caplog, monkeypatch):
    monkeypatch.setattr(resumer, "BUFFER_BYTES_MAX", 1_000_000)
    with SimGateway(cluster) as gateway:
        (shop,), hogs = connect(cluster, gateway, "shop"), connect(cluster, gateway, "hog", 20)
        request = encode("SET", "k", bytes(300_000))
        shop.send(request[:-1])
        for hog in hogs:
            hog.send(request[:100_000])
        cluster.sim.run(1000)
        assert 5 <= sum(not hog.closed for hog in hogs) <= 7
        assert warned_of(caplog, "buffers") == ["hog"]
        memory = gateway.resumer.memory
        assert (memory.has_room_for(b"hog"), memory.has_room_for(b"shop")) == (False, True)
        shop.send(request[-1:])
        cluster.sim.run(500)
        assert shop.written == OK * 2
