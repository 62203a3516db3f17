"""Simulates roles, restores, recoveries, caches, messages, damaged files and gateways' reads.

    python -m tests.support.sim.disasters.run --seeds 500 --jobs 2

The seed selects one of `stories.STORIES`; options such as `--caches` tell their own.
Exits with 1 if an invariant was violated, or if the seeds did too little to prove anything.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter
from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from raftkv.engine.core import RaftCore
from tests.support.sim.caches.stories import CACHE_GOALS, with_caches
from tests.support.sim.cluster import Violation
from tests.support.sim.disasters.damage import DAMAGE_GOALS, with_damage
from tests.support.sim.disasters.life import Run
from tests.support.sim.disasters.messages import MESSAGE_GOALS, with_messages
from tests.support.sim.disasters.stories import STORIES
from tests.support.sim.gateway_reads import READ_GOALS, confirmed_reads
from tests.support.sim.processes import spread

# Each must be counted at least once per `SEEDS_PER_GOAL` seeds.
GOALS = (
    "disk_lost", "member_add_ok", "member_remove_ok", "only_copy_on_a_witness",
    "witness_behind_the_log", "recovered", "restored", "follow_overtaken",
    "writes_lost", "recovery_interrupted",
    "committed_entries_are_whole_on_enough_disks", "an_observer_serves_reads",
)  # fmt: skip
SEEDS_PER_GOAL = 40
# The story and the goals of each option.
FAMILIES = {
    "caches": (with_caches, CACHE_GOALS),
    "messages": (with_messages, MESSAGE_GOALS),
    "damage": (with_damage, DAMAGE_GOALS),
    "reads": (confirmed_reads, READ_GOALS),
}


class Outcome(NamedTuple):
    """The result of one seed; `failure` is empty if it broke no rule."""

    seed: int
    failure: str
    counts: Counter[str]


def run_seed(
    seed: int, *, core_class: type[RaftCore] = RaftCore, verbose: bool = False, family: str = ""
) -> Run:
    """Tell a seed's story.

    Raises:
        Violation: An invariant failed; the message names the seed.
    """
    run = Run(seed, core_class, verbose)
    story = FAMILIES[family][0] if family else STORIES[seed % len(STORIES)]
    try:
        story(run)
    except Violation as error:
        replay = f"python -m tests.support.sim.disasters.run --seed {seed} --verbose"
        replay += f" --{family}" * bool(family)
        raise Violation(f"{error.detail} (replay: {replay})", invariant=error.invariant) from error
    run.counts[story.__name__] += 1
    run.counts["writes_acknowledged"] += sum(ledger.acknowledged for ledger in run.ledgers)
    for cluster in run.clusters:
        run.counts += cluster.invariants.checks
        run.counts["elections"] += cluster.elections
    return run


def outcome_of(seed: int, *, family: str = "") -> Outcome:
    # Collecting the nodes' reference cycles during a run would cost more than the run itself.
    gc.disable()
    try:
        return Outcome(seed, "", run_seed(seed, family=family).counts)
    except (Violation, Exception) as error:
        return Outcome(seed, f"{type(error).__name__}: {error}", Counter())
    finally:
        gc.enable()


def shortcomings(counts: Counter[str], seeds: int, goals: Iterable[str]) -> list[str]:
    """List the goals that this many seeds missed."""
    least = seeds // SEEDS_PER_GOAL
    return [f"{name}: {counts[name]}, not {least}" for name in goals if counts[name] < least]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, help="replay one seed")
    parser.add_argument("--verbose", action="store_true", help="with --seed: print every event")
    parser.add_argument("--seeds", type=int, default=500, help="how many (%(default)s)")
    parser.add_argument("--first", type=int, default=0, help="first seed (%(default)s)")
    parser.add_argument("--jobs", type=int, default=1, help="processes (%(default)s)")
    for name in FAMILIES:
        parser.add_argument(
            f"--{name}", dest="family", action="store_const", const=name, help=f"simulate {name}"
        )
    options = parser.parse_args()
    if options.seed is not None:
        run_seed(options.seed, verbose=options.verbose, family=options.family)
        return 0
    started_s = time.monotonic()
    seeds = range(options.first, options.first + options.seeds)
    tell = partial(outcome_of, family=options.family)
    outcomes: Iterable[Outcome] = map(tell, seeds)
    if options.jobs > 1:
        outcomes = spread(tell, seeds, options.jobs)
    counts: Counter[str] = Counter()
    violations = 0
    for outcome in outcomes:
        counts += outcome.counts
        if outcome.failure:
            violations += 1
            print(f"seed {outcome.seed}: {outcome.failure}", flush=True)
    for name in sorted(counts):
        print(f"{counts[name]:10,d}  {name}")
    missed = shortcomings(
        counts, len(seeds), FAMILIES[options.family][1] if options.family else GOALS
    )
    for one in missed:
        print(f"NOT ENOUGH: {one}")
    print(f"{len(seeds)} seeds, {violations} violations, {time.monotonic() - started_s:.0f} s")
    return 1 if violations or missed else 0


if __name__ == "__main__":
    sys.exit(main())
