"""Whom the gateway's metrics port answers."""

import pytest

from raftkv.cli import gateway_port
from raftkv.gateway.server import LoggingObserver

OWN = "11.0.0.1"
PRIVATE = ["127.0.0.1", "10.1.2.3", "172.16.0.9", "192.168.1.1", "100.64.0.1", "::1", "fd00::1"]
PUBLIC = ["11.1.2.3", "2600::1", "::ffff:11.1.2.3"]


class Transport:
    def __init__(self, peer):
        self.get_extra_info = {"peername": peer and (peer, 50000), "sockname": (OWN, 7279)}.get
        self.is_aborted = False
        self.written = b""

    def write(self, data):
        self.written += data

    def close(self):
        pass

    def abort(self):
        self.is_aborted = True


@pytest.fixture
def connect(monkeypatch):
    """Return a function that makes a port without sockets, and asks it from each peer."""
    listeners = {}

    def listener(address, make_protocol, _observer, **_):
        listeners[address] = make_protocol

    def connect(option, *peers):
        gateway_port.GatewayPort(option, None, None, LoggingObserver())
        transports = [*map(Transport, peers)]
        for transport in transports:
            protocol = listeners["*:7279"]()
            protocol.connection_made(transport)
            protocol.data_received(b"GET /livez HTTP/1.1\r\n\r\n")
        return transports

    monkeypatch.setattr(gateway_port, "SocketListener", listener)
    return connect


@pytest.mark.parametrize("peer", [*PRIVATE, OWN, "fe80::1%eth0", "::ffff:10.1.2.3", *PUBLIC, None])
def test_a_port_without_a_host_refuses_public_addresses(connect, peer):
    (transport,) = connect("7279", peer)
    assert transport.is_aborted == (peer in (*PUBLIC, None))
    assert transport.written.startswith(b"HTTP/1.1 200") != transport.is_aborted


def test_a_port_with_a_host_answers_everybody(connect):
    assert not any(one.is_aborted for one in connect("*:7279", *PRIVATE, *PUBLIC))


def test_refused_connections_evict_no_scrape_and_are_logged_once(connect, caplog):
    scrape, *_ = connect("7279", PRIVATE[1], *PUBLIC * 10)
    assert not scrape.is_aborted
    (line,) = caplog.messages
    assert PUBLIC[0] in line
