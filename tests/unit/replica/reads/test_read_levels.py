"""Lease reads, bounded-staleness reads and tokens."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.config.schema import TimingConfig
from raftkv.engine.ready import Ready
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.replica.group_commit import GROUP_COMMIT_CLIENTS_MIN
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.replica.reads.read_path import ReadPath
from raftkv.replica.search_runner import SearchRunner
from raftkv.seams import NOT_LEADER, SHUTTING_DOWN
from raftkv.types import Index, LeaderTime, Term, WriteSequence
from tests.support.fakes import FakeClock
from tests.support.replica.fakes import FakeCompletion

GET = (1, b"key")


class FakeLog:
    terms: dict[int, int] = {7: 3}

    def term_at(self, index: int) -> int | None:
        return self.terms.get(index)


class FakeCore:
    def __init__(self) -> None:
        self.is_leader = self.serves = True
        self.has_own_noop = True
        self.can_ask = True
        self.commit_index = 7
        self.lease_end_ms = 0
        self.stale_ms: int | None = 0
        self.log = FakeLog()

    def lease_holds(self, now_ms: int) -> bool:
        return self.has_own_noop and now_ms < self.lease_end_ms

    def staleness_ms(self, now_ms: int, applied_index: int) -> int | None:
        return self.stale_ms


class FakeStore:
    """A store whose reads take a given time."""

    def __init__(self, clock: FakeClock) -> None:
        self.clock = clock
        self.applied_index = 7
        self.log_time_ms = self.lease_time_ms = 0
        self.takes_ms = 0

    def execute(self, command: Any) -> object:
        self.clock.advance(self.takes_ms)
        return b"value"

    def execute_all(self, commands: list[Any], _progress) -> list[object]:
        return [self.execute(command) for command in commands]


def read_path() -> ReadPath:
    clock = FakeClock(1000)
    context = SimpleNamespace(
        config=SimpleNamespace(timing=TimingConfig(request_timeout_ms=1000)),
        core=FakeCore(),
        store=FakeStore(clock),
        clock=clock,
        wake=lambda: None,
        stopped=None,
        time_keeper=SimpleNamespace(present_ms=int),
    )
    batch_clock = SimpleNamespace(read=lambda now_ms, store: LeaderTime(now_ms, now_ms))
    search = SearchRunner(context, print, None, int)
    return ReadPath(context, batch_clock, IncrementalWork(), search, GROUP_COMMIT_CLIENTS_MIN, None)


def test_a_read_under_a_lease_is_answered_at_once() -> None:
    reads, completion = read_path(), FakeCompletion()
    reads._core.lease_end_ms = 1001
    reads.read_leased([GET, GET], completion)
    assert completion.answer == [b"value", b"value"]


def test_a_read_that_outlives_the_lease_is_executed_once_and_the_next_waits_for_a_round() -> None:
    reads, first, second = read_path(), FakeCompletion(), FakeCompletion()
    reads._core.lease_end_ms = 1100
    reads._context.store.takes_ms = 100  # type: ignore[attr-defined]
    reads.read_leased([GET], first)
    assert first.answer == [b"value"]
    assert not reads.rounds.new
    reads.read_leased([GET], second)
    assert second.answers == []
    assert reads.rounds.new
    assert reads._context.clock.now_ms() == 1100


@pytest.mark.parametrize("lacks", ["has_own_noop", "applied"])
def test_a_lease_is_of_no_use_to_a_store_that_may_lack_something(lacks: str) -> None:
    reads, completion = read_path(), FakeCompletion()
    reads._core.lease_end_ms = 5000
    if lacks == "applied":
        reads._core.commit_index = 8
    else:
        reads._core.has_own_noop = False
    reads.read_leased([GET], completion)
    assert completion.answers == []
    assert reads.rounds.new


def test_a_bounded_read_is_refused_with_the_age_that_it_may_have() -> None:
    reads = read_path()
    reads._core.stale_ms = 30
    assert reads.read_local(GET, 30, Index(0)) == b"value"
    assert reads.read_local(GET, 29, Index(0)) == ErrorReply("NOTAPPLIED stale 30")
    reads._core.stale_ms = None
    assert reads.read_local(GET, 29, Index(0)) == ErrorReply("NOTAPPLIED stale unknown")
    assert reads.read_local(GET, None, Index(0)) == b"value"


def test_a_read_below_its_floor_is_refused() -> None:
    reads = read_path()
    assert reads.read_local(GET, None, Index(7)) == b"value"
    assert reads.read_local(GET, None, Index(8)) == ErrorReply("NOTAPPLIED behind the token")


def test_a_follower_that_is_behind_leaves_reads_to_the_leader() -> None:
    reads = read_path()
    assert reads.can_read_by_index
    reads._core.stale_ms = 1001
    assert not reads.can_read_by_index
    reads._core.stale_ms = None
    assert not reads.can_read_by_index
    reads._core.stale_ms, reads._core.can_ask = 0, False
    assert not reads.can_read_by_index


def test_a_token_names_term_and_index() -> None:
    reads, completion = read_path(), FakeCompletion()
    reads.take_token(completion, ask=False)
    assert completion.answer == [b"3/7"]


def test_a_leader_asks_a_quorum_for_a_token_of_what_others_answered() -> None:
    """A new leader may not yet have applied everything that its predecessor acknowledged."""
    reads, completion = read_path(), FakeCompletion()
    reads.take_token(completion, ask=True)
    assert completion.answers == []
    assert reads.rounds.new


def test_a_follower_asks_the_leader_for_a_token_of_what_others_answered() -> None:
    reads, completion = read_path(), FakeCompletion()
    reads._core.is_leader = reads._core.serves = False
    reads.take_token(completion, ask=True)
    assert completion.answers == []
    ready = Ready(sequence=WriteSequence(0))
    reads.follower.turn(ready, Index(7), 0, reads._execute)
    assert completion.answer == NOT_LEADER


def test_a_token_of_another_history_is_refused() -> None:
    reads, completion = read_path(), FakeCompletion()
    reads.await_token(Term(2), Index(7), completion)
    assert completion.answer == [ErrorReply("ERR token 2/7 is not in this cluster's log")]


def test_a_node_that_has_stopped_waits_for_nothing() -> None:
    reads = read_path()
    reads._context.stopped = object()  # type: ignore[assignment]
    token, read = FakeCompletion(), FakeCompletion()
    reads.await_token(Term(3), Index(7), token)
    reads.read_by_index([GET], read)
    assert token.answer == read.answer == SHUTTING_DOWN
