"""A run of the lab that is led by whoever looks at its page.

Owns the order of things: hands break what they like while no scenario runs; a scenario
mends that first, and goes on when it is told to; the verdict may be asked for at any time,
and always comes at the end. What a visitor wishes is taken at once or refused with a
reason, and carried out by `lead`.

Not thread-safe: belongs to one event loop. Users: cli.lab, lab.site.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
from collections.abc import Sequence

from raftkv.errors import RaftKvError
from raftkv.lab.checker import Check
from raftkv.lab.load import now_us
from raftkv.lab.manual_faults import Hands, RefusedError
from raftkv.lab.narration import Book
from raftkv.lab.run import LabFailedError, LabRun
from raftkv.lab.scenarios import Scenario

_POLL_S = 0.05


class Mode(enum.Enum):
    """What goes on."""

    STARTING = "starting"
    FREE = "free"  # hands may break things
    SCENARIO = "scenario"  # the cluster does something, or is waited for
    HELD = "held"  # a scenario hurts until somebody goes on
    JUDGING = "judging"
    FAILED = "failed"
    ENDED = "ended"


class GuidedRun(LabRun):
    """A run in which something hurts until somebody goes on.

    Attributes:
        is_held: Whether that is waited for.
    """

    is_held = False
    # Fewer writes than in the terminal, and perhaps over a slow leader.
    silence_us = 350_000

    @property
    def is_whole(self) -> bool:
        """Whether every node has the log of one leader, and writes are acknowledged."""
        silent_us = now_us() - self.load.last_acknowledged_us
        return self.cluster.is_whole and silent_us < self.silence_us

    def go_on(self) -> None:
        """Let it hurt no longer."""
        self.is_held = False

    async def hold(self) -> None:
        """Let it hurt until somebody goes on, or the run is to end.

        Raises:
            LabFailedError: A node ended by itself.
        """
        self.is_held = True
        while self.is_held and not self.is_ending:
            if self.cluster.failure:
                raise LabFailedError(self.cluster.failure)
            await asyncio.sleep(_POLL_S)
        self.is_held = False


class Guide:
    """What visitors may do, and when.

    Args:
        run: Not begun.
        hands: Break things.
        book: The story.
        scenarios: Those that `go_on` leads through.

    Attributes:
        hands: As above.
        failure: Why the run cannot go on; empty while it can.
        checks: Of the last verdict; empty before it.
        scenario: The newest one; None before the first.
    """

    def __init__(
        self, run: GuidedRun, hands: Hands, book: Book, scenarios: Sequence[Scenario]
    ) -> None:
        self.hands = hands
        self.scenarios = list(scenarios)
        self.failure = ""
        self.checks: list[Check] = []
        self.scenario: Scenario | None = None
        self._run = run
        self._book = book
        self._mode = Mode.STARTING
        self._wished: Scenario | None = None
        self._is_verdict_wished = False
        self._is_hurt = False

    @property
    def mode(self) -> Mode:
        """What goes on."""
        return Mode.HELD if self._run.is_held else self._mode

    @property
    def following(self) -> Scenario | None:
        """The scenario that comes next; None after the last."""
        place = 0 if self.scenario is None else self.scenarios.index(self.scenario) + 1
        return self.scenarios[place] if place < len(self.scenarios) else None

    # --------------------------------------------------------------------- wishes

    def check_hands(self) -> Hands:
        """Return the hands, if they may break and mend something now.

        Raises:
            RefusedError: They may not.
        """
        self._check_free()
        return self.hands

    def go_on(self, name: str = "") -> None:
        """Let the scenario that hurts go on, or begin one.

        Args:
            name: Of the one to begin; else the next in order.

        Raises:
            RefusedError: The lab is at something, or there is no such scenario.
        """
        if self._run.is_held and not name:
            self._run.go_on()
            return
        self._check_free()
        wished = self.following
        if name:
            wished = next((one for one in self.scenarios if one.name == name), None)
        if wished is None:
            raise RefusedError("there is no such scenario" if name else "that was the last one")
        self._wished = wished

    def judge(self) -> None:
        """Ask for the verdict.

        Raises:
            RefusedError: The lab is at something.
        """
        self._check_free()
        self._is_verdict_wished = True

    def _check_free(self) -> None:
        if self._mode is not Mode.FREE or self._wished or self._is_verdict_wished:
            raise RefusedError(_REASONS.get(self.mode, "wait until that is done"))

    # ------------------------------------------------------------------------ run

    async def lead(self, clients: int) -> list[Check]:
        """Do what visitors wish until the run is to end; return the last verdict.

        Raises:
            LabFailedError: The cluster did not do what it must.
            RequestError: A node did not answer in the end.
        """
        try:
            await self._run.begin(clients)
            while not (self._run.is_ending or self._is_broken):
                self._mode = Mode.FREE
                await self._wait_for_wish()
                await self._carry_out()
            if not self._is_broken:
                self._mend()
                await self._judge()
        except RaftKvError as error:
            await self._fail(f"the cluster failed: {error}", str(error))
            raise
        if self._is_broken:
            await self._fail("nothing more is done to a cluster that broke a promise", "")
        else:
            self._mode = Mode.ENDED
        return self.checks

    @property
    def _is_broken(self) -> bool:
        return not all(check.holds for check in self.checks)

    async def _fail(self, text: str, failure: str) -> None:
        """Change nothing more; whoever looks may read, and save the run, until it is to end."""
        self.failure = failure
        self._mode = Mode.FAILED
        self._book.tell("stop", text)
        self.hands.let_go()
        while not self._run.is_ending:
            await asyncio.sleep(_POLL_S)

    async def _carry_out(self) -> None:
        """Do what was wished for, with a cluster that is whole."""
        self._mode = Mode.SCENARIO
        self._mend()
        if self._wished is not None:
            await self._perform(self._wished)
        elif self._is_verdict_wished:
            await self._judge()
            self._run.load.start()
        self._wished, self._is_verdict_wished = None, False

    async def _wait_for_wish(self) -> None:
        """Wait for one. While something is broken by hand, tell what the clients feel of it."""
        async with contextlib.AsyncExitStack() as watched:
            is_watched = False
            while not (self._run.is_ending or self._wished or self._is_verdict_wished):
                if self._run.cluster.failure:
                    raise LabFailedError(self._run.cluster.failure)
                self._is_hurt = self._is_hurt or bool(self.hands.held)
                if self._is_hurt and not is_watched:
                    is_watched = True
                    await watched.enter_async_context(self._run.flow_watched())
                if self._is_hurt and not self.hands.held and self._run.is_whole:
                    self._is_hurt = is_watched = False
                    # Whoever watches tells first that writes go on.
                    await asyncio.sleep(_POLL_S)
                    await watched.aclose()
                    self._run.tell_whole()
                await asyncio.sleep(_POLL_S)

    def _mend(self) -> None:
        self.hands.let_go()
        self._is_hurt = False

    async def _perform(self, scenario: Scenario) -> None:
        self.scenario = scenario
        await self._run.wait_until_whole()
        number = self.scenarios.index(scenario) + 1
        await self._run.perform(number, len(self.scenarios), scenario)

    async def _judge(self) -> None:
        self._mode = Mode.JUDGING
        await self._run.wait_until_whole()
        self.checks = await self._run.judge()
        self._book.judged(self.checks)


_REASONS = {
    Mode.STARTING: "the cluster is still starting",
    Mode.SCENARIO: "a scenario runs: wait until it is done",
    Mode.HELD: "a scenario runs: go on with it first",
    Mode.JUDGING: "everything is being compared: wait for the verdict",
    Mode.FAILED: "the cluster failed, so nothing more can be done to it",
    Mode.ENDED: "the lab has ended",
}
