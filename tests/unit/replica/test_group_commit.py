"""New requests wait for the batch in flight, but only briefly and only under load."""

from __future__ import annotations

from raftkv.replica.group_commit import (
    BARRIER_RETURN_MS,
    GROUP_COMMIT_CLIENTS_MIN,
    GROUP_COMMIT_MS,
    RETURN_MS,
    GroupCommit,
)


def test_requests_do_not_wait_for_few_clients() -> None:
    group_commit = GroupCommit()
    group_commit.begin(100, GROUP_COMMIT_CLIENTS_MIN - 1)
    assert not group_commit.keeps_waiting(100, in_flight=True)
    assert not group_commit.active


def test_new_requests_wait_until_the_outcome_for_many_is_known() -> None:
    group_commit = GroupCommit()
    group_commit.begin(100, GROUP_COMMIT_CLIENTS_MIN)
    assert group_commit.keeps_waiting(100, in_flight=True)
    assert group_commit.until_ms == 100 + GROUP_COMMIT_MS
    assert group_commit.ends(100, in_flight=False)
    assert not group_commit.active
    assert not group_commit.ends(100, in_flight=False), "an end is told once"


def test_new_requests_wait_no_longer_than_the_limit() -> None:
    group_commit = GroupCommit()
    group_commit.begin(100, GROUP_COMMIT_CLIENTS_MIN)
    assert group_commit.keeps_waiting(100 + GROUP_COMMIT_MS - 1, in_flight=True)
    assert not group_commit.keeps_waiting(100 + GROUP_COMMIT_MS, in_flight=True)
    assert not group_commit.active


def ended(now_ms: int) -> GroupCommit:
    group_commit = GroupCommit()
    group_commit.begin(now_ms, GROUP_COMMIT_CLIENTS_MIN)
    assert not group_commit.grows(now_ms, 5), "while they wait, nobody counts them"
    assert group_commit.ends(now_ms, in_flight=False)
    return group_commit


def test_after_a_wait_returning_clients_are_awaited() -> None:
    group_commit = ended(100)
    assert group_commit.grows(100, 5)
    assert group_commit.grows(100, 6)
    assert not group_commit.grows(100, 6), "nobody came"
    assert not group_commit.grows(100, 7), "the next batch is due"


def test_wait_for_returning_clients_is_bounded() -> None:
    group_commit = ended(100)
    assert group_commit.grows(100, 5)
    assert not group_commit.grows(100 + RETURN_MS, 6)


def test_scripts_wait_longer_for_those_who_return_but_only_while_more_come() -> None:
    group_commit = GroupCommit()
    group_commit.expect_return(0, BARRIER_RETURN_MS)
    assert group_commit.grows(BARRIER_RETURN_MS - 1, 10)
    assert not group_commit.grows(BARRIER_RETURN_MS - 1, 10)
    group_commit.expect_return(0, BARRIER_RETURN_MS)
    assert not group_commit.grows(BARRIER_RETURN_MS, 20)
