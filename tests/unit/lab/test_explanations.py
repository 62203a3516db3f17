"""What the lab says about why nothing is lost follows from what the nodes say."""

from __future__ import annotations

from typing import Any

from raftkv.client.status import NodeStatus
from raftkv.lab.explanations import (
    TruncationTracker,
    explain_election,
    join_names,
)

NAMES = ["n1", "n2", "n3"]


def status(role: str, term: int, last_index: int, commit_index: int) -> NodeStatus:
    return NodeStatus(
        address="", role=role, term=term, last_index=last_index, commit_index=commit_index
    )


def test_names_are_joined_as_an_english_list() -> None:
    assert [join_names(NAMES[:count]) for count in (1, 2, 3)] == [
        "n1",
        "n1 and n2",
        "n1, n2 and n3",
    ]


def test_an_election_is_explained_with_the_logs_of_both_leaders() -> None:
    statuses = {
        "n1": status("leader", 4, 1237, 1234),
        "n2": status("follower", 5, 1235, 1234),
        "n3": status("leader", 5, 1236, 1234),
    }
    text = explain_election("n3", statuses, "n1")
    assert text.startswith(
        "Its log ends at entry 1,236. Every acknowledged write is on 2 of 3 disks"
    )
    assert text.endswith(
        "n1 led term 4 and is cut off: it has entries up to 1,237, and those after 1,234 were "
        "never acknowledged."
    )
    statuses["n1"] = status("follower", 4, 1234, 1234)
    assert explain_election("n3", statuses, "n1").endswith("and all of them are committed.")


def test_nothing_is_said_of_an_old_leader_that_is_gone() -> None:
    statuses = {"n1": None, "n2": status("leader", 5, 9, 9), "n3": None}
    assert explain_election("n2", statuses) == explain_election("n2", statuses, "n1")
    assert "cut off" not in explain_election("n2", statuses)


def log(first: int, terms: list[int], commit_index: int) -> dict[str, Any]:
    tail = [(term, 0, 10) for term in terms]
    return {"tail_index": first, "tail": tail, "commit_index": commit_index}


def test_entries_that_a_deposed_leader_gives_up_are_counted() -> None:
    witness = TruncationTracker()
    assert not witness.see("n1", log(1, [1, 1, 1, 1, 1], 2))
    assert not witness.see("n2", log(1, [1, 1, 1, 2, 2, 2], 6))
    assert witness.see("n1", log(1, [1, 1, 1, 2, 2, 2], 6)) == (
        "n1 discarded 2 entries, 4 to 5, of term 1: they were never committed, so they were "
        "never acknowledged"
    )
    assert not witness.see("n1", log(1, [1, 1, 1, 2, 2, 2, 2], 7))


def test_entries_that_were_committed_after_all_are_not_given_up() -> None:
    witness = TruncationTracker()
    witness.see("n1", log(1, [1, 1, 1], 1))
    witness.see("n2", log(1, [1, 1, 1, 2], 4))
    assert not witness.see("n1", log(2, [1, 1, 2], 4))


def test_entries_that_left_the_visible_window_are_not_reported_as_discarded() -> None:
    """The page sees the newest entries only: it may have missed what stands there now."""
    witness = TruncationTracker()
    witness.see("n1", log(1, [1, 1, 1], 1))
    assert not witness.see("n1", log(500, [2, 2], 501))


def test_entries_are_remembered_while_a_node_tells_of_later_ones() -> None:
    witness = TruncationTracker()
    witness.see("n1", log(1, [1, 1], 1))
    witness.see("n2", log(2, [2], 2))
    assert not witness.see("n1", log(50, [2, 2], 1))
    assert witness.see("n1", log(50, [2, 2], 51)).startswith("n1 discarded entry 2 of term 1")


def test_overwritten_entries_are_reported_as_discarded_at_once() -> None:
    """All at once, also those behind the end of the shorter log."""
    witness = TruncationTracker()
    witness.see("n1", log(1, [1, 1, 1, 1, 1], 1))
    assert "discarded 3 entries, 3 to 5, of term 1" in witness.see("n1", log(1, [1, 1, 2], 1))
    assert not witness.see("n1", log(1, [1, 1, 2, 2, 2], 5))


def test_entries_missing_after_a_restart_are_not_reported_as_discarded() -> None:
    witness = TruncationTracker()
    witness.see("n1", {**log(1, [1, 1, 1], 1), "started_ms": 5})
    witness.see("n2", log(1, [1, 1, 1], 3))
    assert not witness.see("n1", {**log(1, [1], 1), "started_ms": 6})
    assert not witness.see("n1", {**log(1, [1, 1, 1], 3), "started_ms": 6})
