"""Names that resolve slowly, wrongly or not at all: nobody waits longer than his own time."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from raftkv.client import resolver
from raftkv.client.resolver import HostCache
from raftkv.errors import ConnectFailedError
from tests.support.client.fake_cluster import FakeCluster
from tests.support.waiting import wait_until

WAIT_S = 20.0
Found = list[tuple[Any, ...]]


class Server:
    """A name server that answers when it is told to."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.answers: dict[str, str | OSError] = {}
        self.free = threading.Event()
        self.delay_s = 0.0

    def resolve(self, host: str, _port: object, **_options: object) -> Found:
        self.asked.append(host)
        assert self.free.wait(WAIT_S)
        time.sleep(self.delay_s)
        answer = self.answers.get(host, "127.0.0.1")
        if isinstance(answer, OSError):
            raise answer
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (answer, 0))]


@pytest.fixture
def server() -> Iterator[Server]:
    made = Server()
    yield made
    made.free.set()


@pytest.fixture
def slow(server: Server, monkeypatch: pytest.MonkeyPatch) -> Server:
    """The server that both clients ask."""
    monkeypatch.setattr(resolver, "HOST_CACHE", HostCache(server.resolve))
    for module in ("_async", "_sync"):
        monkeypatch.setattr(f"raftkv.client.{module}.connection.HOST_CACHE", resolver.HOST_CACHE)
    return server


def settle(known: HostCache, address: str) -> list[str]:
    """Ask until there is an answer."""
    told = threading.Event()
    while not (addresses := known.addresses(address, told.set)):
        assert told.wait(WAIT_S)
        told.clear()
    return [target.address[0] for target in addresses]


def test_a_name_is_looked_up_once_and_remembered(server: Server) -> None:
    known, told = HostCache(server.resolve), threading.Event()
    assert [known.addresses(f"n:{port}", told.set) for port in (1, 2, 3)] == [[], [], []]
    server.free.set()
    assert told.wait(WAIT_S)
    (target,) = known.addresses("n:7", told.set)
    assert target.address == ("127.0.0.1", 7)
    assert server.asked == ["n"]


@pytest.mark.parametrize("address", ["127.0.0.1:7", "[::1]:7"])
def test_a_number_is_no_name(server: Server, address: str) -> None:
    (target,) = HostCache(server.resolve).addresses(address, lambda: None)
    assert target.address[1] == 7
    assert server.asked == []


def test_a_name_that_nobody_has_is_an_error_until_somebody_has_it(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = HostCache(server.resolve)
    server.free.set()
    server.answers["n"] = socket.gaierror(-2, "Name or service not known")
    with pytest.raises(socket.gaierror, match="not known"):
        settle(known, "n:1")
    monkeypatch.setattr(resolver, "REFUSED_S", 0.0)
    server.answers["n"] = "127.0.0.2"
    assert settle(known, "n:1") == ["127.0.0.2"]


def test_where_nobody_answers_any_more_is_looked_up_beside_its_use(server: Server) -> None:
    known = HostCache(server.resolve)
    server.free.set()
    assert settle(known, "n:1") == ["127.0.0.1"]
    server.answers["n"] = "127.0.0.2"
    known.invalidate("n:1")
    wait_until(lambda: settle(known, "n:1") == ["127.0.0.2"], limit_s=WAIT_S)
    assert len(server.asked) == 2


def test_a_slow_name_costs_its_time_once(
    cluster: FakeCluster, connect: Callable[..., Any], slow: Server
) -> None:
    slow.free.set()
    slow.delay_s = 1.5  # Longer than a connection may take.
    address = f"slow.example:{cluster.nodes[0].port}"
    cluster.announces_members = False
    client = connect(address, deadline_s=WAIT_S)
    assert client.incr("n") == 1
    assert connect(address, deadline_s=WAIT_S).incr("n") == 2
    assert slow.asked == ["slow.example"]


def test_a_deadline_holds_while_a_name_is_looked_up(
    cluster: FakeCluster, connect: Callable[..., Any], slow: Server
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
    cluster: FakeCluster, connect: Callable[..., Any], slow: Server
) -> None:
    client = connect([f"hung.example:{cluster.nodes[0].port}", cluster.addresses[0]])
    assert client.incr("n") == 1
