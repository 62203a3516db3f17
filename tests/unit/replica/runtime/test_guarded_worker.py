"""An exception in a job's callback stops the node; everything else is passed through."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.replica.context import GuardedWorker
from tests.support.replica.fakes import StepWorker


def guarded() -> tuple[GuardedWorker, StepWorker, list[BaseException]]:
    worker = StepWorker()
    failures: list[BaseException] = []
    return GuardedWorker(worker, failures.append), worker, failures


def test_a_job_and_its_report_are_handed_on() -> None:
    one, worker, failures = guarded()
    outcomes: list[Any] = []
    one.submit(lambda: "done", outcomes.append)
    assert outcomes == []
    worker.run_all()
    assert (outcomes, failures) == (["done"], [])


def test_an_error_of_a_job_is_a_value() -> None:
    one, worker, failures = guarded()
    outcomes: list[Any] = []
    one.submit(lambda: 1 // 0, outcomes.append)
    worker.run_all()
    assert isinstance(outcomes[0], ZeroDivisionError)
    assert failures == []


@pytest.mark.parametrize("error", [MemoryError("none left"), OSError(12, "x"), KeyError("x")])
def test_an_error_of_a_report_stops_the_node(error: Exception) -> None:
    one, worker, failures = guarded()

    def done(_: object) -> None:
        raise error

    one.submit(lambda: None, done)
    worker.run_all()
    assert failures == [error]


def test_system_exit_propagates_without_a_node_failure() -> None:
    one, worker, failures = guarded()

    def done(_: object) -> None:
        raise SystemExit

    one.submit(lambda: None, done)
    with pytest.raises(SystemExit):
        worker.run_all()
    assert failures == []
