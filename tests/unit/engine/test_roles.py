"""Observers never count, and witnesses keep every entry that too few data voters hold."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest

from raftkv.engine import messages
from raftkv.engine.configuration import decode_configuration, encode_configuration
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import (
    ChangeRequest,
    DiskSpace,
    PeerApplied,
    SnapshotReceived,
    SnapshotTaken,
)
from raftkv.errors import ProtocolError
from raftkv.types import ChangeKind, MemberRole, MembershipChange
from tests.support.engine.harness import SETTINGS, CoreCluster, Node, members, named, snapshot_meta

ROLES = {"W": MemberRole.WITNESS, "X": MemberRole.WITNESS, "O": MemberRole.OBSERVER}


def led(names):
    return CoreCluster.led_by_first(names, roles=ROLES)


def write(cluster, count=1, leader="A"):
    for number in range(count):
        cluster.propose(leader, b"%d" % number)
    cluster.settle()
    cluster.beat(n=2)
    return cluster[leader].core.log.last_index


def snapshot(cluster, name):
    """Let a node take a snapshot of all that it has committed, and drop as much as it may."""
    core = cluster[name].core
    index = core.commit_index
    meta = snapshot_meta(index, core.log.term_at(index), core.configuration_at(index))
    cluster[name].snapshot = meta
    cluster.step(name, [SnapshotTaken(meta, index + 1)])
    return meta


def ask(cluster, kind, name, role=MemberRole.LEARNER):
    """Request a change of A, and return its refusal or None."""
    change = MembershipChange(
        kind=ChangeKind(kind), node=name, client=f"{name}:1", peer=f"{name}:2", role=role
    )
    outcomes = cluster.step("A", changes=[ChangeRequest(change, name)]).outcomes
    cluster.settle()
    return outcomes[0] if outcomes else None


def start_spare(cluster, name, roles=ROLES):
    cluster.names += name
    configuration = members(cluster.names, roles)
    cluster.nodes[name] = Node(
        name, configuration, now_ms=cluster.now_ms, core_class=RaftCore, settings=SETTINGS
    )


def link(cluster, one, others):
    for other in others:
        cluster.connect(one, other)
    cluster.beat(n=4)


# ------------------------------------------------------------------ encoding


def test_voters_and_learners_keep_the_released_encoding():
    first, second = named("AB").members
    learner = replace(second, role=MemberRole.LEARNER)
    payload = encode_configuration(replace(named("AB"), members=(first, learner)))
    version, _, rows = msgspec.msgpack.decode(payload)
    assert version == 1
    assert rows[0][4] is True
    assert rows[1][4] is False


@pytest.mark.parametrize(("version", "code"), [(1, 2), (1, 1), (2, True), (2, 5), (2, -1), (3, 1)])
def test_an_unknown_role_is_refused(version, code):
    with pytest.raises(ProtocolError):
        decode_configuration(msgspec.msgpack.encode((version, "", [("A", "", "", "", code)])))


def test_a_cluster_without_witnesses_announces_no_data_quorum():
    cluster = led("ABO")
    write(cluster)
    sent = [messages.decode(one.body) for ready in cluster["A"].readies for one in ready.messages]
    assert messages.DataQuorum not in set(map(type, sent))


# ----------------------------------------------------------------- observers


def test_an_observer_gets_the_log_and_never_counts():
    cluster = led("ABO")
    before = write(cluster)
    cluster.isolate("B")
    last = write(cluster)
    assert cluster["O"].core.log.last_index == last
    assert cluster["A"].core.commit_index == before
    assert cluster.step("A", reads=True).reads is None
    cluster.settle()
    assert not any(ready.reads for ready in cluster["A"].readies)
    cluster.beat(n=40)
    assert cluster.leaders() == []


@pytest.mark.parametrize("ahead", [True, False])
def test_an_observer_neither_votes_nor_campaigns_when_asked_for_a_vote(ahead):
    cluster = led("ABO")
    cluster.advance(1000)
    term = cluster["O"].core.term
    request = messages.VoteRequest(term + 1, 99 * ahead, term, pre=False, transfer=True)
    assert cluster.inject("B", "O", request).messages == []
    assert cluster.expire("O").messages == []


def test_an_observer_gets_a_read_index_and_a_staleness_bound():
    cluster = led("ABO")
    last = write(cluster)
    cluster.beat(n=3)
    cluster.step("O", asks=True)
    cluster.settle()
    assert [one.index for ready in cluster["O"].readies for one in ready.index_answers] == [last]
    assert cluster["O"].core.staleness_ms(cluster.now_ms, last) <= 4 * SETTINGS.heartbeat_ms


def test_an_added_observer_stays_one():
    cluster = led("ABC")
    assert ask(cluster, "add", "O", MemberRole.OBSERVER) is None
    start_spare(cluster, "O")
    link(cluster, "O", "ABC")
    cluster.beat(n=20)
    member = cluster["O"].core.configuration.member("O")
    assert (member.role, member.disk_id) == (MemberRole.OBSERVER, "disk-O")
    assert not cluster["A"].core.expects_replies()


# ------------------------------------------------------------------- changes


@pytest.mark.parametrize(
    ("names", "change", "reason"),
    [
        ("ABO", ("promote", "O"), "O is an observer"),
        ("ABO", ("demote", "O"), "O is an observer"),
        ("ABW", ("promote", "W"), "W is a witness"),
        ("ABW", ("demote", "W"), "W is a witness"),
        ("ABW", ("demote", "B"), "2 of 2 voters, not 1"),
        ("ABW", ("remove", "B"), "2 of 2 voters, not 1"),
        ("ABW", ("add", "X", MemberRole.WITNESS), "3 of 4 voters, not 2"),
        ("A", ("add", "W", MemberRole.WITNESS), "2 of 2 voters, not 1"),
        ("AB", ("add", "C", MemberRole.VOTER), "must be added as a learner"),
    ],
)
def test_a_change_that_the_roles_rule_out_is_refused_for_good(names, change, reason):
    refusal = ask(led(names), *change)
    assert reason in refusal.reason
    assert refusal.lasting


def test_a_new_witness_votes_only_once_it_has_caught_up():
    cluster = led("AB")
    write(cluster, 3)
    assert ask(cluster, "add", "W", MemberRole.WITNESS) is None
    cluster.beat(n=20)
    assert cluster["A"].core.configuration.member("W").joining
    assert "not 1" in ask(cluster, "demote", "B").reason
    start_spare(cluster, "W")
    link(cluster, "W", "AB")
    assert cluster["B"].core.committed_configuration.member("W").voter
    cluster.isolate("B")
    assert write(cluster) == cluster["A"].core.commit_index


@pytest.mark.parametrize(
    ("role", "own_roles"), [(MemberRole.WITNESS, {}), (MemberRole.LEARNER, ROLES)]
)
def test_a_directory_of_another_role_never_counts(role, own_roles):
    cluster = led("AB")
    ask(cluster, "add", "W", role)
    start_spare(cluster, "W", own_roles)
    link(cluster, "W", "AB")
    assert ask(cluster, "promote", "W") is not None
    member = cluster["A"].core.configuration.member("W")
    assert (member.voter, member.disk_id) == (False, "")
    assert cluster["W"].core.has_wrong_role


def test_founders_that_disagree_on_a_witness_wait():
    cluster = CoreCluster("AB")
    for name in "AB":
        cluster[name].configuration = members("ABW")
        cluster.restart(name)
    start_spare(cluster, "W")
    cluster.connect_all()
    cluster.beat(n=40)
    assert cluster.leaders() == []
    assert cluster["A"].core.waiting_for == ("W",)


def test_the_holders_of_dropped_entries_cannot_all_be_removed():
    cluster = led("ABCDW")
    cluster["D"].auto_sync = False
    write(cluster)
    assert snapshot(cluster, "W").index == cluster["W"].core.log.base_index
    assert ask(cluster, "remove", "B") is None
    refusal = ask(cluster, "remove", "C")
    assert "D must first reach index" in refusal.reason
    assert not refusal.lasting
    cluster["D"].auto_sync = True
    cluster.beat(n=2)
    assert ask(cluster, "remove", "C") is None


def test_a_dead_data_voter_can_be_replaced():
    cluster = led("ABW")
    cluster.isolate("B")
    write(cluster)
    assert ask(cluster, "add", "C") is None
    start_spare(cluster, "C")
    link(cluster, "C", "AW")
    assert ask(cluster, "promote", "C") is None
    assert ask(cluster, "remove", "B") is None
    assert write(cluster) == cluster["W"].core.data_quorum_index


# ------------------------------------------------------- what a witness keeps


def test_a_witness_keeps_entries_until_both_data_voters_hold_them():
    cluster = led("ABW")
    held = write(cluster)
    cluster.isolate("B")
    last = write(cluster, 3)
    assert cluster["A"].core.commit_index == last
    snapshot(cluster, "W")
    assert cluster["W"].core.log.base_index == held
    cluster.restart("W")
    link(cluster, "W", "A")
    assert cluster["W"].core.log.base_index == held
    link(cluster, "B", "AW")
    assert cluster["W"].core.log.base_index == last


def test_an_entry_that_is_not_synced_or_not_committed_is_not_held():
    cluster = led("ABW")
    held = write(cluster)
    cluster["A"].auto_sync = False
    assert write(cluster) == cluster["A"].core.commit_index
    assert cluster["W"].core.data_quorum_index == held


def test_a_new_disk_holds_nothing_until_it_is_in_the_configuration():
    cluster = led("ABW")
    held = write(cluster)
    cluster.isolate("B")
    last = write(cluster)
    cluster.restart("B", wipe=True)
    cluster.connect("A", "B")
    while cluster["A"].core.match_index("B") < last:
        assert cluster["A"].core.data_quorum_index == held
        cluster.advance(SETTINGS.heartbeat_ms)
        cluster.step("A")
        cluster.deliver("A", "B")
        cluster.deliver("B", "A")
    cluster.beat(n=2)
    assert cluster["W"].core.data_quorum_index > last


def test_a_snapshot_of_entries_that_a_witness_has_drops_none_too_early():
    cluster = led("ABW")
    held = write(cluster)
    cluster.isolate("B")
    cluster.propose("A", b"only here and on the witness")
    cluster.deliver("A", "W")
    cluster.deliver("W", "A")
    cluster.step("A")
    meta = snapshot(cluster, "A")
    assert cluster.step("W", [SnapshotReceived("A", meta)]).install == meta
    assert cluster["W"].core.log.base_index == held < meta.index


def test_a_wiped_witness_may_skip_only_what_the_data_voters_hold():
    cluster = led("ABW")
    held = write(cluster)
    cluster.isolate("B")
    last = write(cluster)
    snapshot(cluster, "A")
    cluster.restart("W", wipe=True)
    link(cluster, "W", "A")
    assert cluster["A"].readies[-1].snapshot_peers == ("W",)
    assert cluster["A"].core.may_skip_to("W", held)
    assert not cluster["A"].core.may_skip_to("W", last)


def test_the_only_witness_may_skip_what_was_committed_without_it():
    cluster = led("ABW")
    cluster.isolate("W")
    last = write(cluster)
    snapshot(cluster, "A")
    cluster.isolate("B")
    cluster.restart("A")
    cluster.connect("A", "W")
    cluster.elect("A")
    assert cluster["A"].core.data_quorum_index == 0
    assert cluster["A"].core.may_skip_to("W", last)


def test_one_of_two_witnesses_may_not_skip_what_the_other_committed():
    cluster = led("ABCWX")
    for name in "CX":
        cluster.isolate(name)
    last = write(cluster)
    link(cluster, "X", "A")
    assert not cluster["A"].core.may_skip_to("X", last)


def test_a_new_disk_lets_a_witness_skip_if_a_change_of_members_waits_for_that_witness():
    cluster = led("ABCWX")
    for name in "CX":
        cluster.isolate(name)
    last = write(cluster)
    snapshot(cluster, "A")
    link(cluster, "X", "A")
    assert ask(cluster, "remove", "W") is None
    assert not cluster["A"].core.may_skip_to("X", last)
    cluster.restart("C", wipe=True)
    link(cluster, "C", "A")
    cluster.step("C", [SnapshotReceived("A", cluster["A"].snapshot)])
    cluster.beat(n=4)
    assert cluster["A"].core.match_index("C") >= cluster["A"].core.commit_index == last
    assert cluster["A"].core.may_skip_to("X", last)
    assert not cluster["C"].core.admitted


def test_a_witness_with_a_full_disk_stops_acknowledging():
    cluster = led("ABW")
    before = write(cluster)
    cluster.isolate("B")
    cluster.step("W", [DiskSpace(True)])
    write(cluster)
    assert cluster["A"].core.commit_index == before


def test_a_full_witness_stores_what_was_in_flight_and_the_leader_adds_nothing():
    cluster = led("ABW")
    cluster.isolate("B")
    cluster.step("W", [DiskSpace(True, has_margin=True)])
    assert write(cluster) == cluster["A"].core.commit_index
    assert [one.reason for one in cluster.propose("A", b"more", "token").outcomes] == ["disk full"]


def test_a_new_disk_lets_a_full_witness_drop_entries_but_commits_none():
    cluster = led("ABW")
    cluster.isolate("B")
    committed = write(cluster)
    cluster.step("W", [DiskSpace(True)])
    write(cluster)
    assert cluster["W"].core.data_quorum_index < committed
    cluster.restart("B", wipe=True)
    cluster.connect("A", "B")
    cluster.beat(n=6)
    assert cluster["W"].core.data_quorum_index == cluster["A"].core.commit_index == committed
    assert not cluster["B"].core.admitted


# ----------------------------------------------------------------- elections


def test_an_elected_witness_brings_a_data_voter_up_to_date_and_hands_over():
    cluster = led("ABW")
    cluster.isolate("B")
    cluster.propose("A", b"acknowledged")
    cluster.beat(n=2)
    snapshot(cluster, "W")
    cluster.isolate("A")
    cluster.connect("B", "W")
    cluster.beat(only="BW", n=30)
    assert cluster["B"].core.serves
    assert cluster["B"].applied() == [b"acknowledged"]
    assert cluster["B"].core.term == cluster["A"].core.term + 2


def test_an_elected_witness_proposes_nothing_and_sends_no_snapshot():
    cluster = led("ABW")
    write(cluster)
    snapshot(cluster, "W")
    cluster.restart("A", wipe=True)
    cluster.connect("A", "W")
    cluster.advance(2000)
    cluster.step("W")
    for _ in range(2):
        cluster.deliver("W", "B")
        cluster.deliver("B", "W")
    witness = cluster["W"].core
    assert (witness.is_leader, witness.serves, witness.serving_leader_id) == (True, False, None)
    cluster.beat(only="AW", n=2)
    ready = cluster.propose("W", b"write", "token")
    assert [one.reason for one in ready.outcomes] == ["not leader"]
    assert cluster["W"].engine.members.peers["A"].wants_snapshot
    assert ready.snapshot_peers == ()
    assert (cluster["A"].core.leader_id, cluster["A"].core.serving_leader_id) == ("W", None)


def test_a_witness_finds_that_a_follower_has_the_start_of_its_log():
    """A follower rejects back to its commit index, which may lie before the witness's log."""
    cluster = led("ABW")
    write(cluster)
    snapshot(cluster, "W")
    cluster.isolate("B")
    write(cluster)
    cluster.isolate("A")
    cluster.connect("B", "W")
    cluster.advance(2000)
    cluster.step("W")
    for _ in range(2):
        cluster.deliver("W", "B")
        cluster.deliver("B", "W")
    cluster.queues["W", "B"].clear()
    engine = cluster["W"].engine
    engine.replication.rewind(engine.members.peers["B"], 1)
    cluster.beat(only="BW", n=3)
    assert cluster["B"].core.serves


def test_a_data_voter_with_the_whole_log_is_elected_before_the_witness():
    cluster = led("ABW")
    cluster.isolate("A")
    cluster["W"].dice.value = 0.0
    cluster.beat(only="BW", n=30)
    assert cluster["B"].core.serves
    assert cluster["B"].core.term == cluster["A"].core.term + 1


def test_leadership_is_never_transferred_to_a_witness():
    cluster = led("ABW")
    leader = cluster["A"].core
    assert "W is a witness" in leader.transfer_refusal("W")
    cluster.isolate("B")
    cluster.step("A")
    assert leader.transfer_refusal(None) == "no other voter is connected"


@pytest.mark.parametrize(("stuck", "successor"), [(False, "B"), (True, "A")])
def test_a_witness_prefers_the_voter_that_keeps_up_but_not_for_ever(stuck, successor):
    cluster = led("ABW")
    index = write(cluster)
    cluster.step("W", [PeerApplied("A", 1, keeps_up=False), PeerApplied("B", index, keeps_up=True)])
    hold = {("W", "B")} if stuck else set()
    cluster.inject("A", "W", messages.TimeoutNow(cluster["W"].core.term))
    cluster.settle(hold)
    assert cluster.leaders() == ["W" if stuck else "B"]
    cluster.beat(hold, n=SETTINGS.election_timeout_min_ms // SETTINGS.heartbeat_ms + 1)
    assert cluster.leaders() == [successor]
