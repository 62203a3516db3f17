"""Which of two clusters an unpinned gateway uses."""

import pytest

from raftkv.client.status import NodeStatus
from raftkv.gateway.routing import Report, of_one_cluster


def report(cluster, *, is_led):
    status = NodeStatus(address=cluster, leader_id="n1" * is_led, fields={"cluster_id": cluster})
    return Report(address=cluster, endpoint=(cluster, 1), asked_s=0, status=status)


@pytest.mark.parametrize(
    ("led", "served", "chosen"), [("ab", "b", "b"), ("ab", "", ""), ("a", "b", "a"), ("", "b", "b")]
)
def test_it_stays_with_its_cluster_unless_only_the_other_has_a_leader(led, served, chosen):
    reports = [report(cluster, is_led=cluster in led) for cluster in "ab"]
    assert [one.cluster_id for one in of_one_cluster(reports, served)] == list(chosen)
