"""Which of two clusters an unpinned gateway uses, and which nodes answer setup."""

import pytest

from raftkv.client.status import NodeStatus
from raftkv.gateway.routing import ProbeAnswer, nodes_for_setup, of_one_cluster


def report(cluster, *, is_led):
    fields = {"cluster_id": cluster, "revision": {"a": 10**15, "b": 5, "c": 9}[cluster]}
    status = NodeStatus(address=cluster, leader_id="n1" * is_led, fields=fields)
    return ProbeAnswer(address=cluster, endpoint=(cluster, 1), asked_s=0, status=status)


@pytest.mark.parametrize(
    ("led", "served", "chosen"), [("ab", "b", "b"), ("ab", "", ""), ("a", "b", "a"), ("", "b", "b")]
)
def test_the_gateway_changes_cluster_only_if_a_restored_one_alone_has_a_leader(led, served, chosen):
    reports = [report(cluster, is_led=cluster in led) for cluster in "ab"]
    assert [one.cluster_id for one in of_one_cluster(reports, served)] == list(chosen)


@pytest.mark.parametrize("served", "ab")
def test_an_election_does_not_move_the_gateway_to_another_cluster(served):
    reports = [report(served, is_led=False), report("c", is_led=True)]
    assert of_one_cluster(reports, served) == reports[:1]


def test_setup_goes_to_the_newest_node_of_the_cluster_that_has_users_and_version_7():
    def node(name, **fields):
        fields = {"cluster_id": "a", "level": 7, "revision": 1} | fields
        status = NodeStatus(address=name, fields=fields)
        return ProbeAnswer(address=name, endpoint=(name, 1), asked_s=0, status=status)

    refusing = ProbeAnswer(address="refusing", endpoint=("", 1), asked_s=0, named_cluster="a")
    reports = [node("behind"), node("newest", revision=2), node("old", level=6), refusing]
    reports += [node("stranger", cluster_id="b"), node("witness", member_role="witness")]
    assert [one.address for one in nodes_for_setup(reports, "a")] == ["newest", "behind"]
