"""The story of a lab as its page tells it: sentences with their time and their reason.

Owns the sentences and which of them are new; hands everything on to the view in the
terminal, which tells the same. Users: lab.guide, lab.picture, cli.lab.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

from raftkv.lab.checker import Check
from raftkv.lab.run import Result, Story
from raftkv.lab.scenarios import Scenario

# Limit: sentences kept.
_SENTENCES_MAX = 2000
# What concerns the terminal only.
_UNTOLD = frozenset(("files", "page", "saved"))


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


class Book:
    """Keeps the story; implements `lab.run.Story`.

    Args:
        view: Is told the same.
        wall_ms: Milliseconds since the Unix epoch.
    """

    def __init__(self, view: Story, wall_ms: Callable[[], int] = _wall_ms) -> None:
        self._view = view
        self._wall_ms = wall_ms
        # The oldest first, each with `number`, `at_ms`, `kind`, `text`, `why`.
        self._sentences: list[dict[str, Any]] = []
        self._number = 0
        # First sentence that has changed since `take_news`.
        self._news = 1

    def take_news(self) -> dict[str, Any]:
        """Return where the story has changed since the last call, and what stands there now."""
        first, self._news = self._news, self._number + 1
        return {"from": first, "told": [one for one in self._sentences if one["number"] >= first]}

    def everything(self) -> dict[str, Any]:
        """Return the same for who knows nothing yet."""
        return {"from": 0, "told": self._sentences}

    def _add(self, kind: str, text: str, why: str = "") -> None:
        self._number += 1
        sentence = {
            "number": self._number, "at_ms": self._wall_ms(), "kind": kind, "text": text,
            "why": why,
        }  # fmt: skip
        self._sentences.append(sentence)
        del self._sentences[:-_SENTENCES_MAX]

    # ---------------------------------------------------------------------- story

    def chapter(self, number: int, count: int | None, scenario: Scenario) -> None:
        """Begin a scenario."""
        self._view.chapter(number, count, scenario)
        self._add("chapter", scenario.title, f"Expect: {scenario.expect}.")

    def tell(self, kind: str, text: str) -> None:
        """Tell what happened, in a word and a line."""
        self._view.tell(kind, text)
        if kind in _UNTOLD:
            return
        if kind == "flow":
            self._forget_silence()
        self._add(kind, text)

    def _forget_silence(self) -> None:
        """Leave out that writes had stopped: the sentence that follows says it, and how long."""
        for place in reversed(range(len(self._sentences))):
            if self._sentences[place]["kind"] == "silence":
                self._news = min(self._news, self._sentences.pop(place)["number"])
                return

    def explain(self, text: str) -> None:
        """Tell why the last thing happened."""
        self._view.explain(text)
        last = self._sentences[-1]
        self._sentences[-1] = {**last, "why": f"{last['why']} {text}".strip()}
        self._news = min(self._news, last["number"])

    def result(self, result: Result) -> None:
        """Tell what a scenario cost."""
        self._view.result(result)
        self._add(
            "result",
            f"{result.gap_s:.2f} s at most without an acknowledged write",
            f"{result.acknowledged} writes were acknowledged, {result.refused} refused, and of "
            f"{result.unknown} nobody knows whether they were executed.",
        )

    def verdict(self, results: Sequence[Result], checks: Sequence[Check]) -> None:
        """Tell what came of it all."""
        self._view.verdict(results, checks)

    def judged(self, checks: Sequence[Check]) -> None:
        """Keep a verdict; the terminal gets the last one by `verdict`."""
        broken = [check for check in checks if not check.holds]
        if broken:
            self._add("broken", f"{len(broken)} of {len(checks)} promises were broken")
        else:
            self._add("kept", f"all {len(checks)} promises were kept")
