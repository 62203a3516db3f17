"""How the client and the gateway treat observers and witnesses."""

from raftkv.client import retry_policy
from raftkv.client.read_levels import ReadOptions
from raftkv.client.status import NodeStatus, shown_role, unqueried
from raftkv.client.topology import Route
from raftkv.gateway.routing import ProbeAnswer, choose_node


def route_through_the_witness():
    route = Route(["w:1"], patience_s=0.0)
    nodes = [
        [b"a", 1, b"", {b"witnesses": b"1"}],
        [b"b", 1, b"", []],
        [b"o", 1, b"", {b"role": b"observer"}],
    ]
    hello = {b"role": b"witness"}
    assert retry_policy.accept_handshake(route, "w:1", (hello, [[0, 16383, *nodes]])) is None
    return route


def test_reads_and_retries_avoid_a_witness():
    route = route_through_the_witness()
    assert sorted(ReadOptions("stale").addresses(route, 0.0)) == ["a:1", "b:1", "o:1"]
    chosen = set()
    for _ in range(8):
        chosen.add(address := route.choose(0.0))
        route.leave(address)
    assert chosen == {"a:1", "b:1", "o:1"}


def test_a_witness_counts_towards_the_majority_and_an_observer_does_not():
    route = route_through_the_witness()
    route.unanswered(0.0, 1.0)
    route.note("a:1", "refused", 1.0)
    route.note("o:1", "refused", 1.0)
    assert not route.lacks_majority(1.0)
    route.note("o:1", "", 1.0)
    route.note("b:1", "refused", 1.0)
    assert route.lacks_majority(1.0)


def test_status_also_queries_the_witnesses():
    statuses = {"a:1": NodeStatus(address="a:1", fields={"witness_addrs": "w:1,w:2"})}
    assert unqueried(["a:1", "b:1", "w:1"], statuses) == ["b:1", "w:1", "w:2"]


def test_the_gateway_passes_over_a_witness_that_leads():
    def report(name, role, member_role):
        fields = {"member_role": member_role}
        status = NodeStatus(address=name, role=role, leader_id="w", term=2, fields=fields)
        return ProbeAnswer(address=name, endpoint=(name, 1), asked_s=0.0, status=status)

    witness, voter = report("w", "leader", "witness"), report("b", "follower", "voter")
    assert shown_role(witness.status) == "witness"
    assert choose_node([witness, voter], leaderless_s=0.0) is None
    assert choose_node([witness, voter], leaderless_s=60.0) is voter
    assert choose_node([witness], leaderless_s=60.0) is None
