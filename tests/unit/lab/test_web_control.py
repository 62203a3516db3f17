"""Who leads a lab from its page, and what he may wish when."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.cli.commands.local.lab_view import JsonView
from raftkv.lab.checker import Check
from raftkv.lab.manual_faults import RefusedError
from raftkv.lab.narration import Narration
from raftkv.lab.run import LabFailedError
from raftkv.lab.scenarios import SCENARIOS
from raftkv.lab.web_control import InteractiveRun, Mode, WebControl
from tests.support.waiting import until

CHOSEN = [SCENARIOS["kill-leader"], SCENARIOS["partition"]]


class FakeRun:
    """Notes what it is told to do, and does nothing."""

    def __init__(self) -> None:
        self.done: list[str] = []
        self.is_ending = False
        self.is_held = False
        self.problems: tuple[str, ...] = ()
        self.is_healthy = True
        self.cluster = SimpleNamespace(failure="")
        self.load = SimpleNamespace(start=lambda: self.done.append("load"))

    async def begin(self, clients: int) -> None:
        self.done.append(f"begin {clients}")

    async def wait_until_healthy(self) -> None:
        pass

    def report_healthy(self) -> None:
        self.done.append("whole")

    @asynccontextmanager
    async def watch_outages(self) -> Any:
        self.done.append("watch")
        yield

    async def perform(self, number: int, count: int, scenario: Any) -> None:
        self.is_held = True
        while self.is_held and not self.is_ending:
            await asyncio.sleep(0)
        self.is_held = False
        self.done.append(f"{number} of {count}: {scenario.name}")

    def advance(self) -> None:
        self.is_held = False

    async def run_checks(self) -> list[Check]:
        self.done.append("judge")
        return [Check("nothing is lost", self.problems)]


class FakeHands:
    def __init__(self) -> None:
        self.held: list[str] = []

    def revert_all(self) -> None:
        self.held = []


class Visit:
    def __init__(self) -> None:
        self.run: Any = FakeRun()
        self.manual_faults: Any = FakeHands()
        self.control = WebControl(self.run, self.manual_faults, Narration(JsonView()), CHOSEN)

    async def until_mode(self, mode: Mode) -> None:
        await until(lambda: self.control.mode is mode, limit_s=20)


def visit(body: Callable[[Visit], Awaitable[None]]) -> Visit:
    async def main() -> Visit:
        visit = Visit()
        leading = asyncio.create_task(visit.control.lead(4))
        try:
            await body(visit)
        finally:
            visit.run.is_ending = True
            await asyncio.gather(leading, return_exceptions=True)
        return visit

    return asyncio.run(main())


def test_next_leads_through_the_scenarios_and_the_verdict_ends_it() -> None:
    async def body(visit: Visit) -> None:
        control = visit.control
        await visit.until_mode(Mode.FREE)
        for _ in CHOSEN:
            control.advance()
            await visit.until_mode(Mode.HELD)
            with pytest.raises(RefusedError, match="press Next to continue it"):
                control.require_manual_faults()
            with pytest.raises(RefusedError):
                control.advance("partition")
            control.advance()
            await visit.until_mode(Mode.FREE)
        assert control.following is None
        with pytest.raises(RefusedError, match="no scenarios are left"):
            control.advance()
        with pytest.raises(RefusedError, match="unknown scenario"):
            control.advance("drop-table")

    ended = visit(body)
    assert ended.run.done == [
        "begin 4", "1 of 2: kill-leader", "2 of 2: partition", "judge",
    ]  # fmt: skip
    assert ended.control.mode is Mode.ENDED


def test_a_verdict_in_between_lets_the_clients_go_on() -> None:
    async def body(visit: Visit) -> None:
        await visit.until_mode(Mode.FREE)
        visit.control.run_checks()
        with pytest.raises(RefusedError):
            visit.control.run_checks()
        await until(lambda: "load" in visit.run.done, limit_s=20)
        assert visit.control.checks
        await visit.until_mode(Mode.FREE)

    assert visit(body).run.done == ["begin 4", "judge", "load", "judge"]


def test_manual_faults_are_reverted_before_a_scenario_and_recovery_is_reported() -> None:
    async def body(visit: Visit) -> None:
        await visit.until_mode(Mode.FREE)
        visit.control.require_manual_faults().held.append(("kill", "n1"))
        await until(lambda: "watch" in visit.run.done, limit_s=20)
        visit.manual_faults.held.clear()
        await until(lambda: "whole" in visit.run.done, limit_s=20)
        visit.control.require_manual_faults().held.append(("kill", "n2"))
        visit.control.advance()
        await visit.until_mode(Mode.HELD)
        assert not visit.manual_faults.held

    assert visit(body).run.done.count("whole") == 1


def test_a_cluster_that_failed_stays_on_the_page_until_somebody_ends_the_lab() -> None:
    async def main() -> None:
        visit = Visit()
        leading = asyncio.create_task(visit.control.lead(4))
        await visit.until_mode(Mode.FREE)
        visit.run.cluster.failure = "n1 ended by itself"
        await visit.until_mode(Mode.FAILED)
        assert visit.control.failure == "n1 ended by itself"
        assert not leading.done()
        with pytest.raises(RefusedError, match="failed"):
            visit.control.require_manual_faults()
        visit.run.is_ending = True
        with pytest.raises(LabFailedError):
            await leading

    asyncio.run(main())


def test_a_broken_promise_ends_the_run_and_is_told_in_the_terminal_too() -> None:
    async def main() -> None:
        visit = Visit()
        leading = asyncio.create_task(visit.control.lead(4))
        await visit.until_mode(Mode.FREE)
        visit.run.problems = ("one is",)
        visit.control.run_checks()
        await visit.until_mode(Mode.FAILED)
        visit.run.is_ending = True
        assert [check.problems for check in await leading] == [("one is",)]

    asyncio.run(main())


def test_a_fault_is_held_until_the_run_advances_ends_or_fails() -> None:
    async def main() -> None:
        cluster: Any = SimpleNamespace(failure="")
        load: Any = None
        source: Any = None
        run = InteractiveRun(cluster, load, JsonView(), source=source, hold_s=0.0)
        for end in (run.advance, lambda: setattr(run, "is_ending", True)):
            holding = asyncio.create_task(run.hold())
            while not run.is_held:
                await asyncio.sleep(0)
            end()
            await asyncio.wait_for(holding, 20)
        run.is_ending = False
        cluster.failure = "n1 ended by itself"
        with pytest.raises(LabFailedError):
            await run.hold()

    asyncio.run(main())
