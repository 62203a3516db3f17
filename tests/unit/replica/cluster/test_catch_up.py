"""When a node counts as caught up. tests/sim/test_slow_appliers.py has whole clusters."""

from types import SimpleNamespace

import pytest

from raftkv.replica.cluster.catch_up import POINTS_MAX, CatchUp, Timeline


def follower(*, applied_term=2, named=0):
    log = SimpleNamespace(term_at=lambda _: applied_term, last_index=10**6)
    core = SimpleNamespace(
        log=log, term=2, is_leader=False, leader_id="A", commit_index=5, named_commit_index=named
    )
    return core, CatchUp(core, heartbeat_ms=50)


@pytest.mark.parametrize(
    ("applied_term", "named", "is_behind"),
    [(2, 5, False), (2, 0, True), (1, 5, True), (2, 6, True)],
)
def test_a_node_needs_the_commit_index_of_the_current_leader(applied_term, named, is_behind):
    _, catch_up = follower(applied_term=applied_term, named=named)
    catch_up.turn(5, 0)
    assert catch_up.is_behind == is_behind


@pytest.mark.parametrize("leader_lag", [0, 8000])
def test_a_follower_under_constant_load_catches_up_and_does_not_flap(leader_lag):
    core, catch_up = follower()
    states = []
    # One entry per millisecond. The follower is 0.1 s behind its leader, and at times 2.5 s.
    for now_ms in range(10_000, 40_000, 20):
        core.commit_index = core.named_commit_index = now_ms
        if now_ms % 1000 == 0:
            catch_up.reported("A", now_ms, now_ms - leader_lag, now_ms)
        catch_up.turn(now_ms - leader_lag - max(100, now_ms % 5000 - 2500), now_ms)
        states.append(catch_up.is_behind)
    assert states == [True] * 5 + [False] * 1495


def test_a_follower_on_a_slow_link_is_behind_until_it_has_what_the_others_report():
    core, catch_up = follower()
    changes = []
    for now_ms in range(20, 20_000, 20):
        # The leader's reports wait behind its entries, at half their rate until these end.
        index, committed = min(now_ms // 2, 8000), min(now_ms, 8000)
        core.commit_index = core.named_commit_index = core.log.last_index = index
        catch_up.reported("A", index, index, now_ms)
        catch_up.reported("B", committed, committed, now_ms)
        was_behind = catch_up.is_behind
        catch_up.turn(index, now_ms)
        if catch_up.is_behind != was_behind:
            changes.append(now_ms // 1000)
    assert changes == [0, 6, 16]


def test_a_timeline_is_bounded_and_never_understates_lag():
    timeline = Timeline()
    for index in range(1, 5001):
        timeline.note(index, index)
    assert len(timeline._indexes) <= POINTS_MAX
    assert all(timeline.lag_ms(index, 5001) >= 5000 - index for index in range(5000))
    assert [timeline.lag_ms(index, 5001) for index in (0, 4900, 5000)] == [5000, 100, 0]
