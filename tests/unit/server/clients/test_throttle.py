"""Under overload, input waits unparsed and clients take turns; nothing is lost or reordered."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.server.clients.throttle import (
    CLIENT_UNITS_MAX,
    COUNTED_TICKS_MAX,
    IN_FLIGHT_UNITS_MAX,
    PASS_UNITS_MAX,
    SCRIPT_UNITS,
    UNIT_BYTES,
)
from tests.support.cluster.wire import encode
from tests.support.server.harness import Client, Node

BURST = 1000


def burst(client: Client, key: str = "n", count: int = BURST) -> None:
    """Deliver many writes within the current pass of the event loop."""
    client.connection.data_received(encode("INCR", key) * count)


def overload(node: Node, count: int = 24) -> list[Client]:
    """Fill the node with requests, while the replica answers none."""
    clients = [node.client() for _ in range(count)]
    for number, client in enumerate(clients):
        burst(client, f"n{number}")
    for _ in range(10):
        node.service.clients.throttle.give_turns()
    return clients


def parsed(clients: list[Client]) -> int:
    return sum(client.connection.usage.request_count for client in clients)


def work_off(node: Node) -> None:
    for _ in range(10):
        node.replica.turn()
        node.wait(50)
    assert not node.service.clients.throttle.waiting


def test_one_pass_parses_a_bounded_amount() -> None:
    node = Node()
    clients = [node.client() for _ in range(10)]
    for client in clients:
        burst(client)
    assert parsed(clients) <= PASS_UNITS_MAX + BURST
    assert not clients[-1].transport.reading
    counters = node.listener.counters()
    assert counters["connections_throttled"] == counters["reads_throttled"] > 0


def test_large_values_count_by_their_size() -> None:
    node = Node()
    clients = [node.client() for _ in range(40)]
    for client in clients:
        client.send(encode("SET", "k", b"x" * 1000 * UNIT_BYTES))
    assert 8 <= parsed(clients) <= IN_FLIGHT_UNITS_MAX // 1000 + 2


def test_requests_in_flight_are_bounded_and_all_are_answered_in_order() -> None:
    node = Node()
    clients = overload(node)
    assert IN_FLIGHT_UNITS_MAX // 2 < parsed(clients) <= IN_FLIGHT_UNITS_MAX + 2 * BURST
    # A short request does not overtake the input that waits.
    clients[-1].connection.data_received(encode("PING"))
    work_off(node)
    assert clients.pop().replies() == [*range(1, BURST + 1), b"PONG"]
    for client in clients:
        assert client.replies() == list(range(1, BURST + 1))
        assert client.transport.reading


def test_replies_make_room_without_waiting_for_the_timer() -> None:
    node = Node()
    clients = overload(node)
    soon = []
    node.service.flush_queue.call_soon = lambda callback: soon.append(callback) or True
    for _ in range(20):
        node.replica.turn()
        while soon:
            soon.pop()()
    assert [len(client.replies()) for client in clients] == [BURST] * len(clients)


def test_a_light_client_is_served_at_once_until_it_pipelines() -> None:
    node = Node()
    overload(node)
    light = node.client()
    light.send("PING")
    assert light.replies() == [b"PONG"]
    light.send("INCR light")
    light.send("INCR light")
    assert (parsed([light]), light.transport.reading) == (2, False)
    work_off(node)
    assert light.replies() == [1, 2]


def test_clients_that_wait_for_a_key_or_do_not_read_hold_up_nobody() -> None:
    node = Node()
    for _ in range(IN_FLIGHT_UNITS_MAX // CLIENT_UNITS_MAX):
        node.client().send(encode("BLPOP", "list", "0") + encode("PING") * CLIENT_UNITS_MAX)
        deaf = node.client()
        deaf.send(encode("INCR", "n") * CLIENT_UNITS_MAX)
        deaf.connection.pause_writing()
        node.replica.turn()
    node.wait(50)
    other = node.client()
    burst(other)
    assert parsed([other]) == BURST


@pytest.mark.parametrize(("command", "is_admitted"), [("GET", True), ("INCR", False)])
def test_only_writes_count_for_as_long_as_they_take(command: str, is_admitted: bool) -> None:
    node = Node()
    clients = [node.client() for _ in range(24)]
    for client in clients:
        client.send(encode(command, "n") * BURST)
    for _ in range(COUNTED_TICKS_MAX + 10):
        node.service.clients.tick()
    assert (parsed(clients) == BURST * len(clients)) is is_admitted


def test_clients_that_reconnect_gain_nothing_while_their_writes_are_in_flight() -> None:
    node = Node()
    for client in overload(node):
        client.lose()
    assert parsed(overload(node, 5)) <= BURST


def test_scripts_count_for_more() -> None:
    node = Node()
    clients = [node.client() for _ in range(40)]
    for client in clients:
        client.send(encode("EVAL", "return 1", "0") * 100)
    assert 0 < parsed(clients) <= IN_FLIGHT_UNITS_MAX // SCRIPT_UNITS + 200


def test_a_client_that_stops_reading_loses_its_turn_but_not_its_input() -> None:
    node = Node()
    last = overload(node)[-1]
    before = parsed([last])
    last.connection.pause_writing()
    work_off(node)
    assert parsed([last]) == before < BURST
    last.connection.resume_writing()
    work_off(node)
    assert last.replies() == list(range(1, BURST + 1))


@pytest.mark.slow
def test_input_that_waits_is_executed_before_the_end_of_the_stream() -> None:
    node = Node()
    last = overload(node)[-1]
    last.connection.eof_received()
    work_off(node)
    assert len(last.replies()) == BURST
    assert last.transport.closed


def test_input_that_waits_counts_as_client_memory_and_ends_with_its_client() -> None:
    node = Node(limits=Limits(maxmemory_clients=100_000))
    overload(node)
    large, gone = node.client(), node.client()
    burst(large, count=10 * BURST)
    burst(gone)
    gone.lose()
    work_off(node)
    assert large.transport.closed
    assert parsed([large, gone]) == 0


def test_a_turn_ends_between_two_requests() -> None:
    """Input that ends within a request takes several times as long to parse."""
    node = Node()
    overload(node)
    client = node.client()
    request = encode("INCR", "counter")
    client.connection.data_received(request * BURST)
    for bytes_max in range(100, 100 + len(request)):
        size = client.connection.take_waiting_input(bytes_max)
        assert size == (bytes_max - 1) // len(request) * len(request)


@pytest.mark.parametrize("size", [1000, 1_200_000])
def test_a_single_request_does_not_wait_until_the_pipelines_are_answered(size: int) -> None:
    node = Node()
    overload(node)
    client = node.client()
    client.connection.data_received(encode("SET", "k", bytes(size)))
    for _ in range(10):
        node.service.clients.throttle.give_turns()
    assert parsed([client]) == 1


def test_single_requests_beside_the_pipelines_are_bounded_too() -> None:
    node = Node()
    overload(node)
    clients = [node.client() for _ in range(20)]
    for client in clients:
        client.connection.data_received(encode("SET", "k", bytes(1000 * UNIT_BYTES)))
    for _ in range(40):
        node.service.clients.throttle.give_turns()
    assert 0 < parsed(clients) <= PASS_UNITS_MAX // 1000 + 2
