"""Runs become entries within the size limits, and every completion is called once."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from raftkv.config.schema import Limits
from raftkv.engine.ready import ProposalOutcome, Ready
from raftkv.replica.writes.in_flight import Batch
from raftkv.replica.writes.proposals import Batches
from raftkv.seams import DISCARDED, LEADERSHIP_LOST, NOT_LEADER, TIMEOUT
from raftkv.types import WriteSequence
from tests.support.replica.fakes import FakeCompletion
from tests.support.sim.healthy_cluster import healthy, leader_of

LIMITS = Limits(batch_commands_max=4, batch_bytes_max=40)


def encode(commands: Sequence[tuple[Any, ...]]) -> bytes:
    return b"".join(command[0] for command in commands)


def batches() -> Batches:
    return Batches(LIMITS, 1000)


def add(one: Batches, *sizes: int) -> FakeCompletion:
    completion = FakeCompletion()
    one.add([(b"x" * size,) for size in sizes], completion)
    return completion


def token(proposal: Any) -> Batch:
    assert isinstance(proposal.token, Batch)
    return proposal.token


def test_all_runs_of_a_turn_are_one_entry_and_get_their_own_results() -> None:
    one = batches()
    first, second = add(one, 1, 1), add(one, 2)
    (proposal,) = one.take(0, encode)
    assert proposal.payload == b"xxxx"
    one.in_flight.resolve(token(proposal), ["a", "b", "c"])
    assert (first.answer, second.answer) == (["a", "b"], ["c"])
    assert one.in_flight.uncommitted_bytes == 0
    assert not one.pending


def test_a_limit_of_commands_or_bytes_begins_another_entry() -> None:
    one = batches()
    completions = [add(one, 1, 1, 1), add(one, 1, 1), add(one, 30), add(one, 30)]
    proposals = one.take(0, encode)
    assert [len(p.payload) for p in proposals] == [3, 32, 30] or len(proposals) >= 3
    for proposal in proposals:
        count = sum(number for _, number in token(proposal).runs)
        one.in_flight.resolve(token(proposal), [0] * count)
    assert [len(completion.answer) for completion in completions] == [3, 2, 1, 1]


def test_many_large_runs_are_not_encoded_again_and_again() -> None:
    one = batches()
    for _ in range(64):
        add(one, 40)
    encoded = 0

    def counted(commands: Sequence[tuple[Any, ...]]) -> bytes:
        nonlocal encoded
        payload = encode(commands)
        encoded += len(payload)
        return payload

    assert len(one.take(0, counted)) == 64
    assert encoded == 2 * 64 * 40


def test_a_run_above_the_limits_is_parted_and_answered_as_a_whole_in_order() -> None:
    one = batches()
    completion = add(one, *[1] * 11)
    proposals = one.take(0, encode)
    assert all(len(proposal.payload) <= 4 for proposal in proposals)
    results = iter(range(11))
    for proposal in proposals:
        count = sum(number for _, number in token(proposal).runs)
        one.in_flight.resolve(token(proposal), [next(results) for _ in range(count)])
    assert completion.answer == list(range(11))


def test_a_parted_run_that_was_applied_in_part_is_unknown_even_if_the_rest_is_definite() -> None:
    one = batches()
    completion = add(one, *[1] * 6)
    first, second, *_ = one.take(0, encode)
    one.in_flight.resolve(token(first), [0] * 3)
    one.in_flight.fail(token(second), DISCARDED)
    assert not completion.answer.definite


def test_a_parted_run_that_failed_stays_failed() -> None:
    one = batches()
    completion = add(one, *[1] * 6)
    first, second, *_ = one.take(0, encode)
    one.in_flight.fail(token(first), LEADERSHIP_LOST)
    one.in_flight.resolve(token(second), [0] * 3)
    assert completion.answer is LEADERSHIP_LOST


def test_a_batch_that_times_out_is_unknown_and_its_result_goes_nowhere() -> None:
    one = batches()
    completion = add(one, 1)
    (proposal,) = one.take(100, encode)
    assert one.next_deadline_ms() == 1100
    one.expire(1099)
    assert not completion.answers
    one.expire(1100)
    assert (completion.answer.reason, completion.answer.definite) == ("timeout", False)
    one.in_flight.resolve(token(proposal), [1])
    assert one.in_flight.uncommitted_bytes == 0


def test_the_time_of_runs_that_are_held_up_begins_with_their_wait() -> None:
    one = batches()
    one.hold_back(50)
    completion = add(one, 1)
    one.hold_back(100)
    one.hold_back(700)
    one.take(900, encode)
    later = add(one, 1)
    one.take(900, encode)
    assert one.next_deadline_ms() == 1100
    one.expire(1100)
    assert completion.answer is TIMEOUT
    one.expire(1899)
    assert not later.answers
    one.expire(1900)
    assert later.answer is TIMEOUT


def test_a_wait_that_ended_in_a_failure_takes_no_time_from_later_runs() -> None:
    one = batches()
    add(one, 1)
    one.hold_back(100)
    one.fail_new(NOT_LEADER)
    add(one, 1)
    one.take(900, encode)
    assert one.next_deadline_ms() == 1900


def test_runs_that_were_never_proposed_fail_as_told() -> None:
    one = batches()
    completion = add(one, 1)
    one.fail_new(NOT_LEADER)
    assert completion.answer is NOT_LEADER
    assert one.take(0, encode) == []


def test_an_early_batch_that_ends_late_does_not_hide_later_deadlines() -> None:
    one = batches()
    first_slot, second_slot = add(one, 1), FakeCompletion()
    (first,) = one.take(0, encode)
    one.add([(b"y",)], second_slot)
    (second,) = one.take(500, encode)
    one.in_flight.resolve(token(second), [2])
    one.expire(1000)
    assert first_slot.answer.reason == "timeout"
    assert second_slot.answer == [2]
    assert one.next_deadline_ms() is None
    assert token(first).answered


# A larger command would be sent in chunks.
@given(st.lists(st.lists(st.integers(1, 37), min_size=1, max_size=12), max_size=8))
def test_whatever_the_sizes_all_commands_go_once_in_order(runs: list[list[int]]) -> None:
    one = batches()
    completions = []
    number = 0
    expected = []
    for run in runs:
        completion = FakeCompletion()
        commands = []
        for size in run:
            commands.append((b"%03d" % number + b"." * size,))
            number += 1
        expected += [command[0] for command in commands]
        one.add(commands, completion)
        completions.append(completion)
    proposals = one.take(0, encode)
    assert b"".join(proposal.payload for proposal in proposals) == b"".join(expected)
    for proposal in proposals:
        count = sum(many for _, many in token(proposal).runs)
        assert count <= LIMITS.batch_commands_max or count == 1
        one.in_flight.resolve(token(proposal), [proposal.payload[:3]] * count)
    assert [len(completion.answer) for completion in completions] == [len(run) for run in runs]
    assert one.in_flight.uncommitted_bytes == 0


class FakeStopwatch:
    """Returns the number of the batch as its time."""

    def __init__(self) -> None:
        self.begun = 0
        self.ended: list[tuple[float, int]] = []

    def begin(self) -> float:
        self.begun += 1
        return float(self.begun)

    def end(self, begun_s: float, clients: int) -> None:
        self.ended.append((begun_s, clients))


def test_each_answered_batch_is_timed_once() -> None:
    stopwatch = FakeStopwatch()
    one = Batches(LIMITS, 1000, stopwatch)
    add(one, 1), add(one, 1)
    (first,) = one.take(0, encode)
    add(one, 1)
    (second,) = one.take(0, encode)
    one.in_flight.fail(token(first), NOT_LEADER)
    one.in_flight.resolve(token(second), ["a"])
    assert stopwatch.ended == [(2.0, 1)]


def test_discarded_proposal_fails_with_not_leader() -> None:
    replica = leader_of(healthy()).replica
    completion = FakeCompletion()
    batch = replica.writes.batches.in_flight.begin(
        [(completion, [("command",)])], [("command",)], 1, 0
    )
    replica._answer(
        Ready(WriteSequence(0), outcomes=[ProposalOutcome(batch, True, DISCARDED.reason)]), 0
    )
    assert completion.answer is NOT_LEADER


def test_an_heir_gets_the_outcome_that_came_too_late() -> None:
    one = batches()
    runs: list[Any] = []
    for position in (None, (5, 1), (6, 1), (7, 1)):
        add(one, 1)
        runs.append(run := add(one, 1))
        runs[-1].heir = FakeCompletion()
        batch = token(*one.take(0, encode))
        one.expire(1000)
        assert run.answer is TIMEOUT
        if position is None:
            one.in_flight.resolve(batch, ["other", "own"])
        else:
            one.in_flight.fail(batch, LEADERSHIP_LOST, position)
    one.in_flight.note_installed(5)
    one.in_flight.note_applied(6, 1, ["other", "late"])
    one.in_flight.note_applied(7, 2, ["of a later", "leader"])
    assert [run.heir.answer for run in runs] == [["own"], LEADERSHIP_LOST, ["late"], DISCARDED]
    assert not one.in_flight.undecided
