"""The client finds a new leader even if the followers proxy and so never redirect."""

import pytest

from raftkv.client import topology
from raftkv.client.topology import LEADER_CHECK_S, SHUN_S, Route


@pytest.fixture
def proxying(cluster, monkeypatch):
    monkeypatch.setattr(topology, "LEADER_CHECK_S", 0.0)
    cluster.proxies = True
    return cluster


def test_requests_move_to_the_new_leader(proxying, connect):
    client = connect(proxying.addresses[0], exactly_once=False)
    client.set("a", "1")
    proxying.leader = proxying.nodes[2]
    assert client.get("a") == b"1"
    assert client.get("a") == b"1"
    assert [node for node, _ in proxying.executed] == ["n1", "n1", "n3"]


def test_a_connection_that_keeps_its_state_stays_with_its_node(proxying, connect):
    client = connect(proxying.addresses[0], keep_state=True)
    client.set("a", "1")
    proxying.leader = proxying.nodes[2]
    client.get("a")
    client.get("a")
    assert {node for node, _ in proxying.executed} == {"n1"}


def test_checks_are_spaced_and_go_only_to_advertised_addresses():
    route = Route(["gateway:1"])
    route.learn(["a:1", "b:1"], all_members=True)
    assert not route.begin_leader_check("a:1", 0.0)
    assert not route.begin_leader_check("gateway:1", LEADER_CHECK_S)
    assert route.begin_leader_check("a:1", LEADER_CHECK_S)
    assert not route.begin_leader_check("a:1", LEADER_CHECK_S + 1)
    assert not route.pin("a:1").begin_leader_check("a:1", 9 * LEADER_CHECK_S)


def test_a_leader_that_is_out_of_reach_is_left_alone_for_a_while():
    route = Route(["a:1", "b:1"])
    route.note("b:1", "timed out", 0.0)
    route.prefer("b:1", SHUN_S - 1)
    assert route.choose(SHUN_S - 1) == "a:1"
    route.prefer("b:1", SHUN_S)
    assert route.choose(SHUN_S) == "b:1"
