"""The connections that a gateway keeps at a follower: its long poll and its trunk."""

import pytest

from raftkv.gateway.resume.session_pool import SessionPool
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

AWAIT, TRUNK = "RAFT GATEWAY AWAIT", "RAFT GATEWAY TRUNK"


@pytest.fixture
def cluster():
    return ServedCluster()


def trunks_at(cluster, count):
    trunks = []
    for _ in range(count):
        trunks.append(cluster.client("follower"))
        assert cluster.ask(trunks[-1], TRUNK) == [b"OK"]
    return trunks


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


def test_a_poll_needs_the_gateway_permission(cluster):
    cluster.set_user("app", "~* &* +@all -@admin")
    assert cluster.ask(cluster.client("follower", "app"), AWAIT)[0].startswith("NOPERM")


def test_trunks_and_polls_count_in_no_quota_and_are_never_idle(cluster):
    operator = cluster.client("follower")
    settings = "CONFIG SET address-clients-max 2 timeout 1"
    assert cluster.ask(operator, settings) == [b"OK"]
    trunks = trunks_at(cluster, 3)
    cluster.send(cluster.client("follower"), AWAIT)
    assert cluster.ask(cluster.client("follower"), "PING") == [b"PONG"]
    cluster.sim.run(3000)
    assert operator.transport.closed
    assert not any(one.transport.closed for one in trunks)


@pytest.mark.parametrize(
    "change",
    ["ACL SETUSER other on", "CONFIG SET user-clients-max 2", "CONFIG SET address-clients-max 3"],
)
def test_trunks_and_polls_stay_outside_the_quotas_when_users_or_limits_change(cluster, change):
    operator = cluster.client("follower")
    assert cluster.ask(operator, "CONFIG SET address-clients-max 2") == [b"OK"]
    trunks_at(cluster, 3)
    cluster.send(cluster.client("follower"), AWAIT)
    assert cluster.ask(operator, change) == [b"OK"]
    cluster.sim.run(200)
    assert cluster.ask(cluster.client("follower"), "PING") == [b"PONG"]


def test_the_quotas_forget_a_poll_that_closes(cluster):
    poll = cluster.client("follower")
    cluster.send(poll, AWAIT)
    poll.lose()
    cluster.sim.run(1)
    assert not cluster.server("follower").service.client_services.quotas._exempt


def test_a_new_limit_counts_a_link(cluster):
    ResumedClient(cluster, pool=SessionPool(None)).start()
    assert cluster.ask(cluster.client("leader"), "CONFIG SET user-clients-max 2") == [b"OK"]
    assert "max number of clients" in str(cluster.ask(cluster.client("leader"), "PING"))
