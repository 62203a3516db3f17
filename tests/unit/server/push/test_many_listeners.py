"""Prefixes and watches are served outside the guard, so no number of them may hang a node."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftkv.config.schema import Limits
from tests.support.cluster.wire import encode
from tests.support.costs import assert_cheaper
from tests.support.server.harness import Client, Node, pipeline
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

TOO_MANY = "ERR a connection may track at most 10000 prefixes, of 1048576 bytes in all"


def bcast(*prefixes: str) -> list[str]:
    return ["CLIENT", "TRACKING", "ON", "BCAST", *(w for one in prefixes for w in ("PREFIX", one))]


def numbered(count: int, start: str = "p") -> list[str]:
    return [f"{start}{number}:" for number in range(count)]


def writing(node: Node, keys: list[str]) -> Callable[[], object]:
    writer, request = node.client(), encode("MSET", *(w for key in keys for w in (key, "v")))
    return lambda: writer.ask(request)


def prefixes_of(client: Client) -> list[bytes]:
    return client.ask("CLIENT TRACKINGINFO")[5]


class TestOneRequest:
    def test_too_many_prefixes_are_refused_and_change_nothing(self) -> None:
        client = Node().client()
        assert client.ask(encode(*bcast(*numbered(10_001)))) == TOO_MANY
        assert client.ask("CLIENT GETREDIR") == -1

    def test_the_prefixes_of_earlier_requests_count(self) -> None:
        client = Node().client()
        assert client.ask(encode(*bcast("a" * 600_000))) == b"OK"
        assert client.ask(encode(*bcast("b" * 600_000))) == TOO_MANY
        assert len(prefixes_of(client)) == 1

    @pytest.mark.slow
    def test_the_cost_is_about_linear_in_the_prefixes(self) -> None:
        def tracking(count: int) -> Callable[[], object]:
            client, request = Node().client(), encode(*bcast(*numbered(count)))

            def work() -> None:
                assert [client.ask(request), client.ask("CLIENT TRACKING OFF")] == [b"OK"] * 2

            return work

        assert_cheaper(tracking(2000), 30, tracking(200))

    @pytest.mark.parametrize(
        ("known", "new", "named"),
        [
            ([], ["x", "ab", "c", "cd", "a"], "'ab' overlaps with another provided prefix 'a'"),
            ([], ["a", "x", "a"], "'a' overlaps with another provided prefix 'a'"),
            ([], ["ac", "ab", "a"], "'ac' overlaps with another provided prefix 'a'"),
            (["ac", "ab"], ["x", "a", "ad"], "'a' overlaps with an existing prefix 'ac'"),
            (["a"], ["x", "ac", "ab"], "'ac' overlaps with an existing prefix 'a'"),
        ],
    )
    def test_the_first_overlap_is_named(self, known: list[str], new: list[str], named: str) -> None:
        client = Node().client_after(*(encode(*bcast(one)) for one in known))
        assert client.ask(encode(*bcast(*new))).startswith(f"ERR Prefix {named}. ")
        assert prefixes_of(client) == [one.encode() for one in known]


class TestManyConnections:
    @pytest.mark.parametrize("how", ["CLIENT TRACKING OFF", "RESET", None])
    def test_prefixes_use_the_shared_budget_until_they_end(self, how: str | None) -> None:
        node, request = Node(limits=Limits(uncommitted_bytes_max=100_000)), bcast(*numbered(120))
        first, second = node.client(), node.client()
        assert first.ask(encode(*request)) == b"OK"
        assert second.ask(encode(*request)) == "NOTAPPLIED overloaded"
        assert second.ask("CLIENT GETREDIR") == -1
        first.ask(how) if how else first.lose()
        assert node.service.memory_budget.used == 0
        assert second.ask(encode(*request)) == b"OK"

    @pytest.mark.slow
    def test_a_gateway_restores_the_most_prefixes_that_are_allowed(self) -> None:
        cluster = ServedCluster()
        client = ResumedClient(cluster)
        assert client.ask("HELLO 3", bcast(*numbered(10_000)))[-1] == b"OK"
        client.lose(node_notices=False)
        cluster.kill_leader()
        assert client.ask(bcast("q"))[-1] == TOO_MANY
        cluster.ask(cluster.client("leader"), "MSET p9999:a 1 q 1")
        assert client.listen() == [[b"invalidate", [b"p9999:a"]]]


@pytest.mark.slow
class TestTheCostOfAWrite:
    @pytest.mark.parametrize("kind", ["tracking", "watches"])
    def test_prefixes_of_many_lengths_add_little(self, kind: str) -> None:
        node, keys = Node(), numbered(200, "k" * 1000)
        prefixes = ["a" * length + "b" for length in range(1000)]
        if kind == "tracking":
            node.client_after(encode(*bcast(*prefixes)))
        else:
            node.client_after(*(f"KV WATCH PREFIX {one}" for one in prefixes))
        assert_cheaper(writing(node, keys), 10, writing(Node(), keys))

    @pytest.mark.parametrize("request_", ["CLIENT TRACKING ON BCAST", "KV WATCH PREFIX k"])
    def test_it_is_not_the_product_of_keys_and_listeners(self, request_: str) -> None:
        def listened_by(count: int) -> Callable[[], object]:
            node = Node()
            clients = [node.client_after("HELLO 3") for _ in range(count)]
            write = writing(node, numbered(3000, "k"))

            def work() -> None:
                for client in clients:
                    client.send(request_)
                    client.connection.writable = False
                write()
                for client in clients:
                    client.connection.writable = True
                    client.connection.mailbox.clear()
                node.replica.turn()

            return work

        assert_cheaper(listened_by(200), 8, listened_by(1))

    def test_watches_that_start_in_the_future_are_not_asked_at_each_write(self) -> None:
        def watched_by(count: int) -> Callable[[], object]:
            node = Node()
            node.client_after(*["KV WATCH PREFIX k FROM 1000000000"] * count)
            writer = node.client()
            return lambda: writer.ask_all(*["SET k v"] * 1000)

        assert_cheaper(watched_by(3000), 5, watched_by(1))


@pytest.mark.parametrize(
    ("before", "replies"),
    [("PING", [b"PONG", *[1] * 20]), ("GET k", [None, *[1] * 20]), ("CLIENT REPLY OFF", [])],
)
def test_other_clients_come_between_slow_local_commands(
    monkeypatch: pytest.MonkeyPatch, before: str, replies: list[object]
) -> None:
    node = Node()
    client = node.client()
    remote = node.service.push.subscriptions.elsewhere
    monkeypatch.setattr(remote, "pattern_count", lambda *_: node.clock.advance(10) or 1)
    began_ms = node.clock.now_ms()
    client.send(pipeline(before, *["PUBSUB NUMPAT"] * 20))
    assert node.clock.now_ms() - began_ms <= 20
    for _ in range(40):
        node.replica.turn()
    assert (client.replies(), node.clock.now_ms() - began_ms) == (replies, 200)
