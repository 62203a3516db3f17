"""MONITOR, CLIENT PAUSE and CLIENT REPLY."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from tests.support.cluster.wire import encode
from tests.support.server.harness import Client, FrontEnds, Node, pipeline


def monitored(monitor: Client) -> list[str]:
    """Return the lines that a monitor received, without time and address."""
    monitor.node.service.flush_queue.write_all()
    lines = [line.decode() for line in monitor.replies()]
    return [line.split("] ", 1)[1] for line in lines]


class TestMonitor:
    def test_a_monitor_sees_all_clients_requests(self) -> None:
        node = Node()
        early, monitor = node.client(), node.client()
        assert monitor.ask("MONITOR") == b"OK"
        late = node.client()
        early.ask(encode("SET", 'a"\\\n\r\t\x07\x08\x00', b"\xff x"))
        late.ask("ping")
        node.service.flush_queue.write_all()
        first, second = monitor.replies()
        seconds = node.clock.wall_ms() // 1000
        assert first.startswith(b'%d.000000 [0 127.0.0.1:50000] "SET" ' % seconds)
        assert first.endswith(rb'"a\"\\\n\r\t\a\b\x00" "\xff x"')
        assert second.endswith(b'] "ping"')

    def test_passwords_and_rejected_requests_are_not_shown(self) -> None:
        node = Node()
        client, monitor = node.client(), node.client()
        monitor.ask("MONITOR")
        lines = ("AUTH secret", "HELLO 3 AUTH u secret SETNAME n", "GET", "NOPE x", "CLIENT LIST")
        client.send(pipeline(*lines, "CLIENT ID"))
        assert monitored(monitor) == [
            '"AUTH" "(redacted)"',
            '"HELLO" "3" "AUTH" "(redacted)" "(redacted)" "SETNAME" "n"',
            '"CLIENT" "ID"',
        ]

    def test_kv_once_is_shown_as_the_wrapped_write(self) -> None:
        node = Node()
        client, monitor = node.client(), node.client()
        monitor.ask("MONITOR")
        client.send("KV ONCE 1 1 1 INCR a")
        assert monitored(monitor) == ['"INCR" "a"']

    @pytest.mark.parametrize("how", ["RESET", "lose"])
    def test_no_state_remains_after_the_last_monitor(self, how: str) -> None:
        node = Node()
        client, first, second = (node.client() for _ in range(3))
        first.ask("MONITOR")
        second.ask("MONITOR")
        first.lose()
        assert client.connection._hooks
        second.lose() if how == "lose" else second.send("RESET")
        assert client.connection._hooks is None
        assert not node.service.client_services.monitors

    @pytest.mark.slow
    def test_a_slow_monitor_is_closed(self) -> None:
        node = Node(limits=Limits(push_buffer_bytes_max=100_000))
        client, monitor = node.client(), node.client()
        monitor.ask("MONITOR")
        monitor.transport.narrow(monitor.connection)
        for _ in range(100):
            client.ask(encode("SET", "a", "x" * 1_000_000))
        assert monitor.connection.mailbox.is_too_slow
        assert len(monitor.transport.written) < 200_000


class TestPause:
    def test_writes_wait_and_reads_before_them_do_not(self) -> None:
        node = Node()
        client, other = node.client(), node.client()
        assert other.ask("CLIENT PAUSE 100 WRITE") == b"OK"
        client.send(pipeline("GET a", "SET a 1", "GET a"))
        node.replica.turn()
        assert client.replies() == [None]
        assert not client.transport.reading
        assert other.ask("GET a") is None
        late = node.client()
        late.send("INCR b")
        node.wait(99)
        node.replica.turn()
        assert client.replies() == late.replies() == []
        node.wait(1)
        node.replica.turn()
        assert client.replies() == [b"OK", b"1"]
        assert late.replies() == [1]
        assert client.transport.reading
        assert client.connection._hooks is None

    def test_all_requests_wait_until_the_later_end(self) -> None:
        node = Node()
        client, other = node.client(), node.client()
        other.ask("CLIENT PAUSE 50")
        client.send("PING")
        node.service.client_services.pauses.begin([], node.clock.now + 100, all_requests=False)
        node.wait(60)
        assert client.replies() == []
        node.wait(40)
        assert client.replies() == [b"PONG"]

    def test_unpause(self) -> None:
        node = Node()
        client, other = node.client(), node.client()
        other.ask("CLIENT PAUSE 100000 WRITE")
        client.send(pipeline("MULTI", "SET a 1", "EXEC"))
        node.replica.turn()
        assert client.replies() == [b"OK"]
        assert other.ask("CLIENT UNPAUSE") == b"OK"
        node.replica.turn()
        assert client.replies() == [b"QUEUED", [b"OK"]]

    def test_a_draining_node_replies_to_paused_requests(self, node, client):
        node.client().ask("CLIENT PAUSE 100000")
        client.send("SET a 1")
        client.connection.service.drain()
        node.replica.turn()
        assert client.transport.closed

    def test_a_disconnect_drops_paused_requests(self) -> None:
        node = Node()
        client, other = node.client(), node.client()
        other.ask("CLIENT PAUSE 100 WRITE")
        client.send("SET a 1")
        client.lose()
        node.wait(100)
        assert other.ask("GET a") is None


class TestReply:
    def test_client_reply_off_suppresses_replies_until_on(self) -> None:
        client = Node().client()
        client.send(pipeline("PING", "CLIENT REPLY OFF", "SET a 1", "PING", "NOPE", "GET a"))
        client.node.replica.turn()
        assert client.replies() == [b"PONG"]
        client.send(pipeline("INCR a", "PING", "CLIENT REPLY SKIP", "PING", "CLIENT REPLY ON"))
        client.node.replica.turn()
        client.node.replica.turn()
        assert client.replies() == [b"OK"]
        assert client.ask("GET a") == b"2"

    def test_reset_turns_replies_on(self) -> None:
        client = Node().client()
        client.send("CLIENT REPLY OFF")
        assert client.ask("RESET") == b"RESET"
        assert client.ask("PING") == b"PONG"

    @pytest.mark.parametrize(
        ("lines", "replies"),
        [
            (["PING", "ECHO x"], [b"x"]),
            (["SET a 1", "GET a", "PING"], [b"1", b"PONG"]),
            (["NOPE", "PING"], [b"PONG"]),
            (["KEYS *", "PING"], [b"PONG"]),
            (["MULTI", "SET a 1", "EXEC"], [b"QUEUED", [b"OK"]]),
        ],
    )
    @pytest.mark.parametrize("together", [True, False])
    def test_skip(self, lines: list[str], replies: list[object], *, together: bool) -> None:
        client = Node().client()
        requests = ["CLIENT REPLY SKIP", *lines]
        for data in [pipeline(*requests)] if together else map(pipeline, requests):
            client.send(data)
            client.node.replica.turn()
        client.node.replica.turn()
        assert client.replies() == replies

    def test_a_long_reply_is_skipped_whole(self) -> None:
        client = Node().client()
        for first in range(0, 6000, 1000):
            client.ask(encode("MSET", *[f"{n}" for n in range(first, first + 1000)]))
        client.send(pipeline("CLIENT REPLY SKIP", "KEYS *", "PING"))
        for _ in range(10):
            client.node.replica.turn()
        assert client.replies() == [b"PONG"]

    def test_messages_are_still_delivered(self) -> None:
        node = Node()
        client, other = node.client(), node.client()
        client.ask("HELLO 3")
        client.ask("SUBSCRIBE c")
        client.send("CLIENT REPLY OFF")
        other.ask("PUBLISH c hello")
        client.send("GET a")
        node.replica.turn()
        (message,) = client.replies()
        assert list(message) == [b"message", b"c", b"hello"]

    def test_client_reply_skip_applies_to_forwarded_requests(self) -> None:
        cluster = FrontEnds(on_follower="proxy")
        client = cluster["n2"].client()
        client.send(pipeline("CLIENT REPLY SKIP", "SET a 1", "GET a"))
        cluster.turn(3)
        assert client.replies() == [b"1"]


def test_commands_of_a_transaction_count_when_it_is_executed() -> None:
    client = Node().client()
    for line in ("MULTI", "set a 1", "DISCARD", "MULTI", "set a 1", "OBJECT ENCODING a", "EXEC"):
        client.ask(line)
    counted = client.ask("INFO commandstats").decode()
    assert "cmdstat_set:calls=1," in counted
    assert "cmdstat_object|encoding:calls=1," in counted


def test_kv_once_counts_as_the_wrapped_write() -> None:
    client = Node().client()
    session = client.ask("KV SESSION OPEN")
    for number in (1, 2):
        client.ask(f"KV ONCE {session} {number} {number} INCR a")
    client.ask("INCR a")
    counted = client.ask("INFO commandstats").decode()
    assert "cmdstat_incr:calls=3," in counted
    assert "cmdstat_kv|once" not in counted
    client.ask("CONFIG RESETSTAT")
    assert "cmdstat_incr" not in client.ask("INFO commandstats").decode()


def test_a_write_pause_holds_only_transactions_that_write():
    node = Node()
    reader, writer = node.client(), node.client()
    for line in ("MULTI", "SET a 1"):
        writer.ask(line)
    node.client().ask("CLIENT PAUSE 9000 WRITE")
    writer.send("EXEC")
    assert [reader.ask(line) for line in ("MULTI", "GET a", "EXEC")] == [b"OK", b"QUEUED", [None]]
    assert reader.ask("XREAD STREAMS s 0") is None
    assert writer.replies() == []
    reader.ask("CLIENT UNPAUSE")
    node.replica.turn()
    assert writer.replies() == [[b"OK"]]


def test_subscriptions_are_confirmed_while_replies_are_off():
    for mode, expected in (("OFF", []), ("SKIP", [b"PONG"])):
        client = Node().client()
        client.send(pipeline(f"CLIENT REPLY {mode}", "SUBSCRIBE a b", "UNSUBSCRIBE a b", "PING"))
        client.node.replica.turn()
        assert client.replies() == [
            [b"subscribe", b"a", 1], [b"subscribe", b"b", 2],
            [b"unsubscribe", b"a", 1], [b"unsubscribe", b"b", 0], *expected,
        ]  # fmt: skip
