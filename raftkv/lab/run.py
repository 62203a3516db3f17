"""One run of `raftkv lab`: start a cluster, inject faults under load, check the result.

Sequences the scenarios and measures each one, from the fault until the cluster has recovered: the
longest write outage and the outcomes that clients saw. `cli.commands.local.lab_view` prints the
output, and `lab.scenarios` defines the faults.

A run fails if a check fails, a node exits unexpectedly, no new leader is elected after the leader
is lost, or the cluster does not recover within a minute.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import AsyncIterator, Callable, Sequence
from typing import NamedTuple, Protocol

from raftkv.errors import RaftKvError
from raftkv.lab.checker import Check, WriteOutcome
from raftkv.lab.cluster import LabCluster, LabNode
from raftkv.lab.explanations import explain_election
from raftkv.lab.load import LabLoad, now_us
from raftkv.lab.scenarios import Scenario
from raftkv.types import MemberRole

# Recovery normally takes a second or two; the margin is for busy machines.
_RECOVERY_S_MAX = 60.0
_POLL_S = 0.05
_FLOWING_WRITES = 10
_CALM_S = 0.7


class LabFailedError(RaftKvError):
    """The cluster misbehaved; the message says how."""


class Narrator(Protocol):
    """Receives the events and explanations shown to the lab's user."""

    def chapter(self, number: int, count: int | None, scenario: Scenario) -> None:
        """Report the start of a scenario; `count` is the total, or None with --duration."""

    def report_event(self, kind: str, text: str) -> None:
        """Report an event with a one-word kind and a one-line text."""

    def explain(self, text: str) -> None:
        """Explain the last event."""

    def result(self, result: ScenarioResult) -> None:
        """Report the measurements of a scenario."""

    def verdict(self, results: Sequence[ScenarioResult], checks: Sequence[Check]) -> None:
        """Report the final results and checks."""


class ScenarioResult(NamedTuple):
    """Effect of one scenario on the clients.

    Attributes:
        scenario: Scenario name.
        gap_s: Longest time without an acknowledged write.
        acknowledged: Number of acknowledged writes.
        unknown: Number of writes with an unknown outcome.
        refused: Number of writes that were definitely not executed.
        terms: The term before and after.
    """

    scenario: str
    gap_s: float
    acknowledged: int
    unknown: int
    refused: int
    terms: tuple[int, int]


class LabRun:
    """Runs scenarios; implements `ScenarioContext`.

    Args:
        cluster: A started cluster.
        load: The clients, not yet started.
        narrator: Receives the narration.
        source: Random generator for the scenarios.
        hold_s: How long each fault lasts.

    Attributes:
        is_ending: Set by the caller to end the current fault early.
        silence_us: Shortest write outage that is reported; well above normal latency.
    """

    silence_us = 250_000

    def __init__(
        self, cluster: LabCluster, load: LabLoad, narrator: Narrator, *, source: random.Random,
        hold_s: float,
    ) -> None:  # fmt: skip
        self.cluster = cluster
        self.load = load
        self.source = source
        self.is_ending = False
        self.results: list[ScenarioResult] = []
        self._narrator = narrator
        self._hold_s = hold_s
        # The most recently elected leader.
        self._elected: LabNode | None = None
        # Leader and term at the start of the current scenario.
        self._leader: LabNode | None = None
        self._term = 0

    # ----------------------------------------------------------- scenario context

    def announce_fault(self, text: str) -> None:
        self._narrator.report_event("hurt", text)

    def explain(self, text: str) -> None:
        self._narrator.explain(text)

    def announce_recovery(self, text: str) -> None:
        self._narrator.report_event("heal", text)

    def leader(self) -> LabNode:
        """Return the current leader, or if there is none, the one at the scenario's start."""
        leader = self.cluster.leader or self._leader
        assert leader is not None
        return leader

    async def hold(self) -> None:
        """Keep the fault active for `hold_s` seconds, or until the lab is stopping.

        Raises:
            LabFailedError: A node exited unexpectedly.
        """
        end_s = time.monotonic() + self._hold_s
        while time.monotonic() < end_s and not self.is_ending:
            if self.cluster.failure:
                raise LabFailedError(self.cluster.failure)
            await asyncio.sleep(_POLL_S)

    async def hold_until_elected(self) -> None:
        """Keep the fault active for `hold_s` seconds, then wait for a leader with a higher term.

        Raises:
            LabFailedError: No leader was elected within a minute, or a node exited unexpectedly.
        """
        term = self._term

        def is_elected() -> bool:
            leader = self.cluster.leader
            return leader is not None and leader.status is not None and leader.status.term > term

        await self.hold()
        await self.wait_for(lambda: self.is_ending or is_elected(), "a new leader")

    async def wait_until_healthy(self) -> None:
        """Wait until all nodes follow one leader and writes are acknowledged.

        Raises:
            LabFailedError: That took over a minute, or a node exited unexpectedly.
        """
        goal = self.load.acknowledged + _FLOWING_WRITES
        await self.wait_for(
            lambda: self.cluster.is_healthy and self.load.acknowledged >= goal,
            "all nodes to follow one leader and for writes to succeed",
        )

    async def wait_for(self, condition: Callable[[], bool], what: str) -> None:
        """Wait until `condition` holds.

        Raises:
            LabFailedError: That took over a minute, or a node exited unexpectedly.
        """
        end_s = time.monotonic() + _RECOVERY_S_MAX
        while not condition():
            if self.cluster.failure:
                raise LabFailedError(self.cluster.failure)
            if time.monotonic() > end_s:
                raise LabFailedError(f"timed out after {_RECOVERY_S_MAX:.0f} s waiting for {what}")
            await asyncio.sleep(_POLL_S)

    # ------------------------------------------------------------------- the run

    async def begin(self, clients: int) -> None:
        """Wait for the first leader, then start the clients."""
        names = ", ".join(
            node.id if node.member_role is MemberRole.VOTER else f"{node.id} ({node.member_role})"
            for node in self.cluster.nodes
        )
        self._narrator.report_event("files", f"data and logs are in {self.cluster.directory}")
        self._narrator.report_event(
            "start", f"started {names}; their peer links go through the lab's proxies"
        )  # fmt: skip
        self._narrator.explain(
            "The first election of a new cluster waits for all nodes, because a node with an "
            "empty disk cannot tell a new cluster from lost data."
        )
        self.cluster.changed = self._report_leader
        await self.wait_for(lambda: self.cluster.is_healthy, "the first election")
        self._narrator.report_event(
            "load", f"{clients} clients write keys, read them and increment a counter; "
            "every reply is recorded"
        )  # fmt: skip
        self.load.start()
        await self.wait_until_healthy()

    def _report_leader(self, node: LabNode, term: int) -> None:
        count = f"{self.cluster.majority} of {len(self.cluster.voters)}"
        self._narrator.report_event(
            "leader", f"{node.id} is elected in term {term} with at least {count} votes"
        )
        before, self._elected = self._elected, node
        if before is not None:
            statuses = {one.id: one.status for one in self.cluster.voters}
            is_cut_off = before is not node and self.cluster.links.is_cut_off(before.id)
            self._narrator.explain(
                explain_election(node.id, statuses, before.id if is_cut_off else None)
            )

    async def perform(self, number: int, count: int | None, scenario: Scenario) -> None:
        """Run one scenario and measure it.

        Raises:
            LabFailedError: The cluster did not recover.
        """
        self._narrator.chapter(number, count, scenario)
        await asyncio.sleep(_CALM_S)
        self._leader = self.cluster.leader or self._leader
        self._term = self.cluster.term
        before = (now_us(), dict(self.load.counts), self._term)
        async with self.watch_outages():
            await scenario.perform(self)
            await self.wait_until_healthy()
        self.report_healthy()
        began_us, counts, term = before
        outcomes = {one: self.load.counts[one] - counts.get(one, 0) for one in WriteOutcome}
        self.results.append(
            ScenarioResult(
                scenario.name, self.load.longest_gap(began_us, now_us()),
                outcomes[WriteOutcome.ACKNOWLEDGED], outcomes[WriteOutcome.UNKNOWN],
                outcomes[WriteOutcome.REFUSED], (term, self.cluster.term),
            )
        )  # fmt: skip
        self._narrator.result(self.results[-1])

    def report_healthy(self) -> None:
        """Report that all nodes follow one leader again."""
        self._narrator.report_event(
            "whole",
            f"all nodes follow {self.leader().id} in term {self.cluster.term} and have caught up",
        )

    @contextlib.asynccontextmanager
    async def watch_outages(self) -> AsyncIterator[None]:
        """Report the start and end of each write outage while the context is active."""
        watching = asyncio.create_task(self._watch_outages())
        try:
            yield
        finally:
            watching.cancel()

    async def _watch_outages(self) -> None:
        while True:
            last_us = self.load.last_acknowledged_us
            while now_us() - last_us < self.silence_us:
                await asyncio.sleep(_POLL_S / 5)
                last_us = self.load.last_acknowledged_us
            self._narrator.report_event(
                "silence", f"no write acknowledged for {self.silence_us / 1e6:.2f} s ..."
            )
            while self.load.last_acknowledged_us == last_us:
                await asyncio.sleep(_POLL_S / 5)
            gap_s = self.load.longest_gap(last_us + 1, now_us())
            self._narrator.report_event(
                "flow", f"writes are acknowledged again after {gap_s:.2f} s"
            )

    async def run_checks(self) -> list[Check]:
        """Stop the clients, compare the nodes' states and check the history.

        Raises:
            LabFailedError: The nodes did not converge within a minute.
        """
        self._narrator.report_event(
            "judge", "stopping the clients and reading the data back from every node"
        )
        await self.load.stop()
        agreed = await self._compare_states()
        nodes = {node.id: node.client for node in self.cluster.data_nodes}
        return [*await self.load.run_checks(nodes), agreed]

    async def _compare_states(self) -> Check:
        """Wait until all nodes have applied the same index, then compare their state hashes."""
        end_s = time.monotonic() + _RECOVERY_S_MAX
        while time.monotonic() < end_s:
            if self.cluster.failure:
                raise LabFailedError(self.cluster.failure)
            statuses = await self.cluster.fetch_statuses()
            indexes = {status.fields.get("state_hash_index") for status in statuses}
            if not any(status.error for status in statuses) and len(indexes) == 1:
                hashes = {str(status.fields.get("state_hash")) for status in statuses}
                problems = (
                    () if len(hashes) == 1 else (f"state hashes differ: {', '.join(hashes)}",)
                )
                return Check(
                    f"all {len(statuses)} nodes have the same data: state hash {min(hashes)} "
                    f"at index {indexes.pop()}",
                    problems,
                )
            await asyncio.sleep(_POLL_S)
        raise LabFailedError(f"the nodes did not converge within {_RECOVERY_S_MAX:.0f} s")
