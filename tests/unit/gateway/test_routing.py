"""Which of two clusters an unpinned gateway uses, and which nodes answer setup."""

from datetime import UTC, datetime

import pytest

from raftkv.client.served_cluster import ServedCluster
from raftkv.client.status import NodeStatus
from raftkv.gateway.routing import ProbeAnswer, nodes_for_setup, of_one_cluster

NOW = int(datetime.now(UTC).timestamp() * 1e6)
REVISIONS = {
    "fresh": 5, "other": 9, "last_year": NOW - 365 * 86_400 * 10**6, "earlier": NOW - 10**6,
    "later": NOW, "": 0,
}  # fmt: skip


def report(cluster, *, is_led):
    fields = {"cluster_id": cluster, "revision": REVISIONS[cluster]}
    status = NodeStatus(address=cluster, leader_id="n1" * is_led, fields=fields)
    return ProbeAnswer(address=cluster, endpoint=(cluster, 1), asked_s=0, status=status)


def serving(cluster):
    served = ServedCluster()
    served.use(cluster, REVISIONS[cluster])
    return ServedCluster(str(served))


@pytest.mark.parametrize(
    ("served", "led", "leaderless", "chosen"),
    [
        ("", ["fresh"], [], "fresh"),
        ("", ["fresh"], ["later"], "fresh"),
        ("", ["fresh", "later"], [], None),
        ("fresh", ["fresh", "later"], [], "fresh"),
        ("fresh", [], ["fresh", "later"], "fresh"),
        ("fresh", ["later"], ["fresh"], "later"),
        ("fresh", ["later"], [], "later"),
        ("fresh", ["later", "other"], [], "later"),
        ("fresh", [], ["later"], None),
        ("fresh", ["other"], ["fresh"], "fresh"),
        ("fresh", ["other"], [], None),
        ("fresh", [], [""], None),
        ("fresh", ["fresh"], [""], "fresh"),
        ("fresh", ["last_year"], [], None),
        ("earlier", ["later"], [], "later"),
        ("later", ["earlier"], [], None),
        ("later", ["other"], ["later"], "later"),
        ("later", ["other"], [], None),
    ],
)
def test_the_gateway_changes_cluster_only_if_a_later_restore_alone_has_a_leader(
    served, led, leaderless, chosen
):
    reports = [report(cluster, is_led=cluster in led) for cluster in led + leaderless]
    found = [one.cluster_id for one in of_one_cluster(reports, serving(served))]
    assert found == ([chosen] if chosen else [])


@pytest.mark.parametrize(("named", "is_used"), [("fresh", True), ("later", False), ("", False)])
def test_a_node_that_refuses_the_login_is_used_only_in_the_served_cluster(named, is_used):
    answer = ProbeAnswer(address="a", endpoint=("a", 1), asked_s=0, named_cluster=named)
    assert of_one_cluster([answer], serving("fresh")) == [answer] * is_used


def test_setup_goes_to_the_newest_node_of_the_cluster_that_has_users():
    def node(name, **fields):
        fields = {"cluster_id": "a", "revision": 1} | fields
        status = NodeStatus(address=name, fields=fields)
        return ProbeAnswer(address=name, endpoint=(name, 1), asked_s=0, status=status)

    refusing = ProbeAnswer(address="refusing", endpoint=("", 1), asked_s=0, named_cluster="a")
    reports = [node("behind"), node("newest", revision=2), refusing]
    reports += [node("stranger", cluster_id="b"), node("witness", member_role="witness")]
    assert [one.address for one in nodes_for_setup(reports, "a")] == ["newest", "behind"]
