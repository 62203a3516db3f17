"""Evictions under faults and changing rules, and restores across them, in the simulator."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.support.cases import long, slow
from tests.support.sim.caches.stories import CACHE_GOALS, changing_caches, restore_caches
from tests.support.sim.disasters.life import Run
from tests.support.sim.disasters.run import SEEDS_PER_GOAL, outcome_of
from tests.support.sim.planted.caches import CACHE_BUGS
from tests.tools.sim.mutants import seed_that_finds

# With another order of random choices, a later seed finds a planted bug.
MORE_SEEDS = 30


@pytest.mark.parametrize("seed", [*slow([0]), *long(range(1, 4))])
def test_only_keys_that_may_be_evicted_go(seed: int) -> None:
    run = Run(seed)
    changing_caches(run)
    assert run.counts["victims_evicted"]
    assert run.counts["victims_changed"]


@pytest.mark.parametrize("seed", [2, *slow([1]), *long(range(3, 8))])
def test_a_restore_across_evictions_matches_the_model(seed: int) -> None:
    run = Run(seed)
    restore_caches(run)
    assert run.clusters[0].invariants.checks["restored_across_evictions"]


@pytest.mark.long
def test_every_kind_of_stale_victim_occurs() -> None:
    counts: Counter[str] = Counter()
    for seed in range(SEEDS_PER_GOAL):
        outcome = outcome_of(seed, family="caches")
        assert not outcome.failure
        counts += outcome.counts
        if not (missing := set(CACHE_GOALS) - set(counts)):
            break
    assert not missing


@pytest.mark.long
@pytest.mark.parametrize("name", CACHE_BUGS)
def test_a_planted_bug_is_found(name: str) -> None:
    first = CACHE_BUGS[name].seed
    assert seed_that_finds(name, range(first, first + MORE_SEEDS)) is not None
