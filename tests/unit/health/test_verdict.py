"""The verdict on a cluster, from the reports that its nodes exchange for the live page."""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import combinations

import pytest

from raftkv.admin.health_facts import facts_of
from raftkv.health.verdict import judge
from tests.support.observe.views import view

FULL = {"disk_full": True, "warnings": {"disk": "disk full"}}
LEADERLESS = {"role": "follower", "leader": ""}


def judged(count=3, via="n1", **changes):
    return judge(facts_of(view(count, **changes), via))


def test_a_whole_cluster_is_healthy():
    verdict = judged()
    assert (verdict.level, verdict.tolerated_failures, verdict.notes) == ("healthy", 1, [])
    assert verdict.outlook == "The cluster can tolerate 1 more failure."
    assert [judged(count).tolerated_failures for count in (1, 2, 5, 15)] == [0, 0, 2, 7]


@pytest.mark.parametrize(
    "changes",
    [
        FULL,
        {"reach": "down"},
        {"reach": "silent"},
        {"reach": "asked"},
        {"admitted": False},
        {"draining": True},
        {"failure": "the log cannot be written"},
        {"leader": ""},
        {"busy": {"duration_ms": 3000, "is_applying": True, "stop_id": ""}},
        {"sync_ms": 6000, "warnings": {"slow_disk": "syncs hang"}},
        {"warnings": {"disk": "disk nearly full"}},
        {"warnings": {"lag": "behind"}},
        {"warnings": {"damage": "repairing: wal"}},
    ],
)
def test_a_follower_that_could_not_stand_in_leaves_no_failure_to_tolerate(changes):
    verdict = judged(n3=changes)
    assert (verdict.level, verdict.tolerated_failures) == ("degraded", 0)
    assert verdict.notes[0].text.startswith("n3: ")


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"n2": FULL, "n3": FULL}, "the disk is full on n2, n3"),
        ({"n2": FULL, "cut": ["n1 n3"]}, "the disk is full on n2"),
        ({"n1": FULL}, "the disk of the leader n1 is full"),
        ({"n1": {"dataset_full": True}}, "maxmemory is reached"),
        ({"cut": ["n1 n2", "n1 n3"]}, "the leader n1 is cut off from the majority"),
        ({"n2": FULL, "n3": {"sync_ms": 6000}}, "n2: the disk is full; n3: the disk is too slow"),
        (dict.fromkeys(("n1", "n2", "n3"), LEADERLESS), "no leader; 3 of 3 nodes answer"),
    ],
)
def test_what_stops_the_writes_is_named(changes, problem):
    verdict = judged(**changes)
    assert (verdict.level, verdict.problem) == ("unhealthy", problem)
    assert verdict.tolerated_failures is None


def test_a_follower_that_is_cut_from_the_leader_does_not_blame_the_leader():
    verdict = judged(via="n2", n1={"reach": "down"}, n2=LEADERLESS, cut=["n1 n2"])
    assert verdict.problem == "this node cannot reach the leader n1"
    assert verdict.outlook.startswith("The leader still reaches n3")
    assert [note.remedy for note in verdict.notes] == [
        "It runs, since it reaches n3. Check its network link to n2."
    ]


def test_a_leader_that_nobody_reaches_does_not_answer():
    verdict = judged(via="n2", n1={"reach": "down"}, cut=["n1 n2", "n1 n3"])
    assert verdict.problem == "the leader n1 does not answer; 2 of 3 nodes answer"
    assert verdict.outlook.startswith("n2 reaches a majority, so a leader can be elected.")


def test_followers_without_a_link_could_not_elect_each_other():
    verdict = judged(cut=["n2 n3"])
    assert (verdict.level, verdict.tolerated_failures) == ("degraded", 0)
    assert verdict.notes[0].text == "n2 and n3 cannot reach each other"


def test_only_voters_count_and_only_those_with_data_can_lead():
    assert judged(roles={"n3": "observer"}).tolerated_failures == 0
    assert judged(roles={"n3": "witness"}).tolerated_failures == 1
    assert judged(roles={"n2": "witness", "n3": "witness"}).tolerated_failures == 0
    assert judged(4, roles={"n4": "observer"}, n4={"reach": "down"}).tolerated_failures == 1


def test_members_that_only_a_newer_report_names_count_as_voters():
    entries = view(5, n1={"members": view(3)["n1"]["members"], "commit_index": 50})
    del entries["n4"], entries["n5"]
    assert judge(facts_of(entries, "n1")).tolerated_failures == 0


def test_no_set_of_tolerated_failures_leaves_the_rest_without_a_majority():
    source, names = random.Random(1), [f"n{number}" for number in range(1, 8)]
    seen = set()
    for _ in range(60):
        cut = source.sample(list(combinations(names, 2)), source.randrange(8))
        spare = judged(7, cut=[" ".join(pair) for pair in cut]).tolerated_failures
        seen.add(spare)
        for left in combinations(names, 7 - spare) if spare is not None else ():
            votes = (sum(tuple(sorted((a, b))) not in cut for b in left) for a in left)
            assert max(votes) >= 4
    assert seen >= {0, 1, 2, 3}


def test_a_real_write_outweighs_the_reports():
    assert judge(replace(facts_of(view(3)), write_error="it hung")).problem == "it hung"
    full = facts_of(view(3, n2=FULL, n3=FULL))
    assert judge(replace(full, write_error="it hung")).problem == "the disk is full on n2, n3"
    assert judge(replace(full, write_error="")).level == "degraded"


def test_equal_warnings_are_shown_once_whatever_their_kind():
    verdict = judged(n1={"warnings": {"fan": "too hot"}}, n2={"warnings": {"fan": "too hot"}})
    assert [note.text for note in verdict.notes] == ["n1, n2: too hot"]


def test_different_data_is_remembered_until_the_node_starts_again():
    assert "differs" in judge(facts_of(view(3), "n1", {"n3": 2000})).notes[0].text
    restarted = view(3, n3={"started_ms": 3000})
    assert judge(facts_of(restarted, "n1", {"n3": 2000})).level == "healthy"
