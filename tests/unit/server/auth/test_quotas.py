"""What one user or address may take: refused in words, counted, and without touching others."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from raftkv.config.schema import Limits
from raftkv.server.net.websocket_connection import WebSocketConnection
from tests.support.cluster.wire import encode
from tests.support.server.harness import Client, FakeTransport, FrontEnds, Node

GREEDY = "10.0.0.9"


def counters(node: Node) -> tuple[int, int, int]:
    statistics = node.service.statistics
    return statistics.connections_limited, statistics.requests_limited, statistics.reads_delayed


def answers(client: Client, lines: list[str]) -> list[Any]:
    return client.ask_all(*lines, turns=1)


def test_without_limits_nobody_has_a_quota(client):
    assert answers(client, ["SET k v"] * 1000) == [b"OK"] * 1000
    assert (client.connection.quotas, client.transport.reading) == ((), True)


def test_client_over_the_rate_limit_is_throttled_without_errors() -> None:
    node = Node(limits=Limits(address_commands_per_second_max=100))
    greedy, other = node.client(GREEDY), node.client()
    done, second = 0, node.clock.now + 1000
    while node.clock.now < second + 9000:
        for _ in range(20):
            if greedy.transport.reading:
                assert greedy.ask("INCR count") == done + 1
                done += 1
            assert other.transport.reading
        assert other.ask("PING") == b"PONG"
        node.wait(50)
    # What is allowed at once, and ten seconds of the rate.
    assert done == pytest.approx(1100, abs=20)
    assert counters(node)[1] == 0
    assert counters(node)[2] > 100
    (event,) = node.observer.events
    assert event == (
        "limit_reached",
        {"address": GREEDY, "limit": "limits.address_commands_per_second_max", "value": 100},
    )


def test_client_far_over_the_rate_limit_is_refused_with_a_retry_delay() -> None:
    node = Node(limits=Limits(address_commands_per_second_max=100))
    greedy, other = node.client(GREEDY), node.client()
    assert answers(greedy, ["INCR count"] * 500)[-1] == 500
    assert not greedy.transport.reading
    node.wait(1000)
    assert greedy.transport.reading
    refusal = (
        "NOTAPPLIED limits.address_commands_per_second_max (100) is reached, try again in 3000 ms"
    )
    assert answers(greedy, ["INCR count", "PING", "INCR count"]) == [refusal, b"PONG", refusal]
    assert not greedy.transport.reading
    assert counters(node) == (0, 2, 2)
    # Its other connections are no way around it, and others do not notice.
    assert node.client(GREEDY).ask("GET count") == refusal
    assert other.ask("GET count") == b"500"
    node.wait(3000)
    assert greedy.ask("GET count") == b"500"
    rejected = other.ask("INFO commandstats").decode()
    assert "cmdstat_incr:calls=500,usec=0,usec_per_call=0.00,rejected_calls=2" in rejected


def test_reconnecting_does_not_reset_the_rate_limit() -> None:
    node = Node(limits=Limits(address_commands_per_second_max=10))
    first = node.client(GREEDY)
    answers(first, ["PING"] * 100)
    first.lose()
    node.wait(1000)
    assert "is reached" in node.client(GREEDY).ask("GET k")
    for client in list(node.service.clients.all()):
        client.abort()
        client.connection_lost(None)
    node.wait(60_000)
    assert (
        node.service.client_services.quotas._quotas
        == node.service.client_services.quotas._left
        == {}
    )


def test_a_transaction_takes_effect_whole_or_not_at_all() -> None:
    node = Node(limits=Limits(user_commands_per_second_max=10))
    client = node.client()
    assert answers(client, ["MULTI", "SET a 1"]) == [b"OK", b"QUEUED"]
    answers(node.client(), ["PING"] * 100)
    refusal, aborted = answers(client, ["SET b 1", "EXEC"])
    assert refusal.startswith("NOTAPPLIED limits.user_commands_per_second_max")
    assert aborted.startswith("EXECABORT")
    node.wait(1000)
    # The connection is where it would be without the limit.
    replies = answers(client, ["SELECT 3", "MULTI", "SET a 1", "EXEC"])
    assert replies[:2] == [b"OK", b"OK"]
    assert replies[2].startswith("NOTAPPLIED")
    assert replies[3].startswith("EXECABORT")
    node.wait(20_000)
    assert client.ask("EXISTS a b") == 0
    assert client.ask("CLIENT INFO").split(b" db=")[1].startswith(b"3")


def test_large_requests_and_replies_are_paid_for_afterwards() -> None:
    node = Node(
        limits=Limits(
            address_input_bytes_per_second_max=100_000, user_output_bytes_per_second_max=1_000_000
        )
    )
    client = node.client()
    request = encode("SET", "k", b"x" * 1_000_000)
    sent = since = 0
    while sent < len(request):
        if client.transport.reading:
            client.send(request[sent : sent + 50_000])
            sent += 50_000
        node.wait(50)
        since += 50
    node.replica.turn()
    assert client.replies() == [b"OK"]
    assert since == pytest.approx(9000, rel=0.1)
    node.wait(5000)
    for _ in range(4):
        client.send("GET k")
    node.replica.turn()
    assert [len(reply) for reply in client.replies()] == [1_000_000] * 4
    node.wait(100)
    assert "limits.user_output_bytes_per_second_max (1000000) is reached" in client.ask("GET k")
    node.wait(3000)
    assert len(client.ask("GET k")) == 1_000_000


def test_connections_are_limited_per_address_and_per_user() -> None:
    node = Node(limits=Limits(address_clients_max=2, user_clients_max=4))
    greedy = [node.client(GREEDY) for _ in range(3)]
    node.service.turn_ended()
    assert [client.transport.closed for client in greedy] == [False, False, True]
    assert greedy[2].replies() == [
        "ERR max number of clients reached: limits.address_clients_max (2)"
    ]
    greedy[2].lose()
    greedy[0].connection.eof_received()
    assert node.client(GREEDY).ask("PING") == b"PONG"
    # Also through the user, who is `default` for all of them.
    others = [node.client() for _ in range(2)]
    assert [client.ask("PING") for client in others] == [b"PONG", b"PONG"]
    last = node.client("10.0.0.10")
    node.service.turn_ended()
    assert last.replies() == ["ERR max number of clients reached: limits.user_clients_max (4)"]
    assert counters(node)[0] == 2
    assert "rejected_connections:2" in others[0].ask("INFO stats").decode()


def test_login_moves_a_connection_to_the_quota_of_its_user() -> None:
    node = Node(limits=Limits(user_clients_max=1))
    owner = node.client()
    assert owner.ask("ACL SETUSER app on >pw +@all ~*") == b"OK"
    assert owner.ask("AUTH app pw") == b"OK"
    other = node.client()
    assert other.ask("AUTH app pw") == (
        "ERR max number of clients reached: limits.user_clients_max (1)"
    )
    assert other.transport.closed
    assert owner.ask("AUTH app pw") == b"OK"
    owner.lose()
    other.lose()
    third = node.client()
    assert third.ask("AUTH app pw") == b"OK"


def test_unauthenticated_clients_use_no_user_quota() -> None:
    node = Node(limits=Limits(user_clients_max=1, user_commands_per_second_max=10))
    assert node.client().ask("ACL SETUSER default >pw") == b"OK"
    strangers = [node.client() for _ in range(3)]
    for stranger in strangers:
        answers(stranger, ["PING"] * 100)
        assert stranger.connection.quotas == ()


def test_address_buffer_limit_evicts_only_clients_of_that_address() -> None:
    node = Node(limits=Limits(address_buffer_bytes_max=1_000_000))
    clients = [node.client(GREEDY), node.client(GREEDY), node.client()]
    for client, size in zip(clients, (600_000, 500_000, 900_000), strict=True):
        client.send(encode("SET", "k", b"x" * (size + 100))[:size])
    node.wait(50)
    assert [client.transport.closed for client in clients] == [True, False, False]
    (refusal,) = clients[0].replies()
    assert "buffers exceed limits.address_buffer_bytes_max" in refusal
    assert node.service.statistics.connections_evicted == 1


def test_limits_change_while_the_node_runs(node, client):
    assert client.ask("CONFIG GET user-*-max") == [
        *(b"user-clients-max", b"0"),
        *(b"user-buffer-bytes-max", b"0"),
        *(b"user-commands-per-second-max", b"0"),
        *(b"user-input-bytes-per-second-max", b"0"),
        *(b"user-output-bytes-per-second-max", b"0"),
    ]
    assert client.ask("CONFIG SET user-commands-per-second-max 5 user-clients-max 1") == b"OK"
    answers(client, ["PING"] * 100)
    assert not client.transport.reading
    # Whoever is there may stay, and whoever is above a limit can still raise it.
    node.wait(1000)
    assert "user_commands_per_second_max (5)" in client.ask("GET k")
    node.wait(1000)
    assert client.ask("CONFIG SET user-commands-per-second-max 0 user-clients-max 0") == b"OK"
    node.wait(1000)
    assert client.transport.reading
    assert client.ask("GET k") is None
    assert client.connection.quotas == ()


def test_a_forwarded_request_counts_where_its_client_is() -> None:
    cluster = FrontEnds(on_follower="proxy", limits=Limits(user_commands_per_second_max=10))
    client = cluster["n2"].client()
    for number in range(20):
        client.send("INCR count")
        cluster.turn()
        assert client.replies() == [number + 1]
    assert counters(cluster["n2"])[2] > 0
    assert counters(cluster["n1"]) == (0, 0, 0)


def test_one_user_may_have_other_limits_than_the_rest() -> None:
    exceptions = "batch commands_per_second_max=5; admin unlimited"
    node = Node(limits=Limits(user_commands_per_second_max=50, user_exceptions=exceptions))
    owner = node.client()
    rates = {"batch": 5, "other": 50, "admin": 0}
    for name, rate in rates.items():
        assert owner.ask(f"ACL SETUSER {name} on nopass +@all ~*") == b"OK"
        client = node.client()
        assert client.ask(f"AUTH {name} any") == b"OK"
        answers(client, ["PING"] * 200)
        node.wait(1000)
        reply = client.ask("GET k")
        assert (reply is None) if not rate else f"user_commands_per_second_max ({rate})" in reply
    assert owner.ask("CONFIG GET user-exceptions") == [b"user-exceptions", exceptions.encode()]
    node.wait(60_000)
    refused = owner.ask(encode("CONFIG", "SET", "user-exceptions", "admin clients=1"))
    assert "limit 'clients=1' for user 'admin'; limits are clients_max," in refused
    assert owner.ask(encode("CONFIG", "SET", "user-exceptions", "")) == b"OK"
    answers(client, ["PING"] * 200)
    node.wait(1000)
    assert "user_commands_per_second_max (50)" in client.ask("GET k")


def test_websockets_count_toward_the_connection_limit() -> None:
    node = Node(limits=Limits(address_clients_max=2))
    pages = []
    for _ in range(3):
        page, transport = WebSocketConnection(node.service), FakeTransport(GREEDY)
        page.connection_made(cast(asyncio.Transport, transport))
        pages.append(transport)
    node.service.turn_ended()
    assert [transport.closed for transport in pages] == [False, False, True]
    assert b"limits.address_clients_max (2)" in pages[2].written
