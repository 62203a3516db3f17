"""Simulates many seeds in parallel, and checks that they exercised enough.

    python -m tests.tools.sim.sweep --seeds 2000 --jobs 2
    python -m tests.tools.sim.sweep --seeds 200 --first 5000 --report sweep.md

Each seed runs at least 60 simulated seconds and 300 client operations under the default mix of
faults. Exits with 0 if no invariant failed and the thresholds of `Goals` were met: every fault and
command occurred, as did leader changes, snapshots and membership changes, and most operations were
acknowledged. Otherwise it exits with 1, and prints the command that replays each violation.
"""

from __future__ import annotations

import argparse
import gc
import math
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tests.support.sim.checks.invariants import Violation
from tests.support.sim.clients.workload import command_names
from tests.support.sim.processes import spread
from tests.support.sim.run import (
    DURATION_MS,
    OPERATIONS_MIN,
    Report,
    fault_kinds,
    replay_command,
    run_seed,
)
from tests.support.sim.search.readers import EQUALS_SCAN
from tests.support.sim.search.story import SEARCH_GOALS

SAY_EVERY_S = 20
# `Goals` apply to this many seeds, and scale down for fewer.
FULL_SEEDS = 2000


@dataclass(frozen=True)
class Goals:
    """Minimum counts for a sweep of `FULL_SEEDS` seeds."""

    each_fault: int = 100
    each_command: int = 100
    elections: int = 1000
    snapshots_installed: int = 200
    membership_changes: int = 200
    acknowledged_share: float = 0.5


@dataclass(frozen=True)
class Broken:
    """A seed that violated an invariant or crashed the simulator."""

    seed: int
    invariant: str
    text: str


@dataclass
class Totals:
    """Sums over seeds."""

    seeds: int = 0
    steps: int = 0
    simulated_ms: float = 0.0
    cpu_s: float = 0.0
    operations: int = 0
    acknowledged: int = 0
    refused: int = 0
    unknown: int = 0
    elections: int = 0
    snapshots_taken: int = 0
    snapshots_installed: int = 0
    membership_changes: int = 0
    parts_checked: int = 0
    json_writes: int = 0
    json_seeds: int = 0
    search_seeds: int = 0
    checks: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    commands: Counter[str] = field(default_factory=Counter)
    slowest_heal_ms: float = 0.0
    broken: list[Broken] = field(default_factory=list)

    def add(self, report: Report) -> None:
        """Add the report of a seed that passed."""
        self.seeds += 1
        self.steps += report.steps
        self.simulated_ms += report.simulated_ms
        self.cpu_s += report.cpu_s
        self.operations += report.operations
        self.acknowledged += report.acknowledged
        self.refused += report.refused
        self.unknown += report.unknown
        self.elections += report.elections
        self.snapshots_taken += report.events.get("snapshot_taken", 0)
        self.snapshots_installed += report.events.get("snapshot_installed", 0)
        self.membership_changes += report.membership_changes
        self.parts_checked += report.parts_checked
        self.json_writes += report.json_writes
        self.json_seeds += report.json_writes > 0
        self.search_seeds += report.checks[EQUALS_SCAN] > 0
        self.checks += report.checks
        self.faults += report.faults
        self.commands += report.commands
        self.slowest_heal_ms = max(self.slowest_heal_ms, report.heal_ms)

    @property
    def acknowledged_share(self) -> float:
        """Fraction of all operations, including refused ones, that were acknowledged."""
        return self.acknowledged / self.operations if self.operations else 0.0

    def shortcomings(
        self, kinds: Iterable[str], goals: Goals, asked: int, commands: Iterable[str] = ()
    ) -> list[str]:
        """List the coverage goals that these runs missed.

        Args:
            kinds: Fault kinds; each must fire at least once, however few seeds ran.
            goals: Goals for `FULL_SEEDS` seeds.
            asked: Number of seeds requested.
            commands: Names of the commands that must be acknowledged.
        """
        share = min(1.0, asked / FULL_SEEDS)

        def least(count: int) -> int:
            return max(1, math.floor(count * share))

        found = [
            f"{what}: {count}, at least {least(goal)} expected"
            for what, count, goal in (
                ("elections", self.elections, goals.elections),
                ("snapshots installed", self.snapshots_installed, goals.snapshots_installed),
                ("membership changes", self.membership_changes, goals.membership_changes),
            )
            if count < least(goal)
        ]
        found += [
            f"fault {kind}: fired {self.faults[kind]} times, at least {least(goals.each_fault)} "
            "expected"
            for kind in sorted(kinds)
            if self.faults[kind] < least(goals.each_fault)
        ]
        found += [
            f"{name}: acknowledged {self.commands[name]} times, at least "
            f"{math.floor(goals.each_command * share)} expected"
            for name in sorted(commands)
            if self.commands[name] < math.floor(goals.each_command * share)
        ]
        if self.search_seeds:
            found += [f"{name}: never occurred" for name in SEARCH_GOALS if not self.faults[name]]
        if self.acknowledged_share < goals.acknowledged_share:
            found.append(f"only {self.acknowledged_share:.0%} of the operations were acknowledged")
        return found


def run_one(seed: int, *, slow: bool = False) -> Report | Broken:
    """Run one seed in this process."""
    try:
        report = run_seed(seed, slow=slow)
    except Violation as error:
        return Broken(seed, error.invariant, str(error))
    except Exception as error:
        return Broken(seed, type(error).__name__, f"{type(error).__name__}: {error}")
    finally:
        # Nodes and completions form reference cycles. Collecting them during a run would cost more
        # than the run itself.
        gc.collect()
    return report


def _prepare() -> None:
    gc.disable()


def outcomes(seeds: range, jobs: int, *, slow: bool = False) -> Iterator[Report | Broken]:
    """Run seeds in `jobs` processes, and yield their outcomes in order."""
    run = partial(run_one, slow=slow)
    if jobs == 1:
        gc.disable()
        try:
            yield from map(run, seeds)
        finally:
            gc.enable()
        return
    yield from spread(run, seeds, jobs, _prepare)


def sweep(
    seeds: range, jobs: int, *, totals: Totals | None = None, loud: bool = False, slow: bool = False
) -> Totals:
    """Run seeds and add their statistics to `totals`."""
    totals = totals or Totals()
    started_s = said_s = time.monotonic()
    for done, outcome in enumerate(outcomes(seeds, jobs, slow=slow), 1):
        if isinstance(outcome, Broken):
            totals.broken.append(outcome)
            if loud:
                print(f"seed {outcome.seed}: {outcome.text}", flush=True)
        else:
            totals.add(outcome)
        now_s = time.monotonic()
        if loud and now_s - said_s >= SAY_EVERY_S:
            said_s = now_s
            left_s = (now_s - started_s) / done * (len(seeds) - done)
            print(
                f"{done} of {len(seeds)} seeds, {len(totals.broken)} violations, "
                f"{left_s / 60:.0f} min left",
                flush=True,
            )
    return totals


def rows_of(totals: Totals, kinds: Iterable[str], elapsed_s: float) -> list[tuple[str, str]]:
    """Return the table as (name, figure) rows; an empty figure marks a heading."""
    runs = max(1, totals.seeds)
    rows = [
        ("seeds", f"{totals.seeds + len(totals.broken):,}"),
        ("violations", f"{len(totals.broken):,}"),
        ("steps", f"{totals.steps:,}"),
        ("simulated time", f"{totals.simulated_ms / 3_600_000:.1f} h"),
        ("processor time a seed", f"{totals.cpu_s / runs:.2f} s"),
        ("elapsed", f"{elapsed_s / 60:.1f} min"),
        ("client operations", f"{totals.operations:,}"),
        ("  acknowledged", f"{totals.acknowledged:,} ({totals.acknowledged_share:.1%})"),
        ("  refused", f"{totals.refused:,}"),
        ("  of unknown outcome", f"{totals.unknown:,}"),
        ("kinds of command acknowledged", f"{len(totals.commands):,}"),
        (
            "JSON writes outside transactions",
            f"{totals.json_writes:,} in {totals.json_seeds:,} seeds",
        ),
        (
            "searches compared with a scan",
            f"{totals.checks[EQUALS_SCAN]:,} in {totals.search_seeds:,} seeds",
        ),
        ("histories judged, in parts", f"{totals.parts_checked:,}"),
        ("elections", f"{totals.elections:,}"),
        ("snapshots taken", f"{totals.snapshots_taken:,}"),
        ("snapshots installed", f"{totals.snapshots_installed:,}"),
        ("membership changes", f"{totals.membership_changes:,}"),
        ("longest way to agreement once healed", f"{totals.slowest_heal_ms / 1000:.1f} s"),
        ("faults, by kind", ""),
    ]
    rows += [(f"  {kind}", f"{totals.faults[kind]:,}") for kind in sorted(kinds)]
    rows.append(("what came of them", ""))
    others = sorted(set(totals.faults) - set(kinds))
    rows += [(f"  {name}", f"{totals.faults[name]:,}") for name in others]
    rows.append(("invariants, checked so often", ""))
    rows += [(f"  {name}", f"{totals.checks[name]:,}") for name in sorted(totals.checks)]
    return rows


def text_table(rows: list[tuple[str, str]]) -> str:
    """Format the table for a terminal."""
    left = max(len(name) for name, _ in rows)
    right = max(len(figure) for _, figure in rows)
    return "\n".join(f"{name:<{left}}  {figure:>{right}}".rstrip() for name, figure in rows)


def markdown(totals: Totals, rows: list[tuple[str, str]], failures: list[str]) -> str:
    """Format the table and the failures as Markdown."""
    lines = [
        "# Simulated clusters",
        "",
        f"`{' '.join(['python -m tests.tools.sim.sweep', *sys.argv[1:]])}`",
    ]
    lines += ["", "| | |", "|---|---:|"]
    lines += [f"| {name.replace('  ', '&emsp;')} | {figure} |" for name, figure in rows]
    lines += ["", *(f"* **{failure}**" for failure in failures)]
    lines += [f"* seed {one.seed}: {one.text}" for one in totals.broken]
    return "\n".join(lines).rstrip() + "\n"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=FULL_SEEDS, help="how many (%(default)s)")
    parser.add_argument("--first", type=int, default=0, help="first seed (%(default)s)")
    parser.add_argument(
        "--backwards",
        action="store_true",
        help="the last seed first, which a run that was cut off had not reached",
    )
    parser.add_argument("--slow", action="store_true", help="force slow appliers, disks and links")
    parser.add_argument("--jobs", type=int, default=2, help="processes (%(default)s)")
    parser.add_argument("--report", type=Path, metavar="FILE.md", help="write the table there too")
    options = parser.parse_args()
    seeds = range(options.first, options.first + options.seeds)
    if options.backwards:
        seeds = seeds[::-1]
    started_s = time.monotonic()
    totals = sweep(seeds, options.jobs, loud=True, slow=options.slow)
    kinds = fault_kinds(options.first)
    rows = rows_of(totals, kinds, time.monotonic() - started_s)
    failures = totals.shortcomings(kinds, Goals(), len(seeds), command_names(seeds))
    print(text_table(rows))
    for failure in failures:
        print(f"NOT ENOUGH: {failure}")
    for one in totals.broken:
        print(f"VIOLATION, seed {one.seed}, {one.invariant}: replay with")
        print(f"    {replay_command(one.seed, DURATION_MS, slow=options.slow)}")
    if options.report:
        options.report.write_text(markdown(totals, rows, failures), encoding="utf-8")
    if totals.broken or failures:
        return 1
    print(f"every promise was kept: {len(seeds)} seeds, 0 violations")
    return 0


__all__ = ["OPERATIONS_MIN", "Broken", "Goals", "Totals", "main", "outcomes", "run_one", "sweep"]

if __name__ == "__main__":
    sys.exit(main())
