"""Narration shown on the lab's page: timestamped events with their explanations.

Stores the events, tracks which have changed, and forwards each to the terminal view.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

from raftkv.lab.checker import Check
from raftkv.lab.run import Narrator, ScenarioResult
from raftkv.lab.scenarios import Scenario

# Maximum number of events kept.
_EVENTS_MAX = 2000
# Event kinds that are shown only in the terminal.
_TERMINAL_ONLY = frozenset(("files", "page", "saved"))


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


class Narration:
    """Stores the events shown on the lab's page; implements `lab.run.Narrator`.

    Args:
        view: Receives every event as well.
        wall_ms: Returns milliseconds since the Unix epoch.
    """

    def __init__(self, view: Narrator, wall_ms: Callable[[], int] = _wall_ms) -> None:
        self._view = view
        self._wall_ms = wall_ms
        # Oldest first, each with `number`, `at_ms`, `kind`, `text` and `why`.
        self._events: list[dict[str, Any]] = []
        self._number = 0
        # Number of the first event that changed since `take_changes`.
        self._first_changed = 1

    def take_changes(self) -> dict[str, Any]:
        """Return the earliest event changed since the last call, and all later events."""
        first, self._first_changed = self._first_changed, self._number + 1
        return {"from": first, "told": [one for one in self._events if one["number"] >= first]}

    def everything(self) -> dict[str, Any]:
        """Return all events in the format of `take_changes`, for a newly opened page."""
        return {"from": 0, "told": self._events}

    def _add(self, kind: str, text: str, why: str = "") -> None:
        self._number += 1
        event = {
            "number": self._number, "at_ms": self._wall_ms(), "kind": kind, "text": text,
            "why": why,
        }  # fmt: skip
        self._events.append(event)
        del self._events[:-_EVENTS_MAX]

    # ------------------------------------------------------------------ narration

    def chapter(self, number: int, count: int | None, scenario: Scenario) -> None:
        """Record the start of a scenario."""
        self._view.chapter(number, count, scenario)
        self._add("chapter", scenario.title, f"Expect: {scenario.expect}.")

    def report_event(self, kind: str, text: str) -> None:
        """Record an event with a one-word kind and a one-line text."""
        self._view.report_event(kind, text)
        if kind in _TERMINAL_ONLY:
            return
        if kind == "flow":
            self._forget_silence()
        self._add(kind, text)

    def _forget_silence(self) -> None:
        """Drop the last event that reported an outage, which the recovery event supersedes."""
        for index in reversed(range(len(self._events))):
            if self._events[index]["kind"] == "silence":
                self._first_changed = min(self._first_changed, self._events.pop(index)["number"])
                return

    def explain(self, text: str) -> None:
        """Add an explanation to the last event."""
        self._view.explain(text)
        last = self._events[-1]
        self._events[-1] = {**last, "why": f"{last['why']} {text}".strip()}
        self._first_changed = min(self._first_changed, last["number"])

    def result(self, result: ScenarioResult) -> None:
        """Record the measurements of a scenario."""
        self._view.result(result)
        self._add(
            "result",
            f"longest write outage: {result.gap_s:.2f} s",
            f"{result.acknowledged} writes were acknowledged, {result.refused} were refused, and "
            f"{result.unknown} have an unknown outcome.",
        )

    def verdict(self, results: Sequence[ScenarioResult], checks: Sequence[Check]) -> None:
        """Forward the final results to the terminal."""
        self._view.verdict(results, checks)

    def record_checks(self, checks: Sequence[Check]) -> None:
        """Record the results of the consistency checks for the page, without printing them."""
        broken = [check for check in checks if not check.holds]
        if broken:
            self._add("broken", f"{len(broken)} of {len(checks)} checks failed")
        else:
            self._add("kept", f"all {len(checks)} checks passed")
