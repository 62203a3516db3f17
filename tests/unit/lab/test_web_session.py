"""Who leads a lab from its page, and what he may wish when."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.cli.commands.lab_view import JsonView
from raftkv.lab.checker import Check
from raftkv.lab.manual_faults import RefusedError
from raftkv.lab.narration import Book
from raftkv.lab.run import LabFailedError
from raftkv.lab.scenarios import SCENARIOS
from raftkv.lab.web_session import Guide, GuidedRun, Mode

CHOSEN = [SCENARIOS["kill-leader"], SCENARIOS["partition"]]


class FakeRun:
    """Notes what it is told to do, and does nothing."""

    def __init__(self) -> None:
        self.done: list[str] = []
        self.is_ending = False
        self.is_held = False
        self.problems: tuple[str, ...] = ()
        self.is_whole = True
        self.cluster = SimpleNamespace(failure="")
        self.load = SimpleNamespace(start=lambda: self.done.append("load"))

    async def begin(self, clients: int) -> None:
        self.done.append(f"begin {clients}")

    async def wait_until_whole(self) -> None:
        pass

    def tell_whole(self) -> None:
        self.done.append("whole")

    @asynccontextmanager
    async def flow_watched(self) -> Any:
        self.done.append("watch")
        yield

    async def perform(self, number: int, count: int, scenario: Any) -> None:
        self.is_held = True
        while self.is_held and not self.is_ending:
            await asyncio.sleep(0)
        self.is_held = False
        self.done.append(f"{number} of {count}: {scenario.name}")

    def go_on(self) -> None:
        self.is_held = False

    async def judge(self) -> list[Check]:
        self.done.append("judge")
        return [Check("nothing is lost", self.problems)]


class FakeHands:
    def __init__(self) -> None:
        self.held: list[str] = []

    def let_go(self) -> None:
        self.held = []


class Visit:
    def __init__(self) -> None:
        self.run: Any = FakeRun()
        self.hands: Any = FakeHands()
        self.guide = Guide(self.run, self.hands, Book(JsonView()), CHOSEN)

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(20):
            while not condition():
                await asyncio.sleep(0.001)

    async def until_mode(self, mode: Mode) -> None:
        await self.until(lambda: self.guide.mode is mode)


def visit(body: Callable[[Visit], Awaitable[None]]) -> Visit:
    async def main() -> Visit:
        visit = Visit()
        leading = asyncio.create_task(visit.guide.lead(4))
        try:
            await body(visit)
        finally:
            visit.run.is_ending = True
            await asyncio.gather(leading, return_exceptions=True)
        return visit

    return asyncio.run(main())


def test_next_leads_through_the_scenarios_and_the_verdict_ends_it() -> None:
    async def body(visit: Visit) -> None:
        guide = visit.guide
        await visit.until_mode(Mode.FREE)
        for _ in CHOSEN:
            guide.go_on()
            await visit.until_mode(Mode.HELD)
            with pytest.raises(RefusedError, match="go on with it first"):
                guide.check_hands()
            with pytest.raises(RefusedError):
                guide.go_on("partition")
            guide.go_on()
            await visit.until_mode(Mode.FREE)
        assert guide.following is None
        with pytest.raises(RefusedError, match="the last one"):
            guide.go_on()
        with pytest.raises(RefusedError, match="no such scenario"):
            guide.go_on("drop-table")

    ended = visit(body)
    assert ended.run.done == [
        "begin 4", "1 of 2: kill-leader", "2 of 2: partition", "judge",
    ]  # fmt: skip
    assert ended.guide.mode is Mode.ENDED


def test_a_verdict_in_between_lets_the_clients_go_on() -> None:
    async def body(visit: Visit) -> None:
        await visit.until_mode(Mode.FREE)
        visit.guide.judge()
        with pytest.raises(RefusedError):
            visit.guide.judge()
        await visit.until(lambda: "load" in visit.run.done)
        assert visit.guide.checks
        await visit.until_mode(Mode.FREE)

    assert visit(body).run.done == ["begin 4", "judge", "load", "judge"]


def test_what_hands_broke_is_mended_before_a_scenario_and_its_end_is_told() -> None:
    async def body(visit: Visit) -> None:
        await visit.until_mode(Mode.FREE)
        visit.guide.check_hands().held.append(("kill", "n1"))
        await visit.until(lambda: "watch" in visit.run.done)
        visit.hands.held.clear()
        await visit.until(lambda: "whole" in visit.run.done)
        visit.guide.check_hands().held.append(("kill", "n2"))
        visit.guide.go_on()
        await visit.until_mode(Mode.HELD)
        assert not visit.hands.held

    assert visit(body).run.done.count("whole") == 1


def test_a_cluster_that_failed_stays_on_the_page_until_somebody_ends_the_lab() -> None:
    async def main() -> None:
        visit = Visit()
        leading = asyncio.create_task(visit.guide.lead(4))
        await visit.until_mode(Mode.FREE)
        visit.run.cluster.failure = "n1 ended by itself"
        await visit.until_mode(Mode.FAILED)
        assert visit.guide.failure == "n1 ended by itself"
        assert not leading.done()
        with pytest.raises(RefusedError, match="failed"):
            visit.guide.check_hands()
        visit.run.is_ending = True
        with pytest.raises(LabFailedError):
            await leading

    asyncio.run(main())


def test_a_broken_promise_ends_the_run_and_is_told_in_the_terminal_too() -> None:
    async def main() -> None:
        visit = Visit()
        leading = asyncio.create_task(visit.guide.lead(4))
        await visit.until_mode(Mode.FREE)
        visit.run.problems = ("one is",)
        visit.guide.judge()
        await visit.until_mode(Mode.FAILED)
        visit.run.is_ending = True
        assert [check.problems for check in await leading] == [("one is",)]

    asyncio.run(main())


def test_something_hurts_until_somebody_goes_on() -> None:
    async def main() -> None:
        cluster: Any = SimpleNamespace(failure="")
        load: Any = None
        source: Any = None
        run = GuidedRun(cluster, load, JsonView(), source=source, hold_s=0.0)
        for end in (run.go_on, lambda: setattr(run, "is_ending", True)):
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
