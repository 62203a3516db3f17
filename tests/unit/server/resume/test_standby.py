"""The connections that a gateway keeps at a follower: its long poll and its spares."""

import pytest

from tests.support.server.simulated import ServedCluster

AWAIT, SPARE = "RAFT GATEWAY AWAIT", "RAFT GATEWAY SPARE"


@pytest.fixture
def cluster():
    return ServedCluster()


def spares_at(cluster, count):
    spares = []
    for _ in range(count):
        spares.append(cluster.client("follower"))
        assert cluster.ask(spares[-1], SPARE) == [b"OK"]
    return spares


def test_a_poll_is_answered_in_the_turn_in_which_its_node_begins_to_serve(cluster):
    follower, poll = cluster.server("follower"), cluster.client("follower")
    cluster.send(poll, AWAIT)
    cluster.sim.run(1000)
    assert poll.replies() == []
    cluster.send(cluster.client("leader"), f"RAFT TRANSFER {follower.node.name}")
    cluster.sim.run_until(lambda: follower.service.leader_tracker.leads)
    assert poll.replies() == [1]
    assert cluster.ask(poll, AWAIT) == [1]


def test_a_poll_ends_after_five_seconds_and_is_no_slow_request(cluster):
    poll = cluster.client("follower")
    assert cluster.ask(poll, AWAIT) == [0]
    assert cluster.ask(poll, "SLOWLOG LEN") == [0]


def test_a_poll_does_not_delay_a_stop(cluster):
    poll = cluster.client("follower")
    cluster.send(poll, AWAIT)
    cluster.server("follower").service.drain()
    cluster.sim.run(1)
    assert (poll.replies(), poll.transport.closed) == ([0], True)


@pytest.mark.parametrize("request_", [AWAIT, SPARE])
def test_polls_and_spares_need_the_gateway_permission(cluster, request_):
    cluster.set_user("app", "~* &* +@all -@admin")
    assert cluster.ask(cluster.client("follower", "app"), request_)[0].startswith("NOPERM")


def test_spares_make_room_for_every_client(cluster):
    registry = cluster.server("follower").service.clients
    registry.clients_max = 8
    spares = spares_at(cluster, 4)
    assert len(registry) == 0
    clients = [cluster.client("follower") for _ in range(8)]
    assert [cluster.ask(one, "PING") for one in clients] == [[b"PONG"]] * 8
    cluster.sim.run(1)
    assert all(one.transport.closed for one in spares)
    assert cluster.ask(clients[0], SPARE) == ["NOTAPPLIED no room for spare connections"]


def test_spares_and_polls_count_in_no_quota_and_are_never_idle(cluster):
    operator = cluster.client("follower")
    settings = "CONFIG SET address-clients-max 2 timeout 1"
    assert cluster.ask(operator, settings) == [b"OK"]
    spares = spares_at(cluster, 3)
    cluster.send(cluster.client("follower"), AWAIT)
    assert cluster.ask(cluster.client("follower"), "PING") == [b"PONG"]
    cluster.sim.run(3000)
    assert operator.transport.closed
    assert not any(one.transport.closed for one in spares)


@pytest.mark.parametrize(
    "change",
    ["ACL SETUSER other on", "CONFIG SET user-clients-max 2", "CONFIG SET address-clients-max 3"],
)
def test_spares_and_polls_stay_outside_the_quotas_when_users_or_limits_change(cluster, change):
    operator = cluster.client("follower")
    assert cluster.ask(operator, "CONFIG SET address-clients-max 2") == [b"OK"]
    spares_at(cluster, 3)
    cluster.send(cluster.client("follower"), AWAIT)
    assert cluster.ask(operator, change) == [b"OK"]
    cluster.sim.run(200)
    assert cluster.ask(cluster.client("follower"), "PING") == [b"PONG"]


def test_the_quotas_forget_a_spare_that_closes(cluster):
    (spare,) = spares_at(cluster, 1)
    spare.connection.connection_lost(None)
    cluster.sim.run(1)
    assert not cluster.server("follower").service.client_services.quotas._exempt


def test_a_new_limit_counts_a_spare_that_has_become_a_link(cluster):
    leader, link = cluster.server("leader"), cluster.client("leader")
    connect = f"RAFT GATEWAY CONNECT {leader.replica.configuration.cluster_id} 6379 10.0.0.9 7 1"
    assert cluster.ask(link, SPARE, connect) == [b"OK", b"OK"]
    assert cluster.ask(cluster.client("leader"), "CONFIG SET user-clients-max 2") == [b"OK"]
    assert "max number of clients" in str(cluster.ask(cluster.client("leader"), "PING"))


def test_a_spare_that_has_become_a_link_is_a_client(cluster):
    leader, link = cluster.server("leader"), cluster.client("leader")
    connect = f"RAFT GATEWAY CONNECT {leader.replica.configuration.cluster_id} 6379 10.0.0.9 7 1"
    assert cluster.ask(link, SPARE, connect) == [b"OK", b"OK"]
    assert (len(leader.service.clients), leader.service.clients.spares) == (1, {})


def test_a_spare_that_has_lost_its_place_takes_no_client(cluster):
    leader, spare = cluster.server("leader"), cluster.client("leader")
    assert cluster.ask(spare, SPARE) == [b"OK"]
    leader.service.clients.clients_max = 3
    cluster.client("leader")
    # After an OK, the gateway would close its client with this connection.
    assert spare.transport.closed
