"""A user that is turned off loses its open connections, wherever they are."""

import aiohttp
import pytest

from raftkv.resp import gateway_frames as frames
from tests.support.cluster.wire import encode
from tests.support.server.admin_port import run
from tests.support.server.harness import Node
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

pytestmark = pytest.mark.usefixtures("cheap_passwords")

OK = b"OK"
OFF = "ACL SETUSER shop off"
STATES = ["GET k", "MULTI", "BLPOP jobs 0", "SUBSCRIBE news", "KV WATCH KEY k", "MONITOR"]


@pytest.fixture
def cluster():
    cluster = ServedCluster()
    cluster.set_user("shop", "~* &* +@all")
    return cluster


def operate(cluster, *requests):
    return cluster.ask(cluster.client("leader"), *requests)


@pytest.mark.parametrize("via", ["leader", "follower"])
def test_its_connections_close_in_every_state_and_those_of_others_stay(cluster, via):
    cluster.set_user("other", "~* +@all")
    clients = [cluster.client(via, "shop") for _ in STATES]
    other = cluster.client(via, "other")
    for client, request in zip(clients, STATES, strict=True):
        cluster.send(client, request)
    cluster.sim.run(100)
    assert not any(client.transport.closed for client in clients)
    assert operate(cluster, OFF) == [OK]
    assert operate(cluster, "RPUSH jobs secret") == [1]
    cluster.sim.run(200)
    operate(cluster, "PUBLISH news secret", "SET k secret")
    cluster.sim.run(200)
    assert [client.transport.closed for client in clients] == [True] * len(STATES)
    assert not any(b"secret" in client.transport.written for client in clients)
    assert cluster.ask(other, "LLEN jobs") == [1]


@pytest.mark.parametrize("change", [OFF, "ACL DELUSER shop", "ACL SETUSER shop resetkeys"])
def test_a_follower_that_has_not_heard_of_it_gets_no_job_and_writes_nothing(cluster, change):
    worker, writer = (cluster.client("follower", "shop") for _ in "12")
    cluster.send(worker, "BLPOP jobs 0")
    cluster.sim.run(100)
    worker.node.service.accounts.on_change = lambda: None
    assert operate(cluster, change, "RPUSH jobs job")[1] == 1
    assert cluster.ask(writer, "DEL jobs")[0].startswith(("NOAUTH", "NOPERM"))
    assert cluster.replies(worker)[0].startswith(("NOAUTH", "NOPERM"))
    assert operate(cluster, "LLEN jobs") == [1]


@pytest.mark.parametrize("via", ["leader", "follower"])
@pytest.mark.parametrize("rule", ["off", "reset"])
def test_the_sender_gets_its_reply_and_nothing_after_it_runs(cluster, via, rule):
    client = cluster.client(via, "shop")
    cluster.send(client, "SET k before", f"ACL SETUSER shop {rule}", "SET k after")
    cluster.sim.run_until(lambda: client.transport.closed)
    assert (client.replies()[:2], client.transport.aborted) == ([OK, OK], False)
    assert operate(cluster, "GET k") == [b"before"]


@pytest.mark.pure
def test_a_node_that_applies_off_and_on_together_closes_them_too(cluster):
    client = cluster.client("follower", "shop")
    accounts = client.node.service.accounts
    # As if both entries had arrived in one turn.
    accounts.follow = lambda: None
    assert operate(cluster, OFF, "ACL SETUSER shop resetpass >new on") == [OK, OK]
    cluster.sim.run_until(cluster.sim.converged)
    del accounts.follow
    cluster.sim.run(200)
    client.node.service.turn_ended()
    assert client.transport.closed
    later = cluster.client("follower")
    assert cluster.ask(later, "AUTH shop new", "ACL SETUSER shop ~more", "PING")[2] == b"PONG"


@pytest.mark.parametrize("rules", [">new <old", "resetpass >new", "reset on >new ~* +@all"])
def test_a_change_of_passwords_closes_nothing(rules):
    node = Node()
    admin = node.client_after("ACL SETUSER shop on >old ~* +@all")
    client = node.client_after("AUTH shop old")
    assert admin.ask(f"ACL SETUSER shop {rules}") == OK
    assert (client.ask("ACL WHOAMI"), client.transport.closed) == (b"shop", False)


@pytest.mark.parametrize("request_", ["GET k", "BLPOP jobs 0", "SUBSCRIBE news"])
def test_a_gateway_is_told_to_close_its_client(cluster, request_):
    assert operate(cluster, "CONFIG SET durable-pubsub yes") == [OK]
    client = ResumedClient(cluster)
    assert client.ask("AUTH shop any") == [OK]
    client.start(request_)
    client.listen()
    operate(cluster, OFF)
    client.listen()
    assert client.ended == frames.CLOSE


@pytest.mark.parametrize("user", ["shop", "gateway"])
def test_a_sender_behind_a_gateway_gets_its_reply_first(cluster, user):
    cluster.set_user("gateway", "+raft")
    client = ResumedClient(cluster, "gateway")
    assert client.ask("AUTH shop any") == [OK]
    link = client.link
    assert client.ask(f"ACL SETUSER {user} off") == [OK]
    cluster.sim.run_until(lambda: link.transport.closed)
    assert not link.transport.aborted


def test_the_console_of_the_live_page_closes():
    node = Node()
    admin = node.client_after("ACL SETUSER shop on >pw ~* +@all")

    async def scenario(port):
        async with port.connect("/api/client") as socket:
            await socket.send_bytes(encode("AUTH", "shop", "pw"))
            assert await socket.receive_bytes(timeout=10) == b"+OK\r\n"
            admin.send(OFF)
            assert (await socket.receive(timeout=10)).type is aiohttp.WSMsgType.CLOSE

    run(node, scenario)
