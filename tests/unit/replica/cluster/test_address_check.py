"""A node whose addresses differ between its config file and the cluster's membership."""

import pytest

from raftkv.engine.ready import PeerHello
from raftkv.replica.cluster.address_check import RETRY_MS, Placement
from raftkv.types import Configuration, Member, NodeId
from tests.support.replica.fakes import FakeObserver

A, B, C = map(NodeId, "abc")


def member(node, port=7001, **fields):
    return Member(id=node, client=f"{node}:{port}", peer=f"{node}:{port + 100}", **fields)


def cluster(*members):
    return Configuration("c" * 32, members)


def hello(*, misplaced=False):
    return PeerHello("d", 1, 1, founding=False, admitted=True, misplaced=misplaced)


@pytest.fixture
def placement():
    placement = Placement(member(A, 9001), FakeObserver())
    placement.compare(cluster(member(A), member(B), member(C)))
    return placement


def test_addresses_that_agree_need_no_word():
    placement = Placement(member(A), FakeObserver())
    placement.compare(cluster(member(A), member(B)))
    assert placement.warning == ""
    assert placement.successor(cluster(member(A), member(B)), lambda _: 1, 0) is None


def test_the_warning_names_both_addresses_and_the_command(placement):
    assert "a:9001" in placement.warning
    assert "a:7001" in placement.warning
    assert "`raftkv member move a a:9001 a:9101`" in placement.warning
    assert placement.take_untold()
    assert not placement.take_untold()


def test_it_is_over_when_the_cluster_has_learned_the_address(placement):
    placement.compare(cluster(member(A, 9001), member(B)))
    assert placement.warning == ""
    assert not placement.take_untold()


def test_a_node_that_no_list_names_has_no_such_trouble():
    for own in (None, member(A)):
        placement = Placement(own, FakeObserver())
        placement.compare(cluster(member(B)))
        assert placement.warning == ""


@pytest.mark.parametrize(
    ("client", "differs"),
    [
        ("a:7001", False), ("A.:7001", False), ("localhost:7001", False), ("10.0.0.1:7001", False),
        ("a:7002", True),
    ],
)  # fmt: skip
def test_another_name_may_be_the_same_machine(client, differs):
    own = Member(id=A, client=client, peer="a:7101")
    placement = Placement(own, FakeObserver())
    placement.compare(cluster(member(A), member(B)))
    assert bool(placement.warning) is differs


def test_two_numbers_of_machines_differ():
    placement = Placement(Member(id=A, client="10.0.0.1:1", peer="[::1]:2"), FakeObserver())
    placement.compare(cluster(Member(id=A, client="10.0.0.1:1", peer="[0::1]:2")))
    assert placement.warning == ""
    placement.compare(cluster(Member(id=A, client="10.0.0.2:1", peer="[::1]:2")))
    assert placement.warning


def test_who_lacks_committed_entries_is_no_successor(placement):
    placement.linked(B, hello())
    members = cluster(member(A), member(B))
    assert placement.successor(members, lambda _: 4, 0, commit_index=5) is None
    assert placement.successor(members, lambda _: 5, 0, commit_index=5) == B


def test_the_successor_is_a_linked_voter_whose_addresses_agree(placement):
    members = cluster(member(A), member(B), member(C))
    assert placement.successor(members, lambda _: 1, 0) is None
    placement.linked(B, hello(misplaced=True))
    assert placement.successor(members, lambda _: 1, 0) is None
    placement.linked(C, hello())
    assert placement.successor(members, lambda _: 1, 0) == C
    assert placement.successor(members, lambda _: 1, RETRY_MS - 1) is None
    placement.linked(B, hello())
    assert placement.successor(members, {B: 7, C: 5}.get, RETRY_MS) == B
    assert placement.successor(members, lambda _: 1, 3 * RETRY_MS - 1) is None
    placement.lost(B)
    placement.lost(C)
    assert placement.successor(members, lambda _: 1, 9 * RETRY_MS) is None
    placement.linked(C, hello())
    learning = cluster(member(A), member(C, voter=False))
    assert placement.successor(learning, lambda _: 1, 9 * RETRY_MS) is None
