"""Lease reads, bounded-staleness reads and tokens."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.engine.ready import Ready
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.replica.log.group_commit import GroupCommit
from raftkv.replica.read_levels import ReadLevels
from raftkv.replica.read_turns import ReadTurns
from raftkv.replica.reads.follower_reads import FollowerReads
from raftkv.replica.reads.linearizable import Reads
from raftkv.seams import NOT_LEADER, SHUTTING_DOWN
from raftkv.types import Index, Term, WriteSequence
from tests.support.fakes import FakeClock
from tests.support.replica.fakes import TestSlot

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
        self.takes_ms = 0

    def execute(self, command: Any) -> object:
        self.clock.advance(self.takes_ms)
        return b"value"

    def execute_all(self, commands: list[Any], _progress) -> list[object]:
        return [self.execute(command) for command in commands]


class Levels(ReadLevels):
    def __init__(self) -> None:
        self._clock = FakeClock(1000)
        self.core = self._core = FakeCore()  # type: ignore[assignment]
        self.store = FakeStore(self._clock)  # type: ignore[assignment]
        self._reads = Reads(1000)
        self._read_group_commit = GroupCommit()
        self._follower_reads = FollowerReads(1000)
        self._wake = lambda: None
        self._read_turns = ReadTurns(None, self._wake)
        self.stopped = None


def test_a_read_under_a_lease_is_answered_at_once() -> None:
    replica, completion = Levels(), TestSlot()
    replica.core.lease_end_ms = 1001
    replica.read_leased([GET, GET], completion)
    assert completion.answer == [b"value", b"value"]


def test_a_read_that_outlives_the_lease_is_executed_once_and_the_next_waits_for_a_round() -> None:
    replica, first, second = Levels(), TestSlot(), TestSlot()
    replica.core.lease_end_ms = 1100
    replica.store.takes_ms = 100  # type: ignore[attr-defined]
    replica.read_leased([GET], first)
    assert first.answer == [b"value"]
    assert not replica._reads.new
    replica.read_leased([GET], second)
    assert second.answers == []
    assert replica._reads.new
    assert replica._clock.now_ms() == 1100


@pytest.mark.parametrize("lacks", ["has_own_noop", "applied"])
def test_a_lease_is_of_no_use_to_a_store_that_may_lack_something(lacks: str) -> None:
    replica, completion = Levels(), TestSlot()
    replica.core.lease_end_ms = 5000
    if lacks == "applied":
        replica.core.commit_index = 8
    else:
        replica.core.has_own_noop = False
    replica.read_leased([GET], completion)
    assert completion.answers == []
    assert replica._reads.new


def test_a_bounded_read_is_refused_with_the_age_that_it_may_have() -> None:
    replica = Levels()
    replica.core.stale_ms = 30
    assert replica.read_local(GET, 30, Index(0)) == b"value"
    assert replica.read_local(GET, 29, Index(0)) == ErrorReply("NOTAPPLIED stale 30")
    replica.core.stale_ms = None
    assert replica.read_local(GET, 29, Index(0)) == ErrorReply("NOTAPPLIED stale unknown")
    assert replica.read_local(GET, None, Index(0)) == b"value"


def test_a_read_below_its_floor_is_refused() -> None:
    replica = Levels()
    assert replica.read_local(GET, None, Index(7)) == b"value"
    assert replica.read_local(GET, None, Index(8)) == ErrorReply("NOTAPPLIED behind the token")


def test_a_follower_that_is_behind_leaves_reads_to_the_leader() -> None:
    replica = Levels()
    assert replica.can_read_by_index
    replica.core.stale_ms = 1001
    assert not replica.can_read_by_index
    replica.core.stale_ms = None
    assert not replica.can_read_by_index
    replica.core.stale_ms, replica.core.can_ask = 0, False
    assert not replica.can_read_by_index


def test_a_token_names_term_and_index() -> None:
    replica, completion = Levels(), TestSlot()
    replica.take_token(completion, ask=False)
    assert completion.answer == [b"3/7"]


def test_a_leader_asks_a_quorum_for_a_token_of_what_others_answered() -> None:
    """A new leader may not yet have applied everything that its predecessor acknowledged."""
    replica, completion = Levels(), TestSlot()
    replica.take_token(completion, ask=True)
    assert completion.answers == []
    assert replica._reads.new


def test_a_follower_asks_the_leader_for_a_token_of_what_others_answered() -> None:
    replica, completion = Levels(), TestSlot()
    replica.core.is_leader = replica.core.serves = False
    replica.take_token(completion, ask=True)
    assert completion.answers == []
    ready = Ready(sequence=WriteSequence(0))
    replica._follower_reads.turn(ready, Index(7), 0, replica._execute)
    assert completion.answer == NOT_LEADER


def test_a_token_of_another_history_is_refused() -> None:
    replica, completion = Levels(), TestSlot()
    replica.await_token(Term(2), Index(7), completion)
    assert completion.answer == [ErrorReply("ERR token 2/7 is not in this cluster's log")]


def test_a_node_that_has_stopped_waits_for_nothing() -> None:
    replica = Levels()
    replica.stopped = object()  # type: ignore[assignment]
    token, read = TestSlot(), TestSlot()
    replica.await_token(Term(3), Index(7), token)
    replica.read_by_index([GET], read)
    assert token.answer == read.answer == SHUTTING_DOWN
