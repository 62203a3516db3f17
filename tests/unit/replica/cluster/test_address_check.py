"""A node whose addresses differ between its config file and the cluster's membership."""

import pytest

from raftkv.engine.ready import PeerHello
from raftkv.replica.cluster.address_check import RETRY_MS, AddressCheck
from raftkv.types import Configuration, Member, MemberRole, NodeId
from tests.support.fakes import FakeObserver

A, B, C = map(NodeId, "abc")


def member(node, port=7001, **fields):
    return Member(id=node, client=f"{node}:{port}", peer=f"{node}:{port + 100}", **fields)


def cluster(*members):
    return Configuration("c" * 32, members)


def hello(*, misplaced=False):
    return PeerHello("d", 1, 1, founding=False, admitted=True, misplaced=misplaced)


@pytest.fixture
def address_check():
    address_check = AddressCheck(member(A, 9001), FakeObserver())
    address_check.compare(cluster(member(A), member(B), member(C)))
    return address_check


def test_addresses_that_agree_cause_no_warning():
    address_check = AddressCheck(member(A), FakeObserver())
    address_check.compare(cluster(member(A), member(B)))
    assert address_check.warning == ""
    assert address_check.successor(cluster(member(A), member(B)), lambda _: 1, 0) is None


def test_the_warning_names_both_addresses_and_the_command(address_check):
    assert "a:9001" in address_check.warning
    assert "a:7001" in address_check.warning
    assert "`raftkv member move a a:9001 a:9101`" in address_check.warning
    assert address_check.take_unannounced()
    assert not address_check.take_unannounced()


def test_warning_clears_when_the_cluster_learns_the_address(address_check):
    address_check.compare(cluster(member(A, 9001), member(B)))
    assert address_check.warning == ""
    assert not address_check.take_unannounced()


def test_node_outside_the_configuration_gets_no_warning():
    for own in (None, member(A)):
        address_check = AddressCheck(own, FakeObserver())
        address_check.compare(cluster(member(B)))
        assert address_check.warning == ""


@pytest.mark.parametrize(
    ("client", "differs"),
    [
        ("a:7001", False), ("A.:7001", False), ("localhost:7001", False), ("10.0.0.1:7001", False),
        ("a:7002", True),
    ],
)  # fmt: skip
def test_different_host_name_alone_causes_no_warning(client, differs):
    own = Member(id=A, client=client, peer="a:7101")
    address_check = AddressCheck(own, FakeObserver())
    address_check.compare(cluster(member(A), member(B)))
    assert bool(address_check.warning) is differs


def test_different_ip_address_causes_a_warning():
    address_check = AddressCheck(Member(id=A, client="10.0.0.1:1", peer="[::1]:2"), FakeObserver())
    address_check.compare(cluster(Member(id=A, client="10.0.0.1:1", peer="[0::1]:2")))
    assert address_check.warning == ""
    address_check.compare(cluster(Member(id=A, client="10.0.0.2:1", peer="[::1]:2")))
    assert address_check.warning


def test_voter_lacking_committed_entries_is_no_successor(address_check):
    address_check.linked(B, hello())
    members = cluster(member(A), member(B))
    assert address_check.successor(members, lambda _: 4, 0, commit_index=5) is None
    assert address_check.successor(members, lambda _: 5, 0, commit_index=5) == B


def test_the_successor_is_a_linked_voter_whose_addresses_agree(address_check):
    members = cluster(member(A), member(B), member(C))
    assert address_check.successor(members, lambda _: 1, 0) is None
    address_check.linked(B, hello(misplaced=True))
    assert address_check.successor(members, lambda _: 1, 0) is None
    address_check.linked(C, hello())
    assert address_check.successor(members, lambda _: 1, 0) == C
    assert address_check.successor(members, lambda _: 1, RETRY_MS - 1) is None
    address_check.linked(B, hello())
    assert address_check.successor(members, {B: 7, C: 5}.get, RETRY_MS) == B
    assert address_check.successor(members, lambda _: 1, 3 * RETRY_MS - 1) is None
    address_check.lost(B)
    address_check.lost(C)
    assert address_check.successor(members, lambda _: 1, 9 * RETRY_MS) is None
    address_check.linked(C, hello())
    learning = cluster(member(A), member(C, role=MemberRole.LEARNER))
    assert address_check.successor(learning, lambda _: 1, 9 * RETRY_MS) is None
