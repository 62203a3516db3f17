"""Busy frames and a node's own stalls move the timers that detect failures, and nothing else."""

from __future__ import annotations

import pytest

from raftkv.engine import messages
from raftkv.engine.failure_detector import EXCUSED_MAX
from raftkv.engine.ready import PeerBusy, PeerMessage
from raftkv.types import Index, NodeId
from tests.support.engine.harness import SETTINGS, CoreCluster

SHORTEST_MS = SETTINGS.election_timeout_min_ms
# The harness's random source always picks this timeout.
LONGEST_MS = SETTINGS.election_timeout_max_ms


@pytest.fixture
def cluster() -> CoreCluster:
    return CoreCluster.led_by_first()


def busy(cluster: CoreCluster, source: str, target: str, hold_ms: int, **changes) -> None:
    core = cluster[source].core
    frame = PeerBusy(NodeId(source), core.term, hold_ms, core.is_leader)
    cluster.step(target, [frame._replace(**changes)])


def waits_ms(cluster: CoreCluster, name: str) -> int:
    """How long from now a follower waits before it campaigns, to the nearest 10 ms."""
    return round(cluster[name].core.next_deadline_ms() - cluster.now_ms, -1)


def would_vote(cluster: CoreCluster, name: str) -> bool:
    core = cluster[name].core
    request = messages.VoteRequest(core.term + 1, 100, core.term, pre=True, transfer=False)
    return bool(cluster.inject("C", name, request).messages)


def test_a_follower_waits_for_the_hold_and_then_as_usual(cluster: CoreCluster) -> None:
    busy(cluster, "A", "B", 1000)
    assert waits_ms(cluster, "B") == 1000 + LONGEST_MS
    cluster.advance(1000 + SHORTEST_MS - 1)
    assert not would_vote(cluster, "B")
    cluster.advance(1)
    assert would_vote(cluster, "B")


def test_an_append_that_was_overtaken_does_not_end_the_hold(cluster: CoreCluster) -> None:
    cluster.propose("A", b"x")
    busy(cluster, "A", "B", 1000)
    cluster.advance(100)
    cluster.deliver("A", "B")
    assert waits_ms(cluster, "B") == 900 + LONGEST_MS


@pytest.mark.parametrize("ending", ["frame", "lost link"])
def test_the_end_of_a_hold_leaves_the_usual_timeout_and_stickiness(cluster, ending) -> None:
    busy(cluster, "A", "B", 1500)
    cluster.advance(50)
    if ending == "frame":
        busy(cluster, "A", "B", 0)
    else:
        cluster.disconnect("A", "B")
        cluster.step("B")
    assert waits_ms(cluster, "B") == LONGEST_MS
    cluster.advance(SHORTEST_MS - 1)
    assert not would_vote(cluster, "B")


@pytest.mark.parametrize(
    ("source", "changes"),
    [("A", {"term": 0}), ("A", {"term": 9}), ("A", {"leads": False}), ("C", {"leads": True})],
)
def test_only_the_leader_of_this_term_holds_a_follower(cluster, source, changes) -> None:
    term = cluster["B"].core.term
    cluster.advance(100)
    busy(cluster, source, "B", 1000, **changes)
    assert waits_ms(cluster, "B") == LONGEST_MS - 100
    assert cluster["B"].core.term == term


def test_a_frame_of_a_non_member_is_ignored(cluster: CoreCluster) -> None:
    busy(cluster, "B", "A", 1000, node=NodeId("Z"))
    assert cluster.leaders() == ["A"]


def test_a_busy_follower_keeps_the_leader_in_office_and_confirms_nothing(cluster) -> None:
    leader = cluster["A"]
    commit_index = leader.core.commit_index
    cluster.propose("A", b"x")
    cluster.step("A", reads=True)
    since = len(leader.readies)
    for _ in range(10):
        cluster.advance(SHORTEST_MS)
        busy(cluster, "B", "A", 100)
    assert leader.core.is_leader
    assert not leader.core.lease_holds(cluster.now_ms)
    assert leader.core.commit_index == commit_index
    assert all(ready.reads is None for ready in leader.readies[since:])
    for step_ms, leads in ((SHORTEST_MS, True), (100 + SHORTEST_MS, True), (1, False)):
        cluster.advance(step_ms)
        cluster.step("A")
        assert leader.core.is_leader is leads


@pytest.mark.parametrize(("announced_ms", "leads"), [(5000, True), (4400, True), (4399, False)])
def test_a_leader_steps_down_for_the_part_of_a_stall_that_it_did_not_announce(
    cluster: CoreCluster, announced_ms: int, leads: bool
) -> None:
    cluster["A"].auto_sync = False
    cluster.propose("A", b"its sync is reported after the stall")
    cluster.advance(5000)
    cluster.step("A", stalled_ms=announced_ms)
    assert cluster["A"].core.is_leader is leads


def test_a_stall_during_the_hold_of_a_peer_is_not_subtracted_twice(cluster: CoreCluster) -> None:
    busy(cluster, "B", "A", 1000)
    cluster.advance(1200)
    cluster.step("A", stalled_ms=1200)
    for step_ms, leads in ((LONGEST_MS, True), (1, False)):
        cluster.advance(step_ms)
        cluster.step("A")
        assert cluster["A"].core.is_leader is leads


def test_a_follower_does_not_campaign_for_its_own_stall(cluster: CoreCluster) -> None:
    cluster.advance(5000)
    assert not cluster.step("B", stalled_ms=4900).messages
    assert waits_ms(cluster, "B") == LONGEST_MS - 100


def test_a_node_that_is_always_busy_still_notices_silence(cluster: CoreCluster) -> None:
    for number in range(EXCUSED_MAX + 1):
        assert cluster["A"].core.is_leader, number
        assert cluster["B"].core.leader_id == "A", number
        cluster.advance(1000)
        cluster.step("A", stalled_ms=1000)
        cluster.step("B", stalled_ms=1000)
    assert not cluster["A"].core.is_leader
    assert cluster["B"].core.leader_id is None


def test_a_read_lease_runs_out_during_a_stall(cluster: CoreCluster) -> None:
    core = cluster["A"].core
    assert core.lease_holds(cluster.now_ms)
    cluster.advance(2000)
    cluster.step("A", stalled_ms=2000)
    assert core.is_leader
    assert not core.lease_holds(cluster.now_ms)


def test_a_store_grows_stale_during_a_stall(cluster: CoreCluster) -> None:
    cluster.beat(n=4)
    core = cluster["B"].core
    before_ms = core.staleness_ms(cluster.now_ms, Index(core.commit_index))
    cluster.advance(2000)
    cluster.step("B", stalled_ms=2000)
    assert core.staleness_ms(cluster.now_ms, Index(core.commit_index)) == before_ms + 2000


def test_a_commit_notice_lets_followers_apply_and_confirms_no_later_read(cluster) -> None:
    cluster.propose("A", b"x")
    cluster.settle()
    assert cluster["B"].applied() == []
    round_ = cluster["A"].engine.rounds.latest
    notices = dict(cluster["A"].core.commit_notices())
    assert set(notices) == {"B", "C"}
    assert cluster["A"].engine.rounds.latest == round_
    cluster.step("B", [PeerMessage(NodeId("A"), notices["B"])])
    assert cluster["B"].applied() == [b"x"]
    cluster.step("A", reads=True)
    assert [ready.reads for ready in cluster.deliver("B", "A")] == [None]


def test_a_follower_has_no_commit_notices(cluster: CoreCluster) -> None:
    assert cluster["B"].core.commit_notices() == []
