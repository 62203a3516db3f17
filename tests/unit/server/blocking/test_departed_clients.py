"""A node returns what was popped for a client that has left meanwhile."""

import socket

import pytest

from raftkv.kv.catalog.cluster_version import OLDEST_SERVED
from raftkv.seams import DISK_FULL, LEADERSHIP_LOST
from tests.support.server.harness import FrontEnds, Node
from tests.support.server.requests import ask, settle, wait


def leave(client, how):
    if how == "end of input":
        client.connection.eof_received()
    else:
        client.lose()


POPS = pytest.mark.parametrize(
    ("line", "add", "show"),
    [
        ("BLPOP none k 0", "RPUSH k a b", "LRANGE k 0 -1"),
        ("BRPOP k 0", "RPUSH k a b", "LRANGE k 0 -1"),
        ("BLMPOP 0 1 k LEFT COUNT 2", "RPUSH k a b", "LRANGE k 0 -1"),
        ("BZPOPMIN k 0", "ZADD k 1 a 2 b", "ZRANGE k 0 -1"),
        ("BZMPOP 0 1 k MAX COUNT 2", "ZADD k 1 a 2 b", "ZRANGE k 0 -1"),
    ],
)


@pytest.mark.parametrize("how", ["closed", "end of input"])
@POPS
def test_a_pop_in_flight_is_undone_and_gets_no_reply(line, add, show, how):
    node = Node()
    ask(node, "SELECT 3", add, "EXPIRE k 100")
    worker = node.client()
    assert worker.ask("SELECT 3") == b"OK"
    worker.send(line)
    leave(worker, how)
    settle(node)
    assert (worker.replies(), worker.transport.closed) == ([], True)
    assert ask(node, "SELECT 3", show, "TTL k")[1:] == [[b"a", b"b"], 100]


def test_the_next_worker_gets_the_element():
    node = Node()
    gone, healthy = wait(node, "BLPOP k 0"), wait(node, "BLPOP k 0")
    node.client().send("RPUSH k a")
    node.replica.turn()
    gone.lose()
    settle(node)
    assert (healthy.replies(), ask(node, "LLEN k")) == ([[b"k", b"a"]], [0])


def test_the_elements_of_several_clients_keep_their_order():
    node = Node()
    ask(node, "RPUSH k a b c")
    for worker in [node.client() for _ in "12"]:
        worker.send("BLPOP k 0")
        worker.lose()
    settle(node)
    assert ask(node, "LRANGE k 0 -1") == [[b"a", b"b", b"c"]]


def test_a_move_stays_and_is_answered_after_an_end_of_input():
    node = Node()
    ask(node, "RPUSH k a")
    worker = node.client()
    worker.send("BLMOVE k m LEFT LEFT 0")
    worker.connection.eof_received()
    settle(node)
    assert (worker.replies(), ask(node, "LLEN k", "LLEN m")) == ([b"a"], [0, 1])


@pytest.mark.parametrize(("failure", "left"), [(DISK_FULL, 1), (LEADERSHIP_LOST, 0)])
def test_a_return_is_repeated_only_if_it_was_certainly_refused(failure, left):
    node = Node()
    ask(node, "RPUSH k a")
    worker = node.client()
    worker.send("BLPOP k 0")
    worker.lose()
    node.replica.turn()
    node.replica.fail_all(failure)
    for _ in range(3):
        settle(node)
        node.service.tick()
    assert ask(node, "LLEN k") == [left]


@pytest.mark.parametrize("how", ["closed", "end of input", "link lost"])
def test_a_forwarded_pop_is_undone_if_the_leader_has_not_sent_its_reply(how):
    nodes = FrontEnds(on_follower="proxy")
    leader, follower = nodes["n1"], nodes["n2"]
    ask(leader, "RPUSH k a")
    worker = follower.client()
    worker.send("BLPOP k 0")
    if how == "link lost":
        leader.listener.peer_down(follower.replica.node_id)
    else:
        leave(worker, how)
    nodes.turn(4)
    assert (worker.replies(), ask(leader, "LRANGE k 0 -1")) == ([], [[b"a"]])


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("via", ["n1", "n2"])
@POPS
def test_a_pop_is_undone_if_a_busy_node_has_not_read_the_end_yet(line, add, show, via, protocol):
    nodes = FrontEnds(on_follower="proxy")
    leader, worker = nodes["n1"], nodes[via].client()
    ask(leader, "SELECT 3", add.replace(" 2 ", " inf "), "EXPIRE k 100")
    before = ask(leader, "SELECT 3", "DUMP k", "TTL k")
    worker.ask(f"HELLO {protocol}"), worker.ask("SELECT 3")
    near, far = socket.socketpair()
    far.close()
    with near:
        worker.transport.get_extra_info = {"socket": near}.get
        worker.send(line)
        nodes.turn(6)
    assert (worker.replies(), worker.transport.closed) == ([], True)
    assert ask(leader, "SELECT 3", "DUMP k", "TTL k") == before


def test_nothing_is_undone_until_the_cluster_version_is_raised():
    node = Node()
    node.shared.store._keyspace.cluster_version = OLDEST_SERVED
    ask(node, "RPUSH k a")
    worker = node.client()
    worker.send("BLPOP k 0")
    worker.connection.eof_received()
    settle(node)
    assert (worker.replies(), ask(node, "LLEN k")) == ([[b"k", b"a"]], [0])
