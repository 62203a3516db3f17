"""Reads that wait for the leader's read index, and requests that wait for a token."""

from __future__ import annotations

from raftkv.engine.ready import ReadsReady, Ready
from raftkv.replica.reads.follower_reads import BEHIND, FollowerReads
from raftkv.replica.reads.linearizable import Read
from raftkv.seams import NOT_LEADER, READ_TIMEOUT, SHUTTING_DOWN
from raftkv.types import Index, WriteSequence
from tests.support.replica.fakes import FakeCompletion


def ready(**fields: object) -> Ready:
    return Ready(sequence=WriteSequence(1), **fields)  # type: ignore[arg-type]


class Store:
    """Executes the reads that it is given."""

    def __init__(self) -> None:
        self.reads = FollowerReads(1000)
        self.applied = 0

    def add(self) -> FakeCompletion:
        completion = FakeCompletion()
        self.reads.add(Read([(1, b"key")], completion, sliced=False))
        return completion

    def turn(self, now_ms: int = 0, **fields: object) -> None:
        self.reads.turn(
            ready(**fields),
            Index(self.applied),
            now_ms,
            lambda round_: [read.completion.resolve(["x"]) for read in round_.reads],
        )


def test_all_reads_of_a_turn_share_a_ticket_and_wait_for_the_index() -> None:
    store = Store()
    completions = [store.add(), store.add()]
    assert store.reads.has_new
    store.turn(asked=3)
    assert not store.reads.has_new
    store.turn(index_answers=[ReadsReady(3, Index(5))])
    assert [completion.answers for completion in completions] == [[], []]
    store.applied = 5
    store.turn()
    assert [completion.answer for completion in completions] == [["x"], ["x"]]
    assert not store.reads.active


def test_an_answer_to_an_earlier_question_serves_nothing_later() -> None:
    store = Store()
    store.add()
    store.turn(asked=3)
    later = store.add()
    store.turn(asked=4, index_answers=[ReadsReady(3, Index(0))])
    assert later.answers == []


def test_without_anybody_to_ask_or_with_another_leader_reads_fail_definitely() -> None:
    for fields in ({"asked": 0}, {"asked": 1, "leader_changed": True}):
        store = Store()
        completion = store.add()
        store.turn(**fields)
        assert completion.answer == NOT_LEADER
    store = Store()
    completion = store.add()
    store.turn(asked=1)
    store.turn(asks_failed=True)
    assert completion.answer == NOT_LEADER


def test_a_question_that_is_not_answered_ends_with_its_deadline() -> None:
    store = Store()
    completion = store.add()
    store.turn(asked=1)
    assert store.reads.next_deadline_ms() == 1000
    store.turn(now_ms=1000)
    assert completion.answer == READ_TIMEOUT
    assert store.reads.next_deadline_ms() is None


def test_wait_for_a_token_succeeds_or_times_out() -> None:
    store = Store()
    near, far = FakeCompletion(), FakeCompletion()
    store.reads.await_applied(Index(9), 0, far)
    store.reads.await_applied(Index(2), 10, near)
    assert store.reads.next_deadline_ms() == 1000
    store.applied = 2
    store.turn(now_ms=20)
    assert near.answer == ["OK"]
    assert store.reads.active
    store.turn(now_ms=1000)
    assert far.answer == BEHIND
    assert BEHIND.definite
    assert not store.reads.active


def test_close_fails_pending_reads_and_token_waits() -> None:
    store = Store()
    read, token = store.add(), FakeCompletion()
    store.reads.await_applied(Index(9), 0, token)
    store.reads.close(SHUTTING_DOWN)
    assert read.answer == token.answer == SHUTTING_DOWN
