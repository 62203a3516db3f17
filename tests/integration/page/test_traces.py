"""RAFT TRACE on real nodes: each way that a request can take."""

import pytest

from raftkv.server.diagnostics.traces import STEPS_MAX
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow

running = shared_cluster(*PATIENT)


@pytest.fixture
def wire(cluster):
    with Wire(cluster.wait_until_settled().client) as wire:
        yield wire


def traced(wire, *request):
    """Return the reply to a request, and the detail of each step in order."""
    assert wire.call("RAFT", "TRACE", "NEXT") == b"OK"
    reply = wire.call(*request)
    steps = wire.call("RAFT", "TRACE", "LAST")
    times = [at_us for _, at_us, _ in steps]
    assert times == sorted(times)
    assert len(steps) <= STEPS_MAX
    return reply, [(name.decode(), detail.decode()) for name, _, detail in steps]


def names(steps):
    return [name for name, _ in steps]


def test_a_write_is_committed_once_a_majority_has_it(cluster, wire):
    before = wire.call("RAFT", "STATUS")
    reply, steps = traced(wire, "SET", "secret key", "secret value")
    assert reply == b"OK"
    assert names(steps)[:3] == ["parsed", "batched", "written"]
    assert names(steps)[-3:] == ["committed", "applied", "replied"]
    assert int(dict(steps)["written"]) > before[before.index(b"raft_last_index") + 1]
    copies = {("synced", ""), *(("acknowledged", node.id) for node in cluster.followers())}
    assert len(copies.intersection(steps)) >= 2
    assert "secret" not in str(steps)


def test_a_read_waits_for_a_round(wire):
    assert names(traced(wire, "GET", "nothing")[1]) == ["parsed", "asked", "confirmed", "replied"]


@pytest.mark.parametrize("word", ["PING", "NONSENSE"])
def test_an_immediate_reply_is_traced_as_parsed_and_replied(wire, word):
    assert names(traced(wire, word)[1]) == ["parsed", "replied"]


def test_a_script_goes_through_the_log(wire):
    _, steps = traced(wire, "EVAL", "return redis.call('INCR', KEYS[1])", 1, "count")
    assert names(steps)[-3:] == ["committed", "applied", "replied"]


def test_a_request_that_spans_many_reads_is_traced_once(wire):
    reply, steps = traced(wire, "SET", "large", bytes(1 << 20))
    assert (reply, names(steps).count("parsed"), names(steps)[-1]) == (b"OK", 1, "replied")


def test_a_follower_names_the_leader_that_it_asks(cluster):
    leader = cluster.wait_until_settled()
    with Wire(cluster.others(leader)[0].client) as wire:
        wire.call("RAFT", "ROUTING", "PROXY")
        steps = [("parsed", ""), ("forwarded", leader.id), ("replied", "")]
        assert traced(wire, "SET", "k", "v") == (b"OK", steps)


def test_only_one_request_of_one_client_is_traced(cluster, wire):
    assert wire.call("RAFT", "TRACE", "LAST") == []
    traced(wire, "SET", "k", "v")
    first = wire.call("RAFT", "TRACE", "LAST")
    wire.call("SET", "k", "w")
    assert wire.call("RAFT", "TRACE", "LAST") == first
    assert cluster.wait_for_leader().call("RAFT", "TRACE", "LAST") == []
