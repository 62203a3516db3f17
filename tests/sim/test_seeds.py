"""Whole clusters under random faults, one run a seed."""

from __future__ import annotations

import os

import pytest

from tests.support.cases import first_short
from tests.support.sim.clients.workload import command_names
from tests.support.sim.run import fault_kinds
from tests.tools.sim.sweep import Goals, Totals, sweep

# In pieces, so that none takes so long that it looks like one that hangs.
QUICK = range(1)
# Its leader is cut off while hundreds of answers still wait for their turn.
BACKLOG = range(243, 244)
LONG = [range(1, 4), *(range(first, first + 16) for first in range(4, 68, 16)), BACKLOG]
LONG_SEEDS = sum(len(piece) for piece in LONG)


@pytest.fixture(scope="module")
def totals() -> Totals:
    """What all pieces have done so far."""
    return Totals()


@pytest.mark.slow
@pytest.mark.parametrize("seeds", first_short([QUICK, *LONG]), ids=str)
def test_no_promise_is_broken(seeds: range, totals: Totals) -> None:
    broken = len(totals.broken)
    sweep(seeds, 1 if seeds is QUICK else min(2, os.cpu_count() or 1), totals=totals)
    assert not totals.broken[broken:], "\n".join(one.text for one in totals.broken[broken:])


@pytest.mark.slow
@pytest.mark.long
def test_enough_happened_that_one_could_have_been(totals: Totals) -> None:
    if totals.seeds + len(totals.broken) < LONG_SEEDS:
        pytest.skip("not all seeds were run before")
    assert not totals.shortcomings(fault_kinds(), Goals(), LONG_SEEDS, command_names())
