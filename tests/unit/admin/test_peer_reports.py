"""How a node learns of the others for its page."""

from __future__ import annotations

import pytest

from raftkv.admin.peer_reports import EVENTS_MAX, ORIGINS_MAX, PATIENCE_S
from raftkv.types import NodeId, Role
from tests.support.observe.exchanges import Network

N2, N3 = NodeId("n2"), NodeId("n3")


def test_peers_reply_with_their_own_status() -> None:
    network = Network("n1", "n2", "n3")
    network.nodes["n2"].changes["role"] = Role.FOLLOWER
    exchange = network.nodes["n1"].exchange
    exchange.ask([N2, N3], ["127.0.0.1:7201"])
    assert exchange.is_waiting(1.0)
    network.deliver(after_s=0.002)
    assert not exchange.is_waiting(1.0)
    peer = exchange.peers[N2]
    assert peer.report is not None
    assert (peer.report.id, peer.report.role, peer.report.version) == ("n2", "follower", "1.2.3")
    assert peer.round_trip_ms == 2.0
    assert list(network.nodes["n2"].exchange.origins) == ["127.0.0.1:7201"]


def test_peers_learn_which_pages_this_node_has_served() -> None:
    network = Network("n1", "n2")
    exchange, other = network.nodes["n1"].exchange, network.nodes["n2"].exchange
    exchange.served = lambda: ["10.0.0.1:7201"]
    exchange.ask([N2], ["10.0.0.1:7201", "10.6.6.6:80"])
    network.deliver()
    assert list(other.pages) == ["10.0.0.1:7201"]
    assert list(other.origins) == ["10.0.0.1:7201", "10.6.6.6:80"]


def test_a_report_is_computed_only_on_request() -> None:
    network = Network("n1", "n2", "n3")
    network.nodes["n1"].exchange.ask([N2], [])
    network.deliver()
    assert [node.reports for node in network.nodes.values()] == [0, 1, 0]


def test_events_come_once_and_from_the_beginning_after_a_restart() -> None:
    network = Network("n1", "n2")
    exchange, other = network.nodes["n1"].exchange, network.nodes["n2"]
    told: list[int] = []
    exchange.on_events = lambda report, events: told.extend(event.at_ms for event in events)

    def ask() -> list[int]:
        told.clear()
        exchange.ask([N2], [])
        network.deliver()
        return list(told)

    for _ in range(EVENTS_MAX // 50 + 1):
        for name in ("admitted", "started", "stopping", "disk_full", "clock_error"):
            for _ in range(10):
                other.journal.note(name, {})
    assert len(ask()) == EVENTS_MAX
    assert len(ask()) == 50
    assert ask() == []
    other.started_ms = 2000
    assert len(ask()) == EVENTS_MAX


def test_a_silent_node_is_asked_again_after_a_while_only() -> None:
    network = Network("n1", "n2")
    network.mute.add("n2")
    exchange = network.nodes["n1"].exchange
    for _ in range(5):
        exchange.ask([N2], [])
    assert len(network.frames) == 1
    network.deliver(after_s=PATIENCE_S)
    exchange.ask([N2], [])
    assert len(network.frames) == 1
    assert exchange.peers[N2].asked_s == 100.0


def test_no_report_is_requested_over_a_busy_link() -> None:
    network = Network("n1", "n2")
    network.nodes["n1"].queued = 1 << 20
    network.nodes["n1"].exchange.ask([N2], [])
    assert network.frames == []


@pytest.mark.parametrize("body", [b"", b"\xff\xfe", b"[]", b'{"type":"question"}', b'{"type":1}'])
def test_a_malformed_frame_is_reported(body: bytes) -> None:
    network = Network("n1", "n2")
    network.nodes["n1"].exchange.received(N2, body)
    assert [name for name, _ in network.events] == ["peer_protocol_error"]


def test_fields_that_a_later_version_adds_are_passed_over() -> None:
    network = Network("n1", "n2")
    network.nodes["n1"].exchange.received(N2, b'{"type":"question","number":4,"news":[1]}')
    assert network.events == []
    assert len(network.frames) == 1


def test_remembered_addresses_are_bounded() -> None:
    network = Network("n1", "n2")
    other = network.nodes["n2"].exchange
    for number in range(5):
        origins = [f"host{number}-{place}:1" for place in range(ORIGINS_MAX)]
        network.nodes["n1"].exchange.ask([N2], origins)
        network.deliver()
    assert len(other.origins) == ORIGINS_MAX
    assert "host4-0:1" in other.origins
