"""Many clients that each stay within their limits do not take all of the memory together."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.server.clients import client_eviction
from tests.support.cluster.wire import encode
from tests.support.server.harness import Client, Node

BOUND = 1_000_000


def unfinished(client: Client, size: int) -> bytes:
    """Send about so many bytes of a request; return the rest."""
    request = encode("SET", "k", b"x" * (size + 100))
    client.send(request[:size])
    return request[size:]


def test_client_with_the_largest_partial_request_is_evicted_with_an_error() -> None:
    node = Node(limits=Limits(maxmemory_clients=BOUND))
    clients = [node.client() for _ in range(4)]
    sizes = (200_000, 500_000, 300_000, 1000)
    rests = [unfinished(client, size) for client, size in zip(clients, sizes, strict=True)]
    node.wait(50)
    assert node.service.clients.memory.held_bytes == pytest.approx(501_000, abs=1000)
    assert [client.transport.closed for client in clients] == [False, True, False, False]
    (refusal,) = clients[1].replies()
    assert "limits.maxmemory_clients" in refusal
    assert "was not executed" in refusal
    assert node.service.statistics.connections_evicted == 1
    assert [name for name, _ in node.observer.events] == ["clients_evicted"]
    # The others go on where they were, and it is said once.
    clients[0].send(rests[0])
    node.replica.turn()
    assert clients[0].replies() == [b"OK"]
    unfinished(node.client(), 900_000)
    node.wait(50)
    assert node.service.statistics.connections_evicted == 2
    assert len(node.observer.events) == 1


def test_idle_client_is_evicted_before_an_active_sender() -> None:
    node = Node(limits=Limits(maxmemory_clients=BOUND))
    idle, busy = node.client(), node.client()
    unfinished(idle, 450_000)
    node.wait(2000)
    rest = unfinished(busy, 600_000)
    node.wait(50)
    assert (idle.transport.closed, busy.transport.closed) == (True, False)
    busy.send(rest)
    node.replica.turn()
    assert busy.replies() == [b"OK"]


def test_replies_count_as_client_memory_until_they_are_read() -> None:
    node = Node(limits=Limits(maxmemory_clients=BOUND))
    slow, other = node.client(), node.client()
    for client in (slow, other):
        client.connection.pause_writing()
    slow.transport.buffered, other.transport.buffered = 700_000, 600_000
    node.wait(50)
    assert (slow.transport.aborted, other.transport.aborted) == (True, False)
    other.transport.buffered = 0
    other.connection.resume_writing()
    node.wait(50)
    assert (node.service.clients.memory.held_bytes, node.service.clients.memory.holders) == (
        0,
        set(),
    )


def test_input_between_two_ticks_stays_near_the_limit() -> None:
    node = Node(limits=Limits(maxmemory_clients=10 * BOUND))
    clients = [node.client() for _ in range(100)]
    for client in clients:
        unfinished(client, 300_000)
        assert sum(one.connection.held_bytes() for one in clients) < 15 * BOUND
    assert sum(not client.transport.closed for client in clients) >= 30


def test_the_rest_of_an_evicted_request_is_not_executed() -> None:
    """TLS and WebSocket may deliver input that they had read before the connection was closed."""
    node = Node(limits=Limits(maxmemory_clients=BOUND))
    client = node.client()
    unfinished(client, 2 * BOUND)
    node.wait(50)
    assert client.transport.closed
    client.connection.data_received(encode("SET", "part of the value", "1"))
    node.wait(50)
    node.replica.turn()
    other = node.client()
    other.send(encode("DBSIZE"))
    node.replica.turn()
    assert other.replies() == [0]


def test_maxmemory_clients_zero_disables_eviction(node, client):
    assert client.ask("CONFIG GET maxmemory-clients") == [b"maxmemory-clients", b"%d" % (1 << 30)]
    assert client.ask("CONFIG SET maxmemory-clients 0") == b"OK"
    unfinished(client, 2_000_000)
    node.wait(50)
    assert not client.transport.closed
    assert node.service.clients.memory.held_bytes > 2_000_000


def test_memory_of_many_clients_is_summed_less_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_eviction, "_TICK_CLIENTS", 2)
    node = Node()
    for _ in range(4):
        unfinished(node.client(), 100_000)
    node.wait(50)
    before = node.service.clients.memory.held_bytes
    unfinished(node.client(), 100_000)
    node.wait(50)
    node.wait(50)
    assert node.service.clients.memory.held_bytes == before
    node.wait(50)
    assert node.service.clients.memory.held_bytes > before


def test_a_client_that_leaves_holds_nothing(node, client):
    unfinished(client, 100_000)
    client.lose()
    assert client.connection.held_bytes() == 0
    assert not node.service.clients.memory.holders


def test_a_wait_keeps_nothing_but_its_own_request(node, client):
    client.send(encode("SET", "large", b"x" * 500_000) + encode("BLPOP", "nokey", "0"))
    node.replica.turn()
    blocked = client.connection.pipeline.backlog.blocked
    assert blocked is not None
    assert blocked.requests == [[b"BLPOP", b"nokey", b"0"]]


def test_long_names_and_keys_that_are_waited_for_count(node, client):
    assert client.ask(encode("CLIENT", "SETNAME", "n" * 100_000)) == b"OK"
    node.wait(50)
    assert node.service.clients.memory.held_bytes == 100_000
    client.ask("CLIENT SETNAME short")
    client.send(encode("BLPOP", "k" * 60_000, "0"))
    node.replica.turn()
    node.wait(50)
    assert node.service.clients.memory.held_bytes > 60_000


def test_a_long_word_that_is_no_command_is_not_kept() -> None:
    client = Node().client()
    client.send(encode("x" * 1_000_000))
    assert len(client.connection.usage.last_command) < 100
