"""A read is served only after a quorum confirms the leader in a round begun after the read."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from raftkv.engine.messages import AppendReply, Heartbeat, RoundReply
from raftkv.engine.ready import ChangeRequest, PeerDown, ReadsReady
from raftkv.engine.rounds import QUICKEST_WAIT_MS
from raftkv.types import ChangeKind, Index, MemberRole, MembershipChange, NodeId
from tests.support.engine.harness import SETTINGS, CoreCluster


def test_a_round_begun_before_the_read_does_not_confirm_it() -> None:
    cluster = CoreCluster.led_by_first("ABC")
    cluster.advance(SETTINGS.heartbeat_ms)
    cluster.step("A")
    ticket = cluster.step("A", reads=True).read_ticket
    before = ticket - 1
    ready = cluster.inject("B", "A", RoundReply(term=1, round=before))
    assert ready.reads is None
    ready = cluster.inject("B", "A", RoundReply(term=1, round=ticket))
    assert ready.reads == ReadsReady(ticket, Index(2))


def test_a_round_of_another_term_does_not_confirm_it() -> None:
    cluster = CoreCluster.led_by_first("ABC")
    ticket = cluster.step("A", reads=True).read_ticket
    assert cluster.inject("B", "A", RoundReply(term=0, round=ticket)).reads is None


def test_rejection_of_an_older_term_confirms_no_round() -> None:
    """A restarted leader resets its round numbers, and may lead the term of such a reply."""
    cluster = CoreCluster.led_by_first("ABC")
    ticket = cluster.step("A", reads=True).read_ticket
    for round_ in (ticket, ticket + 1000):
        refusal = AppendReply(term=1, round=round_, success=False, index=0, full=False)
        assert cluster.inject("B", "A", refusal).reads is None
    assert cluster["A"].engine.members.peers["B"].confirmed_round < ticket
    cluster.inject("B", "C", Heartbeat(term=0, round=ticket))
    (answer,) = cluster.pending("C", "B")
    assert answer == replace(refusal, round=0, wall_ms=answer.wall_ms)


def test_a_leader_expects_replies_while_anything_hangs_on_them() -> None:
    cluster = CoreCluster.led_by_first("ABC")
    leader = cluster["A"].core
    expected = [leader.expects_replies()]
    ticket = cluster.step("A", reads=True).read_ticket
    expected.append(leader.expects_replies())
    cluster.inject("B", "A", RoundReply(term=1, round=ticket))
    expected.append(leader.expects_replies())
    cluster.settle()
    cluster.propose("A", b"x")
    expected.append(leader.expects_replies())
    cluster.settle()
    expected.append(leader.expects_replies())
    assert expected == [False, True, False, True, False]


def test_one_member_twice_is_no_quorum() -> None:
    cluster = CoreCluster.led_by_first("ABCDE")
    ticket = cluster.step("A", reads=True).read_ticket
    for _ in range(3):
        assert cluster.inject("B", "A", RoundReply(term=1, round=ticket)).reads is None
    assert cluster.inject("C", "A", RoundReply(term=1, round=ticket)).reads is not None


def test_all_reads_of_a_step_share_a_round_and_the_newest_covers_all() -> None:
    cluster = CoreCluster.led_by_first("ABC")
    first, second, third = (cluster.step("A", reads=True).read_ticket for _ in range(3))
    index = cluster["A"].core.commit_index

    def confirm(round_):
        return cluster.inject("B", "A", RoundReply(term=1, round=round_)).reads

    assert confirm(first - 1) is None
    assert confirm(second) == ReadsReady(second, index)
    assert confirm(second) is None
    assert confirm(third) == ReadsReady(third, index)


def test_a_new_leader_makes_reads_wait_for_its_own_first_entry() -> None:
    cluster = CoreCluster.led_by_first("ABC")
    cluster.isolate("A")
    cluster.settle()
    cluster.expire("B")
    for source, target in (("B", "C"), ("C", "B")) * 2:
        cluster.deliver(source, target)
    assert cluster["B"].core.is_leader
    assert not cluster["B"].core.has_own_noop
    ticket = cluster.step("B", reads=True).read_ticket
    ready = cluster.inject("C", "B", RoundReply(term=cluster["B"].core.term, round=ticket))
    assert ready.reads is not None
    assert ready.reads.index == cluster["B"].engine.raft.noop_index > cluster["B"].core.commit_index


def test_a_deposed_leader_serves_nothing() -> None:
    cluster = CoreCluster.led_by_first("ABC")
    for other in "BC":
        cluster["A"].inbox.append(PeerDown(NodeId(other)))
    cluster.step("A", reads=True)
    cluster.isolate("A")
    cluster.elect("B", only="BC")
    cluster.propose("B", b"newer")
    cluster.settle(only="BC")
    served = [ready for ready in cluster["A"].readies if ready.reads is not None]
    for _ in range(40):
        cluster.advance(50)
        cluster.step("A")
    assert [ready for ready in cluster["A"].readies if ready.reads is not None] == served
    assert cluster["A"].readies[-1].reads_failed or any(
        ready.reads_failed for ready in cluster["A"].readies
    )


def test_a_follower_refuses_reads_at_once() -> None:
    cluster = CoreCluster.led_by_first("ABC")
    ready = cluster.step("B", reads=True)
    assert ready.reads_failed
    assert ready.read_ticket == 0


def test_a_leader_of_one_confirms_itself_in_the_same_step() -> None:
    cluster = CoreCluster.alone()
    ready = cluster.step("A", reads=True)
    assert ready.reads == ReadsReady(ready.read_ticket, Index(2))


def test_a_wiped_member_does_not_confirm() -> None:
    cluster = CoreCluster.led_by_first("ABC")
    cluster.isolate("C")
    cluster.restart("B", wipe=True)
    cluster.connect("A", "B")
    cluster.settle()
    ticket = cluster.step("A", reads=True).read_ticket
    cluster.settle(only="AB")
    cluster.beat(only="AB", n=2)
    confirmed = [ready.reads for ready in cluster["A"].readies if ready.reads is not None]
    assert all(reads.ticket < ticket for reads in confirmed)


def _reply(cluster: CoreCluster, order: str) -> None:
    for name in order:
        cluster.deliver("A", name)
        cluster.deliver(name, "A")


def _heartbeat(cluster: CoreCluster, order: str) -> CoreCluster:
    """Send a heartbeat, to which the given peers reply in that order."""
    cluster.advance(SETTINGS.heartbeat_ms)
    cluster.step("A")
    _reply(cluster, order)
    return cluster


def _read(cluster: CoreCluster) -> str:
    """Begin a round for a read, and return the peers that it goes to."""
    return "".join(sorted({message.node for message in cluster.step("A", reads=True).messages}))


@pytest.mark.parametrize(
    ("names", "role_of_c", "order", "asked"),
    [
        ("ABC", MemberRole.VOTER, "BC", "B"),
        ("ABC", MemberRole.VOTER, "CB", "C"),
        ("ABC", MemberRole.VOTER, "", "BC"),
        ("ABC", MemberRole.WITNESS, "CB", "C"),
        ("ABCD", MemberRole.OBSERVER, "CDB", "D"),
        ("ABCDE", MemberRole.VOTER, "ECBD", "CE"),
        ("ABCDE", MemberRole.VOTER, "E", "BCDE"),
    ],
)
def test_reads_ask_the_quickest_quorum(names, role_of_c, order, asked) -> None:
    cluster = _heartbeat(CoreCluster.led_by_first(names, roles={"C": role_of_c}), order)
    assert _read(cluster) == asked
    _reply(cluster, asked)
    assert not cluster["A"].engine.reads.pending


def test_only_a_first_reply_to_the_last_heartbeat_chooses_a_peer() -> None:
    cluster = _heartbeat(CoreCluster.led_by_first("ABCDE"), "")
    earlier = cluster["A"].engine.rounds.latest
    _heartbeat(cluster, "E")
    cluster.inject("B", "A", RoundReply(term=1, round=earlier))
    assert _read(cluster) == "BCDE"
    _reply(cluster, "EDCB")
    assert _read(cluster) == "DE"


def test_continuous_reads_leave_heartbeats_leases_and_staleness_bounds_intact() -> None:
    cluster = _heartbeat(CoreCluster.led_by_first("ABC"), "BC")
    asked = []
    for order in ["BC"] * 20 + ["CB"] * 20:
        cluster.advance(SETTINGS.heartbeat_ms // 2)
        asked.append(_read(cluster))
        _reply(cluster, order)
        assert cluster["A"].core.lease_holds(cluster.now_ms)
    assert asked == ["B", "BC"] * 11 + ["C", "BC"] * 9
    bound_ms = cluster["B"].engine.staleness.bound_ms(cluster.now_ms, 2)
    assert bound_ms <= 2 * SETTINGS.heartbeat_ms


def test_reads_wait_once_for_a_chosen_peer_that_is_silent() -> None:
    cluster = _heartbeat(CoreCluster.led_by_first("ABC"), "BC")
    assert _read(cluster) == "B"
    cluster.advance(QUICKEST_WAIT_MS - 1)
    assert not cluster.step("A").messages
    cluster.advance(1)
    assert [len(cluster.step("A").messages) for _ in range(2)] == [2, 0]
    _reply(cluster, "C")
    assert not cluster["A"].engine.reads.pending
    assert _read(cluster) == "C"


@pytest.mark.parametrize("reads_first", [False, True])
def test_reads_do_not_wait_for_a_chosen_peer_that_disconnects(reads_first: bool) -> None:
    cluster = _heartbeat(CoreCluster.led_by_first("ABC"), "BC")
    cluster.step("A", reads=reads_first)
    cluster.disconnect("A", "B")
    cluster.step("A", reads=not reads_first)
    _reply(cluster, "C")
    assert not cluster["A"].engine.reads.pending


@pytest.mark.parametrize(("names", "removed"), [("ABCD", "A"), ("ABC", "B")])
def test_reads_ask_another_peer_in_place_of_a_member_that_is_being_removed(names, removed) -> None:
    cluster = _heartbeat(CoreCluster.led_by_first(names), "BC")
    for node in cluster.nodes.values():
        node.auto_sync = False
    change = MembershipChange(kind=ChangeKind.REMOVE, node=removed)
    cluster.step("A", changes=[ChangeRequest(change, None)], reads=True)
    _reply(cluster, "BC")
    assert _read(cluster) == "BC"
    _reply(cluster, "B")
    assert cluster["A"].engine.reads.pending
    _reply(cluster, "C")
    assert not cluster["A"].engine.reads.pending


def test_a_follower_that_reads_learns_the_commit_index_although_it_is_not_chosen() -> None:
    cluster = _heartbeat(CoreCluster.led_by_first("ABC"), "BC")
    cluster.propose("A", b"x")
    cluster.settle()
    cluster.step("C", asks=True)
    cluster.settle()
    assert cluster["C"].applied() == [b"x"]
