"""KV ONCE around blocking commands, and KV SESSION RETURN."""

import pytest

from raftkv.kv.catalog.cluster_version import OLDEST_SERVED
from tests.support.server.harness import FrontEnds, Node
from tests.support.server.requests import ask, logged_in, settle, wait
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

JOB = [b"l", b"a"]


@pytest.fixture
def node():
    node = Node()
    assert ask(node, "KV SESSION OPEN") == [1]
    return node


@pytest.mark.parametrize(
    ("line", "add", "count"),
    [
        ("BLPOP none l 0", "RPUSH l a b", "LLEN l"),
        ("BLMPOP 0 1 l RIGHT", "RPUSH l a b", "LLEN l"),
        ("BLMOVE l m LEFT LEFT 0", "RPUSH l a b", "LLEN l"),
        ("BRPOPLPUSH l m 0", "RPUSH l a b", "LLEN l"),
        ("BZPOPMAX z 0", "ZADD z 1 a 2 b", "ZCARD z"),
        ("BZMPOP 0 1 z MIN", "ZADD z 1 a 2 b", "ZCARD z"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * f v", "XLEN s"),
    ],
)
def test_a_numbered_command_waits_and_a_copy_gets_its_result(node, line, add, count):
    ask(node, "XGROUP CREATE s g $ MKSTREAM")
    worker = wait(node, f"KV ONCE 1 1 1 {line}")
    ask(node, add)
    (reply,) = worker.replies()
    assert isinstance(reply, (list, bytes))
    assert ask(node, f"KV ONCE 1 1 1 {line}") == [reply]
    assert ask(node, "KV OUTCOME 1 1", count) == [[b"applied", reply], 1]


def test_a_copy_does_not_queue_behind_other_clients(node):
    assert ask(node, "RPUSH l a", "KV ONCE 1 1 1 BLPOP l 0") == [1, JOB]
    other = wait(node, "BLPOP l 0")
    assert ask(node, "KV ONCE 1 1 1 BLPOP l 0") == [JOB]
    later = wait(node, "KV ONCE 1 2 2 BLPOP l 0")
    ask(node, "RPUSH l b")
    assert (other.replies(), later.replies()) == ([[b"l", b"b"]], [])


def test_two_waiting_copies_take_one_element(node):
    copies = [wait(node, "KV ONCE 1 1 1 BLPOP l 0") for _ in "12"]
    other = wait(node, "BLPOP l 0")
    ask(node, "RPUSH l a b")
    assert [one.replies() for one in (*copies, other)] == [[JOB], [JOB], [[b"l", b"b"]]]


def test_a_wait_that_times_out_leaves_its_number_unused(node):
    worker = wait(node, "KV ONCE 1 1 1 BLPOP l 1")
    node.clock.advance(1000)
    node.service.tick()
    assert worker.replies() == [None]
    assert ask(node, "RPUSH l a", "KV ONCE 1 1 1 BLPOP l 1") == [1, JOB]


@pytest.mark.parametrize(
    ("stop", "error"),
    [
        ("KV OUTCOME 1 1", "NOTAPPLIED fenced"),
        ("KV SESSION RETURN 1 1", "NOTAPPLIED fenced"),
        ("KV SESSION CLOSE 1", "UNKNOWN session expired"),
    ],
)
def test_a_fenced_wait_leaves_the_element_to_the_next_client(node, stop, error):
    fenced, other = wait(node, "KV ONCE 1 1 1 BLPOP l 0"), wait(node, "BLPOP l 0")
    ask(node, stop)
    ask(node, "RPUSH l a")
    assert (fenced.replies(), other.replies()) == ([error], [JOB])


def test_only_the_owner_returns_a_pop_and_only_once(node):
    ask(node, "ACL SETUSER ann on >pw ~l +@all -@admin")
    ann = logged_in(node)
    replies = ann.ask_all("SELECT 3", "KV SESSION OPEN", "RPUSH l a b", "KV ONCE 2 1 1 BLPOP l 0")
    assert replies == [b"OK", 2, 2, JOB]
    assert ann.ask("KV ONCE 2 2 1 BLPOP secret 0").startswith("NOPERM")
    assert ask(node, "KV SESSION RETURN 2 1")[0].startswith("NOPERM")
    assert ann.ask_all("KV SESSION RETURN 2 1", "KV SESSION RETURN 2 1") == [1, 0]
    assert ann.ask_all("KV OUTCOME 2 1", "LRANGE l 0 -1") == [[b"fenced"], [b"a", b"b"]]


@pytest.mark.parametrize("words", ["1", "1 0", "1 x", "1 1 1"])
def test_a_malformed_return_is_refused(node, words):
    assert ask(node, f"KV SESSION RETURN {words}")[0].startswith("ERR")


def test_the_node_leaves_the_pop_of_a_closed_connection_to_its_session(node):
    ask(node, "RPUSH l a")
    worker = node.client()
    worker.send("KV ONCE 1 1 1 BLPOP l 0")
    worker.lose()
    settle(node)
    assert ask(node, "LLEN l", "KV OUTCOME 1 1") == [0, [b"applied", JOB]]


def test_a_forwarded_wait_moves_to_the_next_leader_with_the_rest_of_its_timeout():
    nodes = FrontEnds(on_follower="proxy")
    worker = nodes["n3"].client()
    assert nodes.ask(worker, "KV SESSION OPEN") == 1
    worker.send("KV ONCE 1 1 1 BLPOP l 10")
    nodes.turn(3)
    nodes["n3"].wait(4000)
    nodes.lead("n2")
    nodes.turn(3)
    nodes["n3"].wait(50)
    nodes.turn(3)
    (waiting,) = nodes["n2"].service.peers.receiver.unfinished()
    assert 5900 < waiting.backlog.blocked.pop.timeout_ms <= 6000
    assert nodes.ask(nodes["n2"].client(), "RPUSH l a") == 1
    assert worker.replies() == [JOB]


def test_a_gateway_relays_it():
    cluster = ServedCluster()
    worker = ResumedClient(cluster)
    worker.start("KV ONCE 1 1 1 BLPOP l 0")
    cluster.sim.run(50)
    assert worker.link.connection.pipeline.proposer.numbering is None


def test_it_is_refused_as_before_until_the_cluster_version_is_raised(node):
    node.shared.store._keyspace.cluster_version = OLDEST_SERVED
    refusal = "ERR KV ONCE must wrap a write to keys or leases, got 'blpop'"
    assert ask(node, "KV ONCE 1 1 1 BLPOP l 0") == [refusal]
