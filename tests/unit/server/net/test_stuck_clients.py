"""A connection keeps the requests of a client that reads no reply until it has sent them all."""

import pytest

from raftkv.config.schema import Limits
from raftkv.transport.output_stall import DEADLOCKED_MS, STALLED_MS, STUCK_MS
from tests.support.cluster.wire import encode
from tests.support.server.harness import Node

MIB = 1 << 20
VALUE = b"v" * 100_000
WRITE = encode("RPUSH", "list", VALUE)


def wait(node, milliseconds, step_ms=1000):
    for _ in range(milliseconds // step_ms):
        node.wait(step_ms)


def stall(client):
    """Leave replies unread until the node has noticed."""
    client.transport.narrow(client.connection)
    client.send(encode("ECHO", VALUE))
    assert not client.transport.reading
    wait(client.node, STUCK_MS + 50, 50)
    client.replies()
    return client


def send_while_read(client, count=1000, request=WRITE):
    """Send requests until the node stops reading; return their number."""
    for sent in range(count):
        if not client.transport.reading or client.transport.closed:
            return sent
        client.send(request)
    return count


def read(client, count):
    replies = []
    for _ in range(10 * count):
        client.transport.take_all()
        client.node.service.clients.throttle.give_turns()
        client.node.replica.turn()
        replies += client.replies()
    return replies


def limits_in_log(node):
    return [fields["limit"] for name, fields in node.observer.events if name == "client_stuck"]


def test_requests_wait_unexecuted_and_run_in_order_once_the_client_reads():
    node = Node()
    client = stall(node.client())
    assert send_while_read(client, 1, encode("RPUSH", "list", "short")) == 1
    assert send_while_read(client, 20) == 20
    assert node.client().ask("LLEN list") == 0
    assert client.connection.held_bytes() > 20 * len(VALUE)
    assert client.connection.buffers()[1] > 20 * len(VALUE)
    assert read(client, 21) == list(range(1, 22))
    assert client.ask("LINDEX list 0") == b"short"
    assert client.transport.reading
    assert node.service.statistics.reads_throttled == 0


def test_a_client_that_reads_slowly_is_not_read_ahead():
    node = Node()
    client = stall(node.client())
    for _ in range(50):
        client.transport.buffered -= 1
        send_while_read(client)
        node.wait(50)
        assert not client.transport.reading
    assert client.connection.held_bytes() < 3 * len(VALUE)


@pytest.mark.parametrize(
    "limit",
    ["read_ahead_bytes_max", "maxmemory_clients", "user_buffer_bytes_max",
     "address_buffer_bytes_max"],
)  # fmt: skip
def test_a_client_that_stays_stuck_at_a_limit_is_closed_and_the_log_names_it(limit):
    node = Node(limits=Limits(**{limit: 2 * MIB}))
    client = stall(node.client())
    assert 10 <= send_while_read(client) <= 21
    wait(node, DEADLOCKED_MS - 1000)
    assert not client.transport.closed
    wait(node, 2000)
    assert client.transport.aborted
    assert limits_in_log(node) == [f"limits.{limit}"]
    assert node.service.statistics.connections_evicted == 0
    assert node.client().ask("LLEN list") == 0


@pytest.mark.parametrize("limit", ["read_ahead_bytes_max", "maxmemory_clients"])
def test_slow_loads_at_a_limit_go_on(limit):
    node = Node(limits=Limits(**{limit: 2 * MIB}))
    clients = [stall(node.client()) for _ in range(3)]
    counts = [send_while_read(client) for client in clients]
    for _ in range(3):
        wait(node, DEADLOCKED_MS - 2000)
        for client in clients:
            client.transport.buffered -= 1
    assert [len(read(client, 25)) for client in clients] == counts


def test_closing_one_stuck_client_makes_room_for_the_next():
    node = Node(limits=Limits(maxmemory_clients=2 * MIB))
    first, second = stall(node.client()), stall(node.client())
    send_while_read(second, 1)
    send_while_read(first)
    wait(node, DEADLOCKED_MS + 1000)
    assert first.transport.aborted
    assert send_while_read(second) > 5


def test_a_rate_limit_paces_what_was_read_ahead_and_refuses_none_of_it():
    node = Node(limits=Limits(user_input_bytes_per_second_max=500_000))
    client = stall(node.client())
    assert send_while_read(client, 20) == 20
    replies = read(client, 2)
    assert len(replies) < 10
    for _ in range(10):
        node.wait(500)
        replies += read(client, 1)
    assert replies == list(range(1, 21))


def test_a_stuck_client_with_nothing_more_to_send_stays():
    node = Node()
    client = stall(node.client())
    send_while_read(client, 3)
    wait(node, 2 * DEADLOCKED_MS)
    assert read(client, 3) == [1, 2, 3]


def test_a_client_without_a_login_is_not_read_ahead():
    node = Node()
    assert node.client().ask("ACL SETUSER default resetpass >secret") == b"OK"
    client = node.client()
    client.connection.pause_writing()
    wait(node, DEADLOCKED_MS)
    assert not client.transport.reading
    wait(node, 1000)
    assert client.transport.aborted
    assert limits_in_log(node) == ["not logged in"]


def test_replies_beyond_the_output_limit_wait_while_the_client_sends():
    node = Node(limits=Limits(output_buffer_bytes_max=2 * MIB))
    client = node.client()
    client.ask(encode("SET", "k", VALUE))
    client.transport.narrow(client.connection)
    client.send(encode("GET", "k") * 100)
    node.replica.turn()
    wait(node, STUCK_MS + 50, 50)
    for _ in range(5):
        wait(node, STALLED_MS - 1000)
        assert send_while_read(client, 1, encode("INCR", "n")) == 1
    assert read(client, 10) == [*[VALUE] * 100, 1, 2, 3, 4, 5]


def test_the_end_of_input_takes_effect_after_the_requests_before_it():
    node = Node()
    client = stall(node.client())
    send_while_read(client, 20)
    assert client.connection.eof_received()
    wait(node, 2 * STALLED_MS)
    assert not client.transport.reading
    assert read(client, 20) == list(range(1, 21))
    assert client.transport.reading
    client.connection.eof_received()
    node.wait(50)
    assert client.transport.closed


def test_a_half_closed_client_does_not_stay_blocked():
    node = Node()
    client = stall(node.client())
    client.send("BLPOP jobs 0")
    send_while_read(client, 20)
    client.connection.eof_received()
    read(client, 2)
    assert client.transport.reading
    client.connection.eof_received()
    other = node.client()
    assert (other.ask("RPUSH jobs a"), other.ask("LLEN jobs")) == (1, 1)


@pytest.mark.parametrize("rest", ["PING", "QUIT"])
def test_a_connection_that_ends_does_not_wait_for_a_client_that_waits_to_send(rest):
    node = Node()
    timers = []
    node.service.flush_queue.call_later = lambda _, callback: timers.append(callback)
    client = node.client()
    client.ask(encode("SET", "k", VALUE))
    client.transport.narrow(client.connection)
    client.send(encode("GET", "k") * (50 if rest == "PING" else 1) + encode(rest))
    node.replica.turn()
    client.connection.pipeline.finish()
    for _ in range(STALLED_MS // 1000 + 1):
        assert not client.transport.aborted
        if timers:
            timers.pop()()
        else:
            node.wait(1000)
    assert client.transport.aborted
