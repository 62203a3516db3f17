"""Leadership transfer: the choice of target, its timing, and that no proposal is lost."""

from __future__ import annotations

import pytest

from raftkv.engine.messages import TimeoutNow
from raftkv.types import NodeId, Term
from tests.support.engine.harness import SETTINGS, CoreCluster


def hand_over(cluster: CoreCluster, target: str | None, *, settles: bool = True) -> str:
    """Start a transfer on A, and with `settles` run it to its end."""
    core = cluster["A"].core
    name = None if target is None else NodeId(target)
    assert core.transfer_refusal(name) == ""
    chosen = core.begin_transfer(name)
    if settles:
        cluster.step("A")
        cluster.settle()
    return chosen


def test_the_target_leads_at_once_and_loses_nothing() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("A", b"one", "token")
    before_ms = cluster.now_ms
    hand_over(cluster, "C")
    assert cluster.leaders() == ["C"]
    assert cluster.now_ms == before_ms, "no election timeout has passed"
    cluster.beat(n=2)
    assert all(b"one" in cluster[name].applied() for name in "ABC")
    assert cluster["A"].core.transfer_target is None


def test_default_target_is_the_most_up_to_date_voter() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("A", b"one")
    # Only heartbeats reach B, and it does not reply to them.
    cluster.settle({("A", "B"), ("B", "A")})
    assert hand_over(cluster, None, settles=False) == "C"


def test_a_transfer_target_catches_up_before_it_campaigns() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("A", b"one")
    cluster.settle({("A", "C")})
    hand_over(cluster, "C", settles=False)
    cluster.step("A")
    assert TimeoutNow not in map(type, cluster.pending("A", "C"))
    cluster.settle()
    assert cluster.leaders() == ["C"]
    assert b"one" in cluster["C"].applied()


def test_leader_resumes_after_a_transfer_times_out() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("A", b"one")
    held = {("A", "C")}
    hand_over(cluster, "C", settles=False)
    for _ in range(SETTINGS.election_timeout_max_ms // SETTINGS.heartbeat_ms + 2):
        cluster.beat(held)
    assert cluster["A"].core.transfer_target is None
    assert cluster.leaders() == ["A"]
    cluster.propose("A", b"two")
    cluster.settle(held)
    assert b"two" in cluster["A"].applied()


def test_a_link_that_breaks_ends_the_transfer() -> None:
    cluster = CoreCluster.led_by_first()
    hand_over(cluster, "C", settles=False)
    cluster.disconnect("A", "C")
    cluster.beat()
    assert cluster["A"].core.transfer_target is None
    assert cluster.leaders() == ["A"]


@pytest.mark.parametrize(
    ("source", "term"), [("B", 0), ("A", -1)], ids=["who does not lead", "of an older term"]
)
def test_only_the_leader_of_the_term_makes_others_campaign(source: str, term: int) -> None:
    cluster = CoreCluster.led_by_first()
    present = cluster["C"].core.term
    cluster.inject(source, "C", TimeoutNow(term=Term(present + term)))
    cluster.settle()
    assert cluster.leaders() == ["A"]
    assert cluster["C"].core.term == present


def test_transfer_refusal_gives_the_reason() -> None:
    cluster = CoreCluster.led_by_first()
    leader, follower = cluster["A"].core, cluster["B"].core
    assert follower.transfer_refusal(None) == "this node is not the leader"
    assert leader.transfer_refusal(NodeId("A")) == "this node is already the leader"
    assert leader.transfer_refusal(NodeId("X")) == "X is not a connected voter"
    cluster.disconnect("A", "B")
    cluster.step("A")
    assert leader.transfer_refusal(NodeId("B")) == "B is not a connected voter"
    leader.begin_transfer(NodeId("C"))
    assert leader.transfer_refusal(None) == "a transfer to C is under way"


def test_a_leader_alone_has_no_transfer_target() -> None:
    cluster = CoreCluster.led_by_first("A")
    assert cluster["A"].core.transfer_refusal(None) == "no other voter is connected"
