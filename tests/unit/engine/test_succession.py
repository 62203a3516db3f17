"""The election after a leader has refused a new connection: at once, but not within a promise."""

from __future__ import annotations

import itertools

import pytest

from raftkv.engine.messages import VoteRequest
from raftkv.engine.ready import PeerGone
from raftkv.types import MemberRole, NodeId
from tests.support.engine.harness import SETTINGS, CoreCluster

PROMISE_MS = 100
TURN_MS = 10
MIN_MS = SETTINGS.election_timeout_min_ms


def without_leader(cluster, noticed_by):
    """Break the links of A, which lives on; return the time of its last heartbeat."""
    cluster.isolate("A")
    for name in noticed_by:
        cluster[name].inbox.append(PeerGone(NodeId("A")))
    cluster.settle()
    return cluster.now_ms


def successors(cluster):
    return [name for name in cluster.leaders() if name != "A"]


def run(cluster, limit_ms, *, delay_ms=0):
    """Step the followers when they ask for it, until one leads. Messages take `delay_ms`."""
    for elapsed_ms in range(1, limit_ms + 1):
        cluster.advance(1)
        for name in cluster.names[1:]:
            if cluster[name].core.next_deadline_ms() <= cluster.now_ms:
                cluster.step(name)
                assert cluster[name].core.next_deadline_ms() > cluster.now_ms
        if not delay_ms:
            cluster.settle()
        elif elapsed_ms % delay_ms == 0:
            for pair, count in [(pair, len(queue)) for pair, queue in cluster.queues.items()]:
                cluster.deliver(*pair, count)
        if successors(cluster):
            assert not cluster["A"].core.lease_holds(cluster.now_ms)
            return


@pytest.mark.parametrize("names", ["ABC", "ABCDE"])
def test_the_first_voter_is_elected_when_the_promises_end(names):
    cluster = CoreCluster.led_by_first(names)
    heard_ms = without_leader(cluster, names[1:])
    run(cluster, 1000)
    assert (successors(cluster), cluster.now_ms - heard_ms) == (["B"], PROMISE_MS)
    assert cluster["B"].core.term == 2


@pytest.mark.parametrize("pre", [True, False])
def test_a_voter_keeps_its_promise_although_its_leader_seems_gone(pre):
    cluster = CoreCluster.led_by_first("ABC")
    without_leader(cluster, "C")
    request = VoteRequest(term=2, last_index=9, last_term=1, pre=pre)
    cluster.advance(PROMISE_MS - 1)
    cluster.inject("B", "C", request)
    assert (cluster.pending("C", "B"), cluster["C"].core.term) == ([], 1)
    cluster.advance(1)
    cluster.inject("B", "C", request)
    assert cluster.pending("C", "B")[0].granted


def test_a_voter_takes_no_other_nodes_word_that_the_leader_is_gone():
    cluster = CoreCluster.led_by_first("ABC")
    heard_ms = without_leader(cluster, "B")
    run(cluster, 1000)
    assert (successors(cluster), cluster.now_ms - heard_ms) == (["B"], MIN_MS)


def test_one_refused_follower_does_not_depose_a_leader():
    cluster = CoreCluster.led_by_first("ABC")
    cluster.disconnect("A", "B")
    cluster["B"].inbox.append(PeerGone(NodeId("A")))
    cluster.beat(n=40)
    assert (cluster.leaders(), {cluster[name].core.term for name in "ABC"}) == (["A"], {1})


def test_a_voter_that_notices_late_joins_the_next_turn():
    cluster = CoreCluster.led_by_first("ABC")
    heard_ms = without_leader(cluster, "B")
    run(cluster, 155)
    cluster.step("C", [PeerGone(NodeId("A"))])
    run(cluster, 1000)
    assert (successors(cluster), cluster.now_ms - heard_ms) == (["B"], 160)


def test_a_leader_that_is_heard_again_is_no_longer_gone():
    cluster = CoreCluster.led_by_first("ABC")
    without_leader(cluster, "BC")
    cluster.connect_all()
    cluster.beat()
    without_leader(cluster, "")
    run(cluster, MIN_MS - 1)
    assert not successors(cluster)


@pytest.mark.parametrize("peer", "AC", ids=["a linked leader", "a follower"])
def test_a_refusal_by_another_peer_or_before_a_new_link_is_ignored(peer):
    cluster = CoreCluster.led_by_first("ABC")
    cluster.disconnect("B", "C")
    cluster.settle()
    due_ms = cluster["B"].core.next_deadline_ms()
    cluster.step("B", [PeerGone(NodeId(peer))])
    assert cluster["B"].core.next_deadline_ms() == due_ms


def with_entry_on(name, cluster):
    cluster.propose("A", b"x")
    cluster.settle(only=f"A{name}")
    return cluster


def test_the_voter_with_the_longer_log_is_elected_in_its_turn():
    cluster = with_entry_on("C", CoreCluster.led_by_first("ABC"))
    heard_ms = without_leader(cluster, "BC")
    run(cluster, 1000)
    assert (successors(cluster), cluster.now_ms - heard_ms) == (["C"], PROMISE_MS + TURN_MS)


@pytest.mark.parametrize(
    ("names", "longest", "delay_ms"), [*itertools.product(["ABC", "ABCDE"], "BC", [7, 15, 40])]
)
def test_turns_that_overlap_on_slow_links_do_not_split_the_vote(names, longest, delay_ms):
    cluster = with_entry_on(longest, CoreCluster.led_by_first(names))
    without_leader(cluster, names[1:])
    run(cluster, PROMISE_MS + 2 * TURN_MS + 5 * delay_ms, delay_ms=delay_ms)
    assert [cluster[name].core.term for name in successors(cluster)] == [2]


@pytest.mark.parametrize(("longest", "term", "late_ms"), [("C", 2, 0), ("B", 3, 100)])
def test_a_witness_goes_last_and_only_if_its_log_is_needed(longest, term, late_ms):
    cluster = CoreCluster.led_by_first("ABC", roles={"B": MemberRole.WITNESS})
    heard_ms = without_leader(with_entry_on(longest, cluster), "BC")
    run(cluster, 1000)
    # A witness that wins hands over at once.
    assert (successors(cluster), cluster["C"].core.term) == (["C"], term)
    assert cluster.now_ms - heard_ms == PROMISE_MS + late_ms


def test_a_voter_with_entries_to_apply_goes_after_any_timeout():
    cluster = CoreCluster.led_by_first("ABC")
    without_leader(cluster, "B")
    cluster["B"].engine.proposals.apply_backlog = True
    assert cluster["B"].core.next_deadline_ms() > cluster["C"].core.next_deadline_ms()


def test_a_voter_that_has_just_started_keeps_the_longer_refusal():
    cluster = CoreCluster.led_by_first("ABC")
    cluster.restart("B")
    started_ms = cluster.now_ms
    cluster.connect_all()
    cluster.beat()
    without_leader(cluster, "BC")
    run(cluster, 1000)
    assert successors(cluster)
    assert cluster.now_ms - started_ms == MIN_MS


def test_turns_end_after_an_election_timeout():
    cluster = CoreCluster.led_by_first("ABC")
    cluster.disconnect("B", "C")
    without_leader(cluster, "B")
    run(cluster, PROMISE_MS + SETTINGS.election_timeout_max_ms)
    cluster.step("B")
    assert cluster["B"].engine.election._turn_due_ms() is None
