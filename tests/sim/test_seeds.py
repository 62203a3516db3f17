"""Whole clusters under random faults, one run a seed."""

from __future__ import annotations

import os

import pytest

from tests.support.cases import long, slow
from tests.support.sim.clients.workload import command_names
from tests.support.sim.mix import FIRST_JSON_SEED
from tests.support.sim.run import fault_kinds
from tests.tools.sim.sweep import Goals, Totals, sweep

QUICK = range(1)
# In seed 243, the leader is cut off while hundreds of replies still wait for their turn.
SLOW = [range(1, 2), range(243, 244)]
# In pieces, so that none takes so long that it looks like one that hangs.
LONG = [range(2, 4), range(4, 20), range(20, 36), range(36, 52), range(52, 68)]


class Sweeps:
    """Runs each range of seeds once, and adds up what happened."""

    def __init__(self) -> None:
        self.totals = Totals()
        self._done: set[range] = set()

    def check(self, seeds: range) -> None:
        if seeds in self._done:
            return
        self._done.add(seeds)
        known = len(self.totals.broken)
        sweep(seeds, min(2, len(seeds), os.cpu_count() or 1), totals=self.totals)
        broken = self.totals.broken[known:]
        assert not broken, "\n".join(one.text for one in broken)


@pytest.fixture(scope="module")
def sweeps() -> Sweeps:
    return Sweeps()


@pytest.mark.parametrize("seeds", [QUICK, *slow(SLOW), *long(LONG)], ids=str)
def test_simulated_clusters_keep_every_guarantee_under_faults(seeds: range, sweeps: Sweeps) -> None:
    sweeps.check(seeds)


@pytest.mark.parametrize("count", [*slow([1]), *long([16])])
def test_json_documents_keep_every_guarantee_under_faults(count: int) -> None:
    sweeps = Sweeps()
    sweeps.check(range(FIRST_JSON_SEED, FIRST_JSON_SEED + count))
    assert sweeps.totals.json_seeds > count / 2


@pytest.mark.long
def test_the_seeds_cover_every_fault_and_command(sweeps: Sweeps) -> None:
    pieces = [*SLOW, *LONG]
    for seeds in pieces:
        sweeps.check(seeds)
    seeds = [seed for piece in pieces for seed in piece]
    assert not sweeps.totals.shortcomings(fault_kinds(), Goals(), len(seeds), command_names(seeds))
