"""Checks that no command's cost grows faster than its job.

    python -m tests.support.growth.run [--only PATTERN] [--scale N] [--verbose]

Each trial sends one request to two nodes, of which one has ten times the arguments or the state.
It compares the processor time, and the peak of the allocated memory. A busy machine only adds time,
so a trial fails only if the cheapest of many attempts is still too expensive.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from raftkv.server.commands.bounds import price_of
from tests.support.costs import seconds
from tests.support.growth.bench import Bench, Measurement, Meter, peak_bytes
from tests.support.growth.trials import Setting, Trial, all_trials
from tests.support.server.harness import Client

TIMES = 10
# The factors allowed for a job that stays the same, and for one that grows. They leave room for a
# logarithm and for the processor's caches. A cost that is a power too high has 10 or 100.
FLAT, LINEAR = 3, 30
_ATTEMPTS = 8


class Measure(NamedTuple):
    """A kind of cost.

    Attributes:
        slack: A difference that means nothing.
        slack_each: What a growing job may always need for each thing. The memory of a smaller job
            can hide in a buffer, or be freed in time.
    """

    unit: str
    meter: Meter
    slack: float
    slack_each: float


MEASURES = (
    Measure("µs", lambda work: 1e6 * seconds(work), 200, 0),
    Measure("bytes", peak_bytes, 16 * 1024, 200),
)


class Outcome(NamedTuple):
    """The result of a trial.

    Attributes:
        costs: The two costs by each measure.
        error: The error that the larger request got, if any.
        finding: Why the trial has failed; empty if it has not.
    """

    trial: Trial
    costs: dict[str, tuple[float, float]]
    error: str
    finding: str


class _Side:
    """A setting at one size, which is built again whenever a request has spoiled it."""

    def __init__(self, setting: Setting, size: int) -> None:
        self._setting, self.size = setting, size
        self._bench: Bench | None = None
        self._client: Client | None = None
        self.request: Sequence[bytes] = ()

    def _ready(self) -> tuple[Bench, Client]:
        if self._bench is None:
            self._bench, self._client = Bench(), None
            self._setting.build(self._bench, self.size)
        if self._client is None:
            self._client = self._setting.connect(self._bench, self.size)
        return self._bench, self._client

    def measure(self, trial: Trial, meter: Meter) -> Measurement:
        bench, client = self._ready()
        if trial.spoils or trial.changes_connection:
            self.check_scene()
        request = trial.prepare(bench, client, self.size)
        measured = bench.measure(meter, client, request)
        self.request = request
        if trial.spoils:
            self._bench = None
        elif (trial.changes_connection and not measured.error) or client.transport.closed:
            client.lose()
            self._client = None
        return measured

    def check_scene(self) -> None:
        """Fail if the trials so far have been measured on less than the whole scene."""
        if (scene := self._setting.scene) is not None and self._bench is not None:
            left = scene.count(*self._ready())
            assert left >= self.size, f"only {left} {self._setting.name} are left; see `ended_by`"


def _outcome(trial: Trial, small: _Side, large: _Side) -> Outcome:
    costs, finding = {}, ""
    # The first request of its kind fills caches.
    least = small.measure(trial, MEASURES[0].meter).cost
    for unit, meter, slack, slack_each in MEASURES:
        less, more = least, float("inf")
        for _ in range(_ATTEMPTS):
            first, second = small.measure(trial, meter), large.measure(trial, meter)
            less, more = min(less, first.cost), min(more, second.cost)
            # The reply is a part of the job.
            grows = trial.may_grow or second.reply_bytes > FLAT * first.reply_bytes + 1000
            factor = LINEAR if grows else FLAT
            if more <= factor * less + slack + grows * slack_each * large.size:
                break
        else:
            finding += f" {less:.0f} {unit} became {more:.0f}, over {factor} times as much."
        costs[unit], least = (less, more), float("inf")
    if (
        trial.is_priced
        and (more := costs["bytes"][1]) > (price := price_of([*large.request])) + slack
    ):
        finding += f" It needs {more:.0f} bytes, but its price is {price}."
    if second.error and not trial.may_fail:
        finding += f" It got {second.error[:200]}"
    return Outcome(trial, costs, second.error, finding and f"{trial}:{finding}")


def outcomes(trials: Iterable[Trial], scale: int = 1) -> Iterator[Outcome]:
    """Run trials; `scale` multiplies both of their sizes."""
    for setting, group in groupby(trials, lambda trial: trial.setting):
        small, large = (_Side(setting, setting.size * scale * times) for times in (1, TIMES))
        for trial in group:
            yield _outcome(trial, small, large)
        large.check_scene()


def findings(trials: Iterable[Trial]) -> list[str]:
    return [outcome.finding for outcome in outcomes(trials) if outcome.finding]


def matching(pattern: str) -> list[Trial]:
    """Return the trials whose name, `setting: request`, begins with a regular expression."""
    return [trial for trial in all_trials() if re.match(pattern, str(trial))]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--only", default="", help="how `setting: request` begins")
    parser.add_argument("--scale", type=int, default=1, help="multiplies all sizes")
    parser.add_argument("--verbose", action="store_true", help="print the costs of every trial")
    arguments = parser.parse_args()
    count = failed = 0
    for trial, costs, error, finding in outcomes(matching(arguments.only), arguments.scale):
        count, failed = count + 1, failed + bool(finding)
        if arguments.verbose:
            shown = (f"{less:.0f} -> {more:.0f} {unit}" for unit, (less, more) in costs.items())
            print(trial, *shown, error[:100], sep=" | ", flush=True)
        if finding:
            print("FAILED", finding, flush=True)
    print(f"{failed} of {count} trials failed")
    return int(failed > 0 or not count)


if __name__ == "__main__":
    sys.exit(main())
