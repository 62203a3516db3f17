"""Observers and witnesses, lost majorities, backups and restores in the simulator."""

from __future__ import annotations

import re
from typing import NamedTuple

import pytest

from tests.support.cases import long, slow
from tests.support.repo import ROOT
from tests.support.sim.disasters import situations
from tests.support.sim.disasters.life import Mixture, Run
from tests.support.sim.disasters.run import outcome_of, run_seed
from tests.support.sim.disasters.stories import STORIES
from tests.support.sim.planted.disasters import BUGS
from tests.tools.sim.mutants import seed_that_finds

PAGE = ROOT / "docs" / "concepts" / "roles.md"
COLUMNS = "| data voters | witnesses | quorum | voters that may be down | disks that may be lost |"
# With another order of random choices, a later seed finds a planted bug.
MORE_SEEDS = 60


class Row(NamedTuple):
    data_voters: int
    witnesses: int
    quorum: int
    down: int
    disks: int

    def __str__(self) -> str:
        return f"{self.data_voters} data voters, {self.witnesses} witnesses"


def table() -> list[Row]:
    """Read the table of mixtures from the manual."""
    _, _, rest = PAGE.read_text(encoding="utf-8").partition(COLUMNS + "\n")
    _, *lines = rest.partition("\n\n")[0].splitlines()
    return [Row(*map(int, re.findall(r"[^| ]+", line))) for line in lines]


# Seeds 0 to 4 run one story each. In seed 205, one step commits entries and promotes a witness.
@pytest.mark.parametrize("seed", [2, *slow([0, 1, 3, 4, 205]), *long(range(5, 15))])
def test_no_rule_is_broken(seed: int) -> None:
    outcome = outcome_of(seed)
    assert not outcome.failure
    assert outcome.counts[STORIES[seed % len(STORIES)].__name__] == 1
    assert outcome.counts["writes_acknowledged"] + outcome.counts["operations_checked"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("situation", situations.SITUATIONS, ids=lambda one: one.__name__)
def test_no_rule_is_broken_in_a_rare_situation(situation) -> None:
    run = Run(0)
    situation(run)
    assert run.ledgers[0].acknowledged


@pytest.mark.slow
def test_a_seed_gives_the_same_run_again() -> None:
    traces = [[one.world.trace_hash for one in run_seed(3).clusters] for _ in range(2)]
    assert traces[0] == traces[1]


def test_the_table_has_the_smallest_cluster_with_a_witness() -> None:
    assert Row(2, 1, 2, 1, 1) in table()


@pytest.mark.slow
@pytest.mark.parametrize("row", table(), ids=str)
def test_a_mixture_serves_with_as_many_nodes_down_as_the_manual_says(row: Row) -> None:
    assert row.quorum == row.data_voters + row.witnesses - row.down
    mixture = Mixture(row.data_voters, row.witnesses, observers=1)
    for seed, loss in enumerate(situations.losses(mixture, row.down)):
        assert situations.serves_after(Run(seed), mixture, loss), loss
    one_more = situations.losses(mixture, row.down + 1)[-1]
    assert not situations.serves_after(Run(0), mixture, one_more)


@pytest.mark.slow
@pytest.mark.parametrize("row", table(), ids=str)
def test_a_mixture_keeps_its_writes_with_as_many_disks_lost_as_the_manual_says(row: Row) -> None:
    mixture = Mixture(row.data_voters, row.witnesses)
    for seed, loss in enumerate(situations.losses(mixture, row.disks)):
        assert situations.writes_lost_after(Run(seed), mixture, loss) == 0, loss
    one_more = [one for one in situations.losses(mixture, row.disks + 1) if one.with_leader][-1]
    assert situations.writes_lost_after(Run(0), mixture, one_more) > 0


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str) -> None:
    first = BUGS[name].seed
    assert seed_that_finds(name, range(first, first + MORE_SEEDS)) is not None
