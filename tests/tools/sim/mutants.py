"""Runs the simulator with each planted bug, and reports which invariant catches it.

    python -m tests.tools.sim.mutants                       # all bugs; takes long
    python -m tests.tools.sim.mutants --only N1 --write     # one bug, and record the result
    python -m tests.tools.sim.mutants --list                # each bug, its rule and invariant

`mutants.json` records the invariant for each bug. Every bug runs under the default mix of faults.
It counts as caught only if a named invariant fails: seeds on which the planted code itself crashes
are skipped.
"""

from __future__ import annotations

import argparse
import contextlib
import gc
import json
import re
import sys
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.sim.cluster import SimCluster, Violation
from tests.support.sim.disasters.life import Run
from tests.support.sim.planted.caches import CACHE_BUGS
from tests.support.sim.planted.consensus import HINTS
from tests.support.sim.planted.disasters import BUGS
from tests.support.sim.planted.gateway_reads import GATEWAY_READ_BUGS
from tests.support.sim.planted.old_copies import OLD_COPY_BUGS
from tests.support.sim.planted.registry import all_mutants, patched
from tests.support.sim.planted.repair import REPAIR_BUGS
from tests.support.sim.processes import spread
from tests.support.sim.run import DURATION_MS, run_seed

CAUGHT_BY = Path(__file__).with_suffix(".json")
SEEDS = 1000
STORY_BUGS = BUGS | CACHE_BUGS | REPAIR_BUGS | OLD_COPY_BUGS | GATEWAY_READ_BUGS
# A node that stops with one of these was broken by the planted code, not caught by an invariant.
_ARTEFACT = re.compile(
    r"^(Assertion|Attribute|Index|Key|Name|Protocol|Recursion|Type|Value|ZeroDivision)Error"
)


@dataclass(frozen=True)
class Finding:
    """Result of the search for one planted bug.

    Attributes:
        seeds: Number of seeds tried until it was caught; 0 if it was not.
        text: The violation, or else the last error of the planted code.
        crashes: Seeds skipped because the mutant's own code failed.
    """

    name: str
    seeds: int
    invariant: str
    text: str
    crashes: int
    took_s: float


def first_finding(
    name: str, seeds: Iterable[int] = range(SEEDS), duration_ms: float = DURATION_MS
) -> Finding:
    """Try seeds until one catches the planted bug."""
    began_s = time.monotonic()
    crashes, failure = 0, ""
    with all_mutants()[name].plant() as core_class, _watched_stops() as stops:
        for number, seed in enumerate(seeds, 1):
            stops.clear()
            HINTS.clear()
            invariant = text = ""
            try:
                run_seed(seed, duration_ms=duration_ms, core_class=core_class)
            except Violation as error:
                invariant, text = error.invariant, error.detail
            except Exception as error:
                stops.append(f"{type(error).__name__}: {error}")
            gc.collect()
            failed = [reason for reason in stops if _ARTEFACT.match(reason)]
            if failed:
                crashes += 1
                failure = failed[0]
            elif invariant:
                took_s = time.monotonic() - began_s
                return Finding(name, number, invariant, text, crashes, took_s)
    return Finding(name, 0, "", failure, crashes, time.monotonic() - began_s)


@contextlib.contextmanager
def _watched_stops() -> Iterator[list[str]]:
    """Collect the reasons for which nodes stop themselves."""
    reasons: list[str] = []
    note_stop = SimCluster.note_stop

    def noted(cluster: SimCluster, node: Any, stopped: Any) -> None:
        reasons.append(stopped.reason)
        note_stop(cluster, node, stopped)

    with patched(SimCluster, note_stop=noted):
        yield reasons


def seed_that_finds(name: str, seeds: Iterable[int]) -> int | None:
    """Return the first seed with which one of `STORY_BUGS` breaks the invariant that it names."""
    bug = STORY_BUGS[name]
    for seed in seeds:
        gc.disable()
        try:
            with bug.plant():
                bug.story(Run(seed))
        except Violation as error:
            if error.invariant == bug.invariant:
                return seed
        finally:
            gc.enable()
    return None


def _hunt(arguments: tuple[str, int, int]) -> Finding:
    name, first, count = arguments
    first = max(first, all_mutants()[name].first_seed)
    gc.disable()
    return first_finding(name, range(first, first + count))


def hunt(names: Iterable[str], first: int, count: int, jobs: int) -> Iterator[Finding]:
    """Search for each planted bug, in `jobs` processes."""
    tasks = [(name, first, count) for name in names]
    if jobs == 1:
        yield from map(_hunt, tasks)
        return
    yield from spread(_hunt, tasks, jobs)


def caught_by() -> dict[str, str]:
    """Return the recorded invariant for each bug."""
    return json.loads(CAUGHT_BY.read_text(encoding="utf-8"))


def record(findings: Iterable[Finding]) -> None:
    """Update `mutants.json`. A bug that was searched for and not caught loses its entry."""
    known = caught_by() | {one.name: one.invariant for one in findings}
    kept = {name: known[name] for name in all_mutants() if known.get(name)}
    CAUGHT_BY.write_text(json.dumps(kept, indent=2) + "\n", encoding="utf-8")


def listing() -> list[str]:
    """Return a line for each bug, with the rule that it breaks and the invariant that fails."""
    invariants = caught_by()
    rows = [(name, one.rule, invariants.get(name, "none")) for name, one in all_mutants().items()]
    rows += [
        (name, bug.rule, f"{bug.invariant}, in {bug.story.__name__}")
        for name, bug in STORY_BUGS.items()
    ]
    return [f"{name:26} {rule} ({invariant})" for name, rule, invariant in rows]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=SEEDS, help="most seeds per bug (%(default)s)")
    parser.add_argument("--first", type=int, default=0, help="first seed (%(default)s)")
    parser.add_argument("--only", action="append", choices=all_mutants(), metavar="NAME")
    parser.add_argument("--jobs", type=int, default=1, help="processes (%(default)s)")
    parser.add_argument("--write", action="store_true", help="record the results")
    parser.add_argument("--list", action="store_true", help="list the bugs without simulating")
    options = parser.parse_args()
    if options.list:
        print("\n".join(listing()))
        return 0
    findings = []
    for one in hunt(options.only or all_mutants(), options.first, options.seeds, options.jobs):
        findings.append(one)
        said = f"{one.seeds:5d} seeds  {one.invariant}: {one.text[:100]}"
        if not one.seeds:
            said = f"      NOT in {options.seeds} seeds {one.text[:100]}"
        crashed = f" ({one.crashes} crashed)" if one.crashes else ""
        print(f"{one.name:20} {one.took_s:6.0f} s {said}{crashed}", flush=True)
    missed = [one.name for one in findings if not one.seeds]
    if options.write:
        record(findings)
    print(f"{len(findings) - len(missed)} of {len(findings)} planted bugs found")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
