"""Names that resolve slowly, wrongly or not at all: nobody waits longer than his own time."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from raftkv.errors import ConnectFailedError
from raftkv.system import resolver
from raftkv.system.resolver import HostCache
from tests.support.client.fake_cluster import FakeCluster
from tests.support.name_server import NameServer
from tests.support.waiting import wait_until

WAIT_S = 20.0


def settle(known: HostCache, host: str) -> list[str]:
    """Ask until there is an answer."""
    told = threading.Event()
    while not (addresses := known.addresses(host, 1, told.set)):
        assert told.wait(WAIT_S)
        told.clear()
    return [target.address[0] for target in addresses]


def test_a_name_is_looked_up_once_and_remembered(name_server: NameServer) -> None:
    known, told = HostCache(name_server.resolve), threading.Event()
    assert [known.addresses("n", port, told.set) for port in (1, 2, 3)] == [[], [], []]
    name_server.free.set()
    assert told.wait(WAIT_S)
    (target,) = known.addresses("n", 7, told.set)
    assert target.address == ("127.0.0.1", 7)
    assert name_server.asked == ["n"]


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_an_ip_address_is_not_looked_up(name_server: NameServer, address: str) -> None:
    (target,) = HostCache(name_server.resolve).addresses(address, 7, lambda: None)
    assert target.address[1] == 7
    assert name_server.asked == []


def test_an_unknown_host_is_an_error_until_it_resolves(
    name_server: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = HostCache(name_server.resolve)
    name_server.free.set()
    name_server.answers["n"] = socket.gaierror(-2, "Name or service not known")
    with pytest.raises(socket.gaierror, match="not known"):
        settle(known, "n")
    monkeypatch.setattr(resolver, "REFUSED_S", 0.0)
    name_server.answers["n"] = "127.0.0.2"
    assert settle(known, "n") == ["127.0.0.2"]


def test_an_invalidated_host_is_looked_up_again(name_server: NameServer) -> None:
    known = HostCache(name_server.resolve)
    name_server.free.set()
    assert settle(known, "n") == ["127.0.0.1"]
    name_server.answers["n"] = "127.0.0.2"
    known.invalidate("n")
    wait_until(lambda: settle(known, "n") == ["127.0.0.2"], limit_s=WAIT_S)
    assert len(name_server.asked) == 2


def test_a_hung_lookup_is_replaced(name_server, monkeypatch):
    monkeypatch.setattr(resolver, "LOOKUP_S_MAX", 0.0)
    known = HostCache(name_server.resolve)
    assert known.addresses("n", 1, lambda: None) == []
    known.refresh("n")
    wait_until(lambda: name_server.asked == ["n", "n"])


def test_cached_addresses_serve_while_no_thread_can_start(name_server, monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    known = HostCache(name_server.resolve)
    name_server.free.set()
    settle(known, "n")
    name_server.answers["n"] = "127.0.0.2"
    with monkeypatch.context() as patch:
        patch.setattr(resolver, "start_thread", refuse)
        known.invalidate("n")
        assert settle(known, "n") == ["127.0.0.1"]
    wait_until(lambda: settle(known, "n") == ["127.0.0.2"])


def test_a_slow_lookup_is_done_once_for_all_clients(
    cluster: FakeCluster, connect: Callable[..., Any], name_server: NameServer
) -> None:
    name_server.free.set()
    name_server.delay_s = 1.5  # Longer than a connection may take.
    address = f"slow.example:{cluster.nodes[0].port}"
    cluster.announces_members = False
    client = connect(address, deadline_s=WAIT_S)
    assert client.incr("n") == 1
    assert connect(address, deadline_s=WAIT_S).incr("n") == 2
    assert name_server.asked == ["slow.example"]


def test_a_deadline_holds_while_a_name_is_looked_up(
    cluster: FakeCluster, connect: Callable[..., Any], name_server: NameServer
) -> None:
    address = f"hung.example:{cluster.nodes[0].port}"
    client = connect(address, deadline_s=0.2)
    began_s = time.monotonic()
    with pytest.raises(ConnectFailedError):
        client.incr("n")
    with pytest.raises(ConnectFailedError):
        client.watch("k")
    assert time.monotonic() - began_s < WAIT_S / 2
    assert client.status()[0].error


def test_another_node_is_asked_while_a_name_is_looked_up(
    cluster: FakeCluster, connect: Callable[..., Any], name_server: NameServer
) -> None:
    client = connect([f"hung.example:{cluster.nodes[0].port}", cluster.addresses[0]])
    assert client.incr("n") == 1
