"""A leader change leaves no hole in a pipeline, and no transaction without its WATCH."""

from __future__ import annotations

import socket

import pytest

from raftkv.seams import DISCARDED, DISK_FULL, NOT_LEADER, READ_TIMEOUT, SHUTTING_DOWN
from raftkv.types import NodeId
from tests.support.server.harness import Client, FrontEnds, Node, pipeline
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

CLUSTERDOWN = "CLUSTERDOWN no leader elected"
REFUSED = "NOTAPPLIED not leader"
TRANSACTION = pipeline("MULTI", "SET n 1", "EXEC")
ABORTED, EXECUTED = [b"OK", b"QUEUED", None], [b"OK", b"QUEUED", [b"OK"]]


def settled(cluster: FrontEnds, client: Client) -> list[object]:
    for _ in range(8):
        for node in cluster.nodes.values():
            node.wait(1)
        cluster.turn()
    return client.replies()


def depose(cluster: FrontEnds, successor: str | None = "n3") -> None:
    """Replace n1, whose pending requests are then known not to be executed."""
    cluster.lead(successor)
    cluster["n1"].replica.fail_all(NOT_LEADER)


def keys(cluster: FrontEnds) -> int:
    return cluster["n1"].shared.store.status.key_count


@pytest.mark.parametrize("via", ["n1", "n2"])
class TestHoles:
    @pytest.mark.parametrize(
        "between",
        [
            ["ECHO x"],
            ["PING", "PING x", "TIME"],
            ["CLIENT SETNAME x"],
            ["NOPE"],
            ["GET a", "ECHO x"],
            ["UNWATCH"],
            ["MULTI", "GET a", "DISCARD"],
            ["ECHO x", "MULTI", "GET a", "EXEC"],
            ["ECHO x", "PUBLISH c m"],
            ["ECHO x", "WATCH a"],
        ],
        ids=" ".join,
    )
    def test_all_is_resent_around_replies_of_this_node(self, via, between):
        cluster = FrontEnds(on_follower="proxy")
        client = cluster[via].client()
        client.send(pipeline("RPUSH l 1", *between, "RPUSH l 2", "SCAN 0", "RPUSH l 3"))
        depose(cluster)
        replies = settled(cluster, client)
        assert len(replies) == len(between) + 4
        assert (replies[0], replies[-3], replies[-1]) == (1, 2, 3)

    @pytest.mark.parametrize("setting", ["SELECT 1", "HELLO 2", "READWRITE", "RAFT READS lease"])
    def test_the_rest_is_refused_behind_a_change_of_settings(self, via, setting):
        cluster = FrontEnds(on_follower="proxy")
        client = cluster[via].client()
        client.send(pipeline("SET a 1", setting, "SCAN 0", "SET b 1", "PUBLISH c m", "ECHO x"))
        depose(cluster)
        first, _, *rest = settled(cluster, client)
        assert [first, *rest] == [*[REFUSED] * 4, b"x"]
        assert keys(cluster) == 0
        client.send("SET a 1")
        assert settled(cluster, client) == [b"OK"]

    @pytest.mark.parametrize("failure", [DISCARDED, READ_TIMEOUT, SHUTTING_DOWN], ids=repr)
    @pytest.mark.parametrize("first", ["SET a 1", "SCAN 0"])
    def test_the_rest_is_refused_behind_a_refusal_of_the_leader(self, via, failure, first):
        cluster = FrontEnds(on_follower="proxy")
        client = cluster[via].client()
        client.send(pipeline(first, "WATCH a", "SET b 1"))
        cluster["n1"].replica.fail_all(failure)
        assert settled(cluster, client) == [f"NOTAPPLIED {failure.reason}"] * 3
        assert keys(cluster) == 0

    def test_a_transaction_that_began_behind_a_refusal_is_aborted(self, via):
        cluster = FrontEnds(on_follower="proxy")
        client = cluster[via].client()
        client.send(pipeline("SET a 1", "SELECT 1", "MULTI", "SET b 1"))
        depose(cluster)
        assert settled(cluster, client) == [REFUSED, b"OK", b"OK", b"QUEUED"]
        assert client.ask("EXEC").startswith("EXECABORT")

    def test_other_failures_stop_nothing(self, via):
        cluster = FrontEnds(on_follower="proxy")
        client = cluster[via].client()
        client.send(pipeline("SET a 1", "WATCH a", "SET b 1"))
        cluster["n1"].replica.fail_all(DISK_FULL)
        assert settled(cluster, client) == ["NOTAPPLIED disk full", b"OK", b"OK"]


class TestInputThatWasNotReadYet:
    @pytest.mark.parametrize(("leader", "error"), [(None, CLUSTERDOWN), ("n2", REFUSED)])
    def test_is_refused_until_the_socket_is_empty(self, leader, error):
        node = Node(leader=leader)
        client = node.client()
        near, far = socket.socketpair()
        with near, far:
            client.transport.get_extra_info = {"socket": near}.get
            far.send(pipeline("SET b 1"))
            client.send("SET a 1")
            node.wait(0 if leader else 2000)
            assert client.replies()[0].startswith(("CLUSTERDOWN", "MOVED"))
            node.replica.lead("n1")
            assert client.ask(near.recv(100)) == error
            assert client.ask("SET b 1") == b"OK"

    def test_a_client_that_never_pauses_is_closed_once_there_is_a_leader(self):
        node = Node(leader=None)
        client = node.client()
        request = pipeline("SET a 1")
        client.send(request + request[:5])
        node.wait(2000)
        node.wait(node.config.timing.request_timeout_ms)
        client.send(request[5:] + request[:5])
        assert not client.transport.closed
        node.replica.lead("n1")
        client.send(request[5:] + request[:5])
        assert client.replies() == [CLUSTERDOWN] * 3
        assert client.transport.closed


class TestWatch:
    def test_is_resent_if_its_link_is_lost(self):
        cluster = FrontEnds(on_follower="proxy")
        client = cluster["n2"].client()
        client.send(pipeline("WATCH n", "GET n"))
        cluster["n1"].replica.reading.clear()
        cluster.lead("n3")
        cluster["n2"].listener.peer_down(NodeId("n1"))
        assert settled(cluster, client) == [b"OK", None]
        assert cluster["n3"].client().ask("INCR n") == 1
        client.send(TRANSACTION)
        assert settled(cluster, client) == ABORTED

    def refused(self, how: str, *lines: str) -> tuple[FrontEnds, Client]:
        """Return a client whose first request has found no leader; it now has one."""
        mode = "redirect" if how in ("redirected", "held by a redirecting node") else "proxy"
        cluster = FrontEnds(None if how.startswith("held") else "n1", on_follower=mode)
        node = cluster["n1" if how == "unconfirmed read" else "n2"]
        if how == "link down":
            node.listener.peer_down(NodeId("n1"))
        client = node.client()
        client.send(pipeline(*lines))
        if how in ("unconfirmed read", "unconfirmed forward"):
            cluster["n1"].replica.fail_all(READ_TIMEOUT)
        elif how == "leader stops":
            cluster["n1"].replica.fail_all(SHUTTING_DOWN)
        elif how != "redirected":
            node.wait(node.config.timing.request_timeout_ms)
        cluster.lead(node.replica.node_id)
        assert settled(cluster, client)[0].startswith(("CLUSTERDOWN", "NOTAPPLIED", "MOVED"))
        return cluster, client

    HOW = (
        *("held", "held by a redirecting node", "redirected", "link down", "silent leader"),
        *("unconfirmed read", "unconfirmed forward", "leader stops"),
    )

    @pytest.mark.parametrize("how", HOW)
    @pytest.mark.parametrize("behind", ["GET n", "PING"])
    def test_exec_aborts_once_if_requests_were_behind_a_refused_watch(self, how, behind):
        cluster, client = self.refused(how, "WATCH n", behind)
        for expected in (ABORTED, EXECUTED):
            client.send(TRANSACTION)
            assert settled(cluster, client) == expected

    @pytest.mark.parametrize("how", HOW)
    def test_transaction_sent_after_the_watch_error_is_executed(self, how):
        cluster, client = self.refused(how, "WATCH n")
        client.send(TRANSACTION)
        assert settled(cluster, client) == EXECUTED

    @pytest.mark.parametrize(("line", "expected"), [("UNWATCH", EXECUTED), ("WATCH m", ABORTED)])
    def test_unwatch_forgets_the_refusal_and_another_watch_does_not(self, line, expected):
        cluster, client = self.refused("held", "WATCH n", "GET n")
        client.send(pipeline(line) + TRANSACTION)
        assert settled(cluster, client) == [b"OK", *expected]

    def test_an_invalid_watch_aborts_nothing(self):
        cluster = FrontEnds()
        client = cluster["n1"].client()
        client.send(pipeline("WATCH") + TRANSACTION)
        assert settled(cluster, client)[1:] == EXECUTED

    @pytest.mark.slow
    def test_is_resent_by_a_resuming_gateway(self):
        cluster = ServedCluster()
        client = ResumedClient(cluster)
        client.start("WATCH n", "GET n")
        cluster.server("leader").node.crash(power_cut=False)
        client.lose(node_notices=False)
        assert client.replies() == [b"OK", None]
        assert cluster.ask(cluster.client("leader"), "INCR n") == [1]
        assert client.ask("MULTI", "SET n 1", "EXEC") == ABORTED
