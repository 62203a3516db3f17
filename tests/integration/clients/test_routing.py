"""Any node may be asked: redirects, proxies, held requests, and what a change of leader does."""

from __future__ import annotations

import contextlib
import socket
import time
from functools import partial

import pytest

from raftkv.kv.algorithms.hash_slots import key_slot
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.proxied import proxied
from tests.support.cluster.stalls import wait_until_linked
from tests.support.cluster.wire import ReplyError, Wire, encode, split_address
from tests.support.threads import Threads

LEADER_WAIT_S = 2.0
# Common clients give up after 5 s, and some of them send again.
ANSWER_LIMIT_S = 4.9
# Whoever had to wait for so long may be told that nobody knows: the machine is busy.
PATIENCE_S = 3.9


@pytest.mark.slow
def test_a_follower_redirects_writes_and_reads_to_the_leader(steady: RealCluster) -> None:
    leader = steady.wait_until_settled()
    assert leader.call("SET", "greeting", "hello") == b"OK"
    for follower in steady.others(leader):
        with Wire(follower.client) as wire:
            slot = key_slot(b"greeting")
            # At once: while the leader is new, a redirected client is closed when it pauses.
            keyed = [("SET", "greeting", "x"), ("GET", "greeting"), ("del", "greeting")]
            *moved, size, pong = wire.pipeline([*keyed, ("DBSIZE",), ("PING",)])
            assert [str(reply) for reply in moved] == [f"MOVED {slot} {leader.client}"] * 3
            assert str(size) == f"MOVED 0 {leader.client}"
            assert pong == b"PONG"
    assert leader.call("GET", "greeting") == b"hello"


@pytest.mark.slow
def test_a_proxied_connection_works_on_every_node_in_the_order_sent(steady: RealCluster) -> None:
    for node in steady.nodes:
        with proxied(node) as wire:
            key = f"proxy {node.id}"
            requests: list[tuple[str | int, ...]] = [("SET", key, 0)]
            expected: list[object] = [b"OK"]
            for number in range(1, 301):
                requests += [("INCR", key), ("GET", key), ("PING",)]
                expected += [number, str(number).encode(), b"PONG"]
            assert wire.pipeline(requests) == expected


@pytest.mark.slow
def test_every_node_sees_a_write_as_soon_as_it_is_acknowledged(steady: RealCluster) -> None:
    wires = [proxied(node) for node in steady.nodes]
    for number in range(150):
        writer, reader = wires[number % 3], wires[(number + 1) % 3]
        assert writer.call("SET", "newest", number) == b"OK"
        assert reader.call("GET", "newest") == str(number).encode()
    for wire in wires:
        wire.close()


@pytest.mark.slow
def test_a_node_can_be_told_to_proxy_by_its_config(steady: RealCluster) -> None:
    follower = steady.followers()[0]
    follower.stop()
    follower.start("writes.on_follower=proxy")
    steady.wait_until_converged()
    assert follower.call("SET", "configured", "1") == b"OK"
    assert follower.call("RAFT", "ROUTING") == b"proxy"
    follower.stop()
    follower.start()


@pytest.mark.slow
def test_readonly_and_stale_reads_are_served_by_the_follower_itself(steady: RealCluster) -> None:
    leader = steady.wait_until_settled()
    leader.call("SET", "near", "by")
    steady.wait_until_converged()
    follower = steady.others(leader)[0]
    with Wire(follower.client) as wire:
        assert wire.call("READONLY") == b"OK"
        assert wire.call("GET", "near") == b"by"
        assert str(wire.call("SET", "near", "x")).startswith("MOVED")
        assert wire.call("READWRITE") == b"OK"
        read = ("GET", "near")
        moved, *stale = wire.pipeline([read, ("RAFT", "READS", "stale"), read])
        assert str(moved).startswith("MOVED")
        assert stale == [b"OK", b"by"]


@pytest.mark.slow
def test_requests_held_while_nobody_leads_are_answered_by_the_next_leader(
    cluster: RealCluster,
) -> None:
    leader = cluster.wait_until_settled()
    proxy, redirect = cluster.others(leader)
    with proxied(proxy) as through:
        assert through.call("SET", "held", "0") == b"OK"
        leader.kill()
        # Sent again and again until the loss is noticed; from then on requests wait.
        deadline_s = time.monotonic() + 10
        while (reply := redirect.call("SET", "held", "r")) is None or leader.client in str(reply):
            assert time.monotonic() < deadline_s
        assert str(reply).startswith("MOVED") or reply == b"OK", reply
        new_leader = cluster.wait_for_leader(other_than=leader)
        if isinstance(reply, ReplyError):
            assert str(reply).split()[2] == new_leader.client
        reply = through.call("SET", "held", "1")
        assert reply == b"OK" or str(reply).startswith("UNKNOWN"), reply


@pytest.mark.slow
def test_without_a_majority_every_request_is_answered_in_time(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    survivor, other = cluster.others(leader)
    leader.kill()
    other.kill()
    cluster.wait_until(
        lambda: (status := survivor.status()) is not None and not status["leader_id"],
        "the survivor knows no leader",
    )
    for routing in ("redirect", "proxy"):
        with Wire(survivor.client) as wire:
            wire.call("RAFT", "ROUTING", routing)
            for request in (("SET", "a", "1"), ("GET", "a")):
                started_s = time.monotonic()
                assert str(wire.call(*request)) == "CLUSTERDOWN no leader elected"
                waited_s = time.monotonic() - started_s
                assert LEADER_WAIT_S - 0.2 <= waited_s <= ANSWER_LIMIT_S
            assert wire.call("PING") == b"PONG"
    with Wire(survivor.client) as held:
        held.send(encode("SET", "dropped", "1"))
        cluster.wait_until(lambda: _clients(survivor, "held") == 1, "the request is held")
        # What needs no leader does not wait for one: it overtakes the request that does.
        for routing in ("redirect", "proxy"):
            with Wire(survivor.client) as wire:
                assert wire.call("RAFT", "ROUTING", routing) == b"OK"
                assert wire.call("PING") == b"PONG"
                assert wire.call("CLUSTER", "SLOTS")[0][:2] == [0, 16383], "never empty"
        assert _clients(survivor, "held") == 1
    # A held request whose client went away is dropped.
    other.start()
    cluster.wait_for_leader()
    leader.start()
    cluster.wait_until_converged()
    assert cluster.wait_for_leader().call("GET", "dropped") is None


def test_a_leader_without_followers_answers_in_time_and_never_wrongly(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    assert leader.call("SET", "alone", "before") == b"OK"
    followers = cluster.others(leader)
    with Wire(leader.client) as reader, Wire(leader.client) as writer:
        # Both are its clients before it can step down, however late they ask.
        assert reader.call("PING") == writer.call("PING") == b"PONG"
        for follower in followers:
            follower.pause()
        started_s = time.monotonic()
        reader.send(encode("GET", "alone"))
        writer.send(encode("SET", "alone", "lost?"))
        # Definite for a read, unknown for a write; or the node noticed and closed them.
        for wire, words in ((reader, ("NOTAPPLIED", "CLUSTERDOWN")), (writer, ("UNKNOWN",))):
            try:
                reply = wire.read()
            except ConnectionError:
                reply = None
            assert reply is None or str(reply).startswith(words), reply
        assert time.monotonic() - started_s < ANSWER_LIMIT_S + 0.5
    for follower in followers:
        follower.resume()
    cluster.wait_until_converged()
    assert cluster.wait_for_leader().call("GET", "alone") in (b"before", b"lost?")


@pytest.mark.slow
def test_a_leader_that_was_frozen_steps_down_and_serves_nothing_old(cluster: RealCluster) -> None:
    old = cluster.wait_for_leader()
    assert old.call("SET", "frozen", "old") == b"OK"
    idle, asking = Wire(old.client), Wire(old.client)
    through = proxied(old)
    for wire in (idle, asking, through):
        assert wire.call("PING") == b"PONG"
    old.pause()
    # The request lies in the socket of the frozen process while others elect.
    asking.send(encode("GET", "frozen"))
    new = cluster.wait_for_leader(other_than=old)
    assert new.call("SET", "frozen", "new") == b"OK"
    old.resume()
    try:
        reply = asking.read()
    except ConnectionError:
        reply = b"new"
    assert reply == b"new" or str(reply).startswith(("MOVED", "NOTAPPLIED", "CLUSTERDOWN")), reply
    # Redirected clients are sent away, so that they look for the new leader.
    assert idle.read_to_end(10) == b""
    assert through.call("GET", "frozen") == b"new"
    for wire in (idle, asking, through):
        wire.close()
    cluster.wait_until_converged()


class Counting(Threads):
    """Plain clients that count, half of them by a script, until they are stopped.

    Attributes:
        counted: What each was told last.
        failures: Replies that were no number, or not the next one.
    """

    def __init__(self, nodes: list[ClusterNode], name: str) -> None:
        self.counted = [0] * 12
        self.failures: list[object] = []
        super().__init__(
            partial(self._count, nodes[place % len(nodes)], name, place)
            for place in range(len(self.counted))
        )

    def _count(self, node: ClusterNode, name: str, place: int) -> None:
        key = f"{name} {place}"
        script = ("EVAL", "return redis.call('INCR', KEYS[1])", "1", key)
        request = script if place % 2 else ("INCR", key)
        try:
            with proxied(node) as wire:
                while not self.ended.is_set():
                    asked_s = time.monotonic()
                    reply = wire.call(*request)
                    waited_s = time.monotonic() - asked_s
                    if str(reply).startswith("CLUSTERDOWN") and waited_s >= LEADER_WAIT_S - 0.2:
                        # It was held as long as promised, and must not have counted.
                        continue
                    if reply != self.counted[place] + 1:
                        if waited_s < PATIENCE_S:
                            self.failures.append((place, self.counted[place], reply))
                        break
                    self.counted[place] = reply
        except OSError as error:
            self.failures.append((place, error))


@pytest.mark.slow
@pytest.mark.parametrize("dies", [True, False])
def test_plain_clients_notice_a_lost_leader_by_a_pause_only(
    cluster: RealCluster, dies: bool
) -> None:
    """Also those of the leader itself: each write counts once, and none ends with an error."""
    old = cluster.wait_until_settled()
    with Counting(cluster.others(old) if dies else cluster.nodes, f"dies={dies}") as clients:
        cluster.wait_until(lambda: min(clients.counted) > 10, "everybody counts")
        if dies:
            old.kill()
        else:
            old.pause()
        cluster.wait_for_leader(other_than=old)
        if not dies:
            old.resume()
        reached = sum(clients.counted)
        cluster.wait_until(lambda: sum(clients.counted) > reached + 200, "they go on counting")
    assert clients.failures == []


@pytest.mark.slow
def test_pipelines_through_a_change_of_leader_are_answered_or_closed(cluster: RealCluster) -> None:
    """Every client gets an answer for each request or the end of its connection."""
    leader = cluster.wait_for_leader()
    outcomes: list[str] = []

    def client(node: ClusterNode, routing: str) -> None:
        try:
            with Wire(node.client) as wire:
                wire.call("RAFT", "ROUTING", routing)
                for _ in range(40):
                    replies = wire.pipeline([("SET", f"{node.id}:{routing}", "x")] * 20)
                    words = ("MOVED", "NOTAPPLIED", "CLUSTERDOWN", "UNKNOWN")
                    assert all(
                        reply == b"OK" or str(reply).startswith(words) for reply in replies
                    ), replies
            outcomes.append("answered")
        except TimeoutError:
            outcomes.append("silence")
        except OSError:
            outcomes.append("closed")
        except AssertionError as error:
            outcomes.append(str(error))

    routings = ("redirect", "proxy")
    clients = [partial(client, node, routing) for node in cluster.nodes for routing in routings]
    with Threads(clients):
        leader.kill()
    assert len(outcomes) == len(clients)
    assert set(outcomes) <= {"answered", "closed"}


@pytest.mark.slow
def test_info_and_role_agree_on_every_node(steady: RealCluster) -> None:
    wait_until_linked(steady)
    leader = steady.wait_for_leader()
    for node in steady.nodes:
        text = node.call("INFO", "raft").decode()
        fields = dict(line.split(":", 1) for line in text.splitlines() if ":" in line)
        assert fields["raft_node_id"] == node.id
        assert fields["raft_role"] == ("leader" if node is leader else "follower")
        assert fields["raft_leader_addr"] == leader.client
        assert (fields["raft_members"], fields["raft_quorum"]) == ("3", "2")
        role = node.call("ROLE")
        assert role[0] == (b"master" if node is leader else b"slave")
        slots = node.call("CLUSTER", "SLOTS")
        assert slots[0][:2] == [0, 16383]
        assert slots[0][2][1] == int(leader.client.rpartition(":")[2]), "the leader comes first"
        assert len(slots[0]) == 5
        assert len(node.call("RAFT", "MEMBERS")) == 3


@pytest.mark.slow
def test_a_client_that_is_gone_leaves_nothing_behind(steady: RealCluster) -> None:
    leader = steady.wait_for_leader()
    steady.wait_until(lambda: _clients(leader) == 1, "only the one who asks is there")
    with contextlib.ExitStack() as stack:
        for _ in range(50):
            opened = stack.enter_context(socket.create_connection(split_address(leader.client)))
            # Else they are closed if it steps down meanwhile.
            opened.sendall(b"READONLY\r\n")
        steady.wait_until(lambda: _clients(leader) == 51, "clients are counted")
    steady.wait_until(lambda: _clients(leader) == 1, "clients are forgotten")


def _clients(node: ClusterNode, kind: str = "connected") -> int:
    return int(node.info("clients")[f"{kind}_clients"])
