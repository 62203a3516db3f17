"""Every proposal gets exactly one outcome, which says correctly whether it may have executed."""

from __future__ import annotations

import pytest

from raftkv.engine.messages import Append, Heartbeat
from raftkv.engine.proposals import APPLY_OVERHEAD_BYTES
from raftkv.engine.ready import KIND_NOOP, DiskSpace, SnapshotReceived
from raftkv.types import NodeId
from tests.support.engine.harness import SETTINGS, CoreCluster, named, snapshot_meta

NOOP = bytes((KIND_NOOP,))


def answers(cluster: CoreCluster, name: str) -> list[tuple[object, str]]:
    """Return every token that this node handed out, with its outcome."""
    node = cluster[name]
    done = [(entry.token, "applied") for entry in node.committed if entry.token is not None]
    failed = [
        (outcome.token, f"{'definite' if outcome.definite else 'unknown'}: {outcome.reason}")
        for outcome in node.outcomes
    ]
    return done + failed


def test_a_committed_proposal_comes_back_with_its_token_and_order() -> None:
    cluster = CoreCluster.led_by_first()
    for number in range(5):
        cluster.propose("A", b"%d" % number, number)
    cluster.settle()
    assert answers(cluster, "A") == [(number, "applied") for number in range(5)]
    assert cluster["A"].applied() == [b"%d" % number for number in range(5)]


def test_a_follower_refuses_definitely() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("B", b"x", "token")
    assert answers(cluster, "B") == [("token", "definite: not leader")]


def test_a_full_disk_refuses_definitely_and_only_while_it_is_full() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.step("A", [DiskSpace(full=True)])
    cluster.propose("A", b"x", "refused")
    cluster.step("A", [DiskSpace(full=False)])
    cluster.propose("A", b"y", "taken")
    cluster.settle()
    assert sorted(answers(cluster, "A")) == [
        ("refused", "definite: disk full"),
        ("taken", "applied"),
    ]


def on_leadership_lost(cluster: CoreCluster) -> None:
    """Isolate the leader A until it steps down."""
    cluster.isolate("A")
    cluster.advance(SETTINGS.election_timeout_max_ms + 1)
    cluster.step("A")
    assert not cluster["A"].core.is_leader


def test_deposed_leader_reports_unknown_if_it_hears_of_no_successor() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("A", b"x", "token")
    on_leadership_lost(cluster)
    assert answers(cluster, "A") == []
    cluster.advance(SETTINGS.election_timeout_max_ms)
    cluster.step("A")
    assert answers(cluster, "A") == []
    cluster.advance(1)
    cluster.step("A")
    assert answers(cluster, "A") == [("token", "unknown: leadership lost")]


@pytest.mark.parametrize("late", [False, True])
def test_proposal_committed_by_the_next_leader_gets_one_outcome(late: bool) -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("A", b"x", "token")
    cluster.deliver("A", "B")
    on_leadership_lost(cluster)
    if late:
        cluster.advance(SETTINGS.election_timeout_max_ms + 1)
        cluster.step("A")
    cluster.elect("B", only="BC")
    cluster.connect("A", "B")
    cluster.connect("A", "C")
    cluster.settle()
    cluster.beat(n=2)
    assert cluster["A"].applied() == [b"x"]
    said = "unknown: leadership lost" if late else "applied"
    assert answers(cluster, "A") == [("token", said)]


def test_proposals_the_next_leader_lacks_are_discarded_at_its_first_commit() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.isolate("A")
    for number in range(3):
        cluster.propose("A", b"%d" % number, number)
    cluster.elect("B", only="BC")
    cluster.settle(only="BC")
    cluster.connect("A", "B")
    cluster.connect("A", "C")
    cluster.beat(n=2)
    # Its log has one entry of the new term, and none at the indexes of the second and third.
    assert cluster["B"].applied() == []
    assert answers(cluster, "A") == [(n, "definite: entry discarded") for n in range(3)]


def test_a_leader_that_is_elected_again_answers_what_it_proposed_before() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("A", b"x", "old")
    on_leadership_lost(cluster)
    cluster.connect("A", "B")
    cluster.connect("A", "C")
    cluster.elect("A")
    cluster.propose("A", b"y", "new")
    cluster.settle()
    assert answers(cluster, "A") == [("old", "applied"), ("new", "applied")]


def test_proposal_overwritten_in_a_later_term_is_discarded() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.isolate("A")
    cluster.propose("A", b"x", "token")
    cluster.connect("A", "B")
    # In one step, the new leader's entries replace them and are committed.
    append = Append(2, 1, 4, 2, 1, False, [(2, NOOP), (2, b"\0other")])
    cluster.inject("B", "A", append)
    assert answers(cluster, "A") == [("token", "definite: entry discarded")]


def with_four_committed_at_once() -> CoreCluster:
    settings = type(SETTINGS)(apply_bytes_max=0)
    cluster = CoreCluster.led_by_first(settings=settings)
    for number in range(4):
        cluster.propose("A", b"%d" % number, number)
    cluster.deliver("A", "B")
    reply = cluster.queues["B", "A"][-1]
    cluster.queues["B", "A"].clear()
    cluster.queues["B", "A"].append(reply)
    cluster.deliver("B", "A")
    return cluster


def test_committed_and_not_yet_handed_out_survives_losing_leadership() -> None:
    cluster = with_four_committed_at_once()
    assert cluster["A"].core.has_backlog()
    cluster.inject("B", "A", Heartbeat(term=2, round=1))
    cluster.settle()
    assert sorted(answers(cluster, "A"), key=str) == [(number, "applied") for number in range(4)]


def test_a_snapshot_over_pending_proposals_answers_them_as_unknown() -> None:
    """The snapshot may contain them, so they must not be reported as discarded."""
    cluster = with_four_committed_at_once()
    done = len(answers(cluster, "A"))
    assert done < 4
    meta = snapshot_meta(20, 2, named("ABC"))
    cluster.step("A", [SnapshotReceived(NodeId("B"), meta)])
    cluster.inject("B", "A", Heartbeat(term=2, round=1))
    cluster.settle()
    said = answers(cluster, "A")
    assert sorted(token for token, _ in said) == [0, 1, 2, 3]  # type: ignore[type-var]
    assert [outcome for _, outcome in said[done:]] == ["unknown: leadership lost"] * (4 - done)


@pytest.mark.parametrize(
    ("bytes_max", "entries"),
    [(1000, 1), (2 * APPLY_OVERHEAD_BYTES, 1), (3 * APPLY_OVERHEAD_BYTES, 2)],
)
def test_one_step_hands_out_one_entry_and_more_up_to_a_number_of_bytes(
    bytes_max: int, entries: int
) -> None:
    settings = type(SETTINGS)(apply_bytes_max=bytes_max)
    cluster = CoreCluster("A", settings=settings)
    cluster.step("A")
    cluster.elect("A")
    cluster.settle()
    cluster["A"].auto_sync = False
    for number in range(10):
        cluster.propose("A", b"%03d" % number * 200, number)
    cluster.sync("A")
    ready = cluster.step("A")
    assert len(ready.committed) == entries
    assert cluster["A"].core.has_backlog()
    cluster.settle()
    assert [token for token, _ in answers(cluster, "A")] == list(range(10))


def handed_out(*, slowly: bool, count: int = 300) -> int:
    """Commit short entries at once on a single node; return how many one step hands out."""
    cluster = CoreCluster.alone()
    cluster["A"].auto_sync = False
    for number in range(count):
        cluster.propose("A", b"%d" % number, number)
    cluster["A"].core.pace_applying(slowly=slowly)
    cluster.sync("A")
    return len(cluster.step("A").committed)


def test_small_entries_count_toward_the_apply_limit_of_a_step() -> None:
    assert 1 < handed_out(slowly=False) < 300


def test_entries_that_take_long_are_handed_out_one_by_one() -> None:
    assert handed_out(slowly=True) == 1
