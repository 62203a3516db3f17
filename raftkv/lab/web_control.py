"""A lab run controlled from the web page.

The user can inject faults while no scenario is running. A scenario first reverts those faults, and
pauses at each step until the user continues. The checks can be requested between scenarios and
always run at the end. An action is accepted or refused with a reason immediately; `lead` then runs
the accepted scenarios and checks.

Not thread-safe: use it from one event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
from collections.abc import Sequence

from raftkv.errors import RaftKvError
from raftkv.lab.checker import Check
from raftkv.lab.load import now_us
from raftkv.lab.manual_faults import ManualFaults, RefusedError
from raftkv.lab.narration import Narration
from raftkv.lab.run import LabFailedError, LabRun
from raftkv.lab.scenarios import Scenario

_POLL_S = 0.05


class Mode(enum.Enum):
    """What the lab is currently doing."""

    STARTING = "starting"
    FREE = "free"  # manual faults are allowed
    SCENARIO = "scenario"  # a scenario is running
    HELD = "held"  # a scenario's fault is active until the user continues
    JUDGING = "judging"
    FAILED = "failed"
    ENDED = "ended"


class InteractiveRun(LabRun):
    """A scenario runner in which each fault lasts until the user continues.

    Attributes:
        is_held: Whether the run is waiting for the user.
    """

    is_held = False
    # Higher than in the terminal: there are fewer writes, and the leader may be slowed.
    silence_us = 350_000

    @property
    def is_healthy(self) -> bool:
        """Whether all nodes have caught up with one leader and writes are acknowledged."""
        silent_us = now_us() - self.load.last_acknowledged_us
        return self.cluster.is_healthy and silent_us < self.silence_us

    def advance(self) -> None:
        """Continue a scenario that is waiting for the user."""
        self.is_held = False

    async def hold(self) -> None:
        """Wait until the user continues or the run is ending.

        Raises:
            LabFailedError: A node exited unexpectedly.
        """
        self.is_held = True
        while self.is_held and not self.is_ending:
            if self.cluster.failure:
                raise LabFailedError(self.cluster.failure)
            await asyncio.sleep(_POLL_S)
        self.is_held = False


class WebControl:
    """Decides which user actions are allowed, and executes them in order.

    Args:
        run: A run that has not started.
        manual_faults: The manual faults.
        narration: The narration.
        scenarios: The scenarios that `advance` steps through.

    Attributes:
        manual_faults: The manual faults.
        failure: Why the run cannot continue; empty while it can.
        checks: Results of the latest checks; empty before the first.
        scenario: The latest scenario; None before the first.
    """

    def __init__(
        self,
        run: InteractiveRun,
        manual_faults: ManualFaults,
        narration: Narration,
        scenarios: Sequence[Scenario],
    ) -> None:
        self.manual_faults = manual_faults
        self.scenarios = list(scenarios)
        self.failure = ""
        self.checks: list[Check] = []
        self.scenario: Scenario | None = None
        self._run = run
        self._narration = narration
        self._mode = Mode.STARTING
        self._requested: Scenario | None = None
        self._is_check_requested = False
        self._has_faults = False

    @property
    def mode(self) -> Mode:
        """What the lab is currently doing."""
        return Mode.HELD if self._run.is_held else self._mode

    @property
    def following(self) -> Scenario | None:
        """The next scenario; None after the last."""
        index = 0 if self.scenario is None else self.scenarios.index(self.scenario) + 1
        return self.scenarios[index] if index < len(self.scenarios) else None

    # -------------------------------------------------------------------- actions

    def require_manual_faults(self) -> ManualFaults:
        """Return the manual fault controller if the user may inject or revert faults now.

        Raises:
            RefusedError: The lab is busy.
        """
        self._check_free()
        return self.manual_faults

    def advance(self, name: str = "") -> None:
        """Continue the paused scenario, or start one.

        Args:
            name: Scenario to start; by default, the next in order.

        Raises:
            RefusedError: The lab is busy, or the scenario does not exist.
        """
        if self._run.is_held and not name:
            self._run.advance()
            return
        self._check_free()
        requested = self.following
        if name:
            requested = next((one for one in self.scenarios if one.name == name), None)
        if requested is None:
            raise RefusedError(f"unknown scenario {name!r}" if name else "no scenarios are left")
        self._requested = requested

    def run_checks(self) -> None:
        """Request the consistency checks.

        Raises:
            RefusedError: The lab is busy.
        """
        self._check_free()
        self._is_check_requested = True

    def _check_free(self) -> None:
        if self._mode is not Mode.FREE or self._requested or self._is_check_requested:
            raise RefusedError(_REASONS.get(self.mode, "the previous action is still running"))

    # ------------------------------------------------------------------------ run

    async def lead(self, clients: int) -> list[Check]:
        """Execute the user's requests until the lab ends; return the final check results.

        Raises:
            LabFailedError: The cluster misbehaved.
            RequestError: A node did not reply during the checks.
        """
        try:
            await self._run.begin(clients)
            while not (self._run.is_ending or self._is_broken):
                self._mode = Mode.FREE
                await self._wait_for_request()
                await self._execute_request()
            if not self._is_broken:
                self._revert_faults()
                await self._run_checks()
        except RaftKvError as error:
            await self._fail(f"the cluster failed: {error}", str(error))
            raise
        if self._is_broken:
            await self._fail("a check failed, so no more faults are injected", "")
        else:
            self._mode = Mode.ENDED
        return self.checks

    @property
    def _is_broken(self) -> bool:
        return not all(check.holds for check in self.checks)

    async def _fail(self, text: str, failure: str) -> None:
        """Reject further actions after a failure, but keep serving the page and the recording."""
        self.failure = failure
        self._mode = Mode.FAILED
        self._narration.report_event("stop", text)
        self.manual_faults.revert_all()
        while not self._run.is_ending:
            await asyncio.sleep(_POLL_S)

    async def _execute_request(self) -> None:
        """Revert manual faults, then run the requested scenario or checks."""
        self._mode = Mode.SCENARIO
        self._revert_faults()
        if self._requested is not None:
            await self._perform(self._requested)
        elif self._is_check_requested:
            await self._run_checks()
            self._run.load.start()
        self._requested, self._is_check_requested = None, False

    async def _wait_for_request(self) -> None:
        """Wait for a request, reporting write outages while manual faults are active."""
        async with contextlib.AsyncExitStack() as watched:
            is_watched = False
            while not (self._run.is_ending or self._requested or self._is_check_requested):
                if self._run.cluster.failure:
                    raise LabFailedError(self._run.cluster.failure)
                self._has_faults = self._has_faults or bool(self.manual_faults.held)
                if self._has_faults and not is_watched:
                    is_watched = True
                    await watched.enter_async_context(self._run.watch_outages())
                if self._has_faults and not self.manual_faults.held and self._run.is_healthy:
                    self._has_faults = is_watched = False
                    # Let the outage watcher report first that writes have resumed.
                    await asyncio.sleep(_POLL_S)
                    await watched.aclose()
                    self._run.report_healthy()
                await asyncio.sleep(_POLL_S)

    def _revert_faults(self) -> None:
        self.manual_faults.revert_all()
        self._has_faults = False

    async def _perform(self, scenario: Scenario) -> None:
        self.scenario = scenario
        await self._run.wait_until_healthy()
        number = self.scenarios.index(scenario) + 1
        await self._run.perform(number, len(self.scenarios), scenario)

    async def _run_checks(self) -> None:
        self._mode = Mode.JUDGING
        await self._run.wait_until_healthy()
        self.checks = await self._run.run_checks()
        self._narration.record_checks(self.checks)


_REASONS = {
    Mode.STARTING: "the cluster is still starting",
    Mode.SCENARIO: "a scenario is running: wait until it finishes",
    Mode.HELD: "a scenario is running: press Next to continue it",
    Mode.JUDGING: "the checks are running: wait for the result",
    Mode.FAILED: "the cluster failed, so no more faults can be injected",
    Mode.ENDED: "the lab has ended",
}
