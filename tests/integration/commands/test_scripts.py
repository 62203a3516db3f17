"""No script makes real nodes differ, stops one, or costs the leader its office."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow

# Tables as keys are walked in the order of their addresses.
BY_ADDRESS = """
local marks, order = {}, {}
for number = 1, 50 do marks[{}] = number end
for _, number in pairs(marks) do order[#order + 1] = number end
redis.call('SET', KEYS[1], table.concat(order, ' '))
return redis.call('GET', KEYS[1])
"""
COUNT_IF_THERE = "return redis.call('GET', KEYS[1]) and redis.call('INCR', KEYS[1])"

running = shared_cluster(*PATIENT, "timing.script_timeout_ms=3000", started=True)


def copies_of(cluster, key):
    """Return what each node holds itself, once all agree."""
    cluster.wait_until_converged()
    copies = []
    for node in cluster.nodes:
        with Wire(node.client) as wire:
            wire.call("READONLY")
            copies.append(wire.call("GET", key))
    return copies


def test_the_order_of_pairs_is_the_leaders_on_every_node(cluster):
    order = cluster.wait_for_leader().call("EVAL", BY_ADDRESS, 1, "order")
    assert sorted(map(int, order.split())) == [*range(1, 51)]
    assert copies_of(cluster, "order") == [order] * 3


@pytest.mark.parametrize(
    "excess", ["while true do end", "local text = 'x' while true do text = text .. text end"]
)
def test_a_script_without_bounds_is_undone_and_the_leader_stays(cluster, excess):
    leader = cluster.wait_for_leader()
    leader.call("SET", "kept", "before")
    term = leader.info("raft")["raft_term"]
    script = f"redis.call('SET', KEYS[1], 'after') pcall(function() {excess} end)"
    assert "nothing of it was done" in str(leader.call("EVAL", script, 1, "kept"))
    assert copies_of(cluster, "kept") == [b"before"] * 3
    assert [node.info("raft")["raft_term"] for node in cluster.nodes] == [term] * 3


def test_the_counter_of_a_cache_loses_no_update(cluster):
    """Caches such as django-redis count by a script, and fall back on GET and SET without."""
    leader = cluster.wait_for_leader()
    leader.call("SET", "hits", 0)
    with ThreadPoolExecutor(8) as threads:
        counts = threads.map(lambda _: leader.call("EVAL", COUNT_IF_THERE, 1, "hits"), range(200))
    assert sorted(counts) == [*range(1, 201)]
    assert leader.call("EVAL", COUNT_IF_THERE, 1, "absent") is None
