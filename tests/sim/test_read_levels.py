"""Reads under the schemes that aim at them, and the planted bugs that each must find.

Without other faults, so that a run is short: the mix of the seeds brings the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from raftkv.engine.core import RaftCore
from tests.support.cases import long
from tests.support.sim.clients.read_levels import Readers
from tests.support.sim.cluster import SimCluster, Violation
from tests.support.sim.faults import scenarios
from tests.support.sim.faults.nemesis import Nemesis
from tests.support.sim.mix import draw
from tests.support.sim.planted.registry import all_mutants

Scheme = Callable[[Nemesis], Iterator[float]]
ROUNDS = 6
AIMED_AT = {
    "lease transfer": scenarios.unheard_successor,
    "lease restart": scenarios.restart_in_lease,
    "lease refused": scenarios.refused_leader,
    "lease arrival": scenarios.answers_after_the_end,
    "lease unproven": scenarios.answers_after_the_end,
    "index without round": scenarios.reads_in_a_minority,
    "fresh unproven": scenarios.reads_in_a_minority,
}


def play(
    seed: int, scheme: Scheme, core_class: type[RaftCore] = RaftCore, *, is_varied: bool = False
) -> SimCluster:
    """Let a scheme happen several times to an otherwise healthy cluster.

    With `is_varied`, the seed chooses the size of the cluster and the delays of its links.
    """
    mix = replace(draw(seed), pause_ms=(1e9, 1e9))
    if not is_varied:
        size = 5 if scheme is scenarios.reads_in_a_minority else 3
        mix = replace(mix, size=size, delay_ms=(0.1, 1.0))
    cluster = SimCluster(seed, size=mix.size, core_class=core_class)
    cluster.start()
    cluster.run_until(lambda: cluster.leader() is not None, 10_000)
    nemesis = Nemesis(cluster, mix)
    readers = Readers(cluster)
    for _ in range(ROUNDS):
        cluster.run_until(lambda: cluster.converged() and cluster.leader() is not None, 20_000)
        cluster.run(500)
        nemesis._of(scheme)()
        cluster.run(2500)
    assert readers.counts["read_lease_served"]
    assert nemesis.fired[scheme.__name__]
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *long([1, 2])])
@pytest.mark.parametrize("scheme", sorted(set(AIMED_AT.values()), key=lambda one: one.__name__))
def test_proofs_hold_under_the_schemes_that_aim_at_them(scheme: Scheme, seed: int) -> None:
    play(seed, scheme)


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(AIMED_AT))
def test_planted_bugs_of_reads_are_found_by_their_scheme(name: str) -> None:
    with all_mutants()[name].plant() as core_class:
        for seed in range(8):
            try:
                play(seed, AIMED_AT[name], core_class)
            except Violation as error:
                assert name.split(" ")[0] in error.invariant.replace("staleness", "fresh lease")
                return
    pytest.fail(f"{name} was not found")


@pytest.mark.long
@pytest.mark.parametrize("first", range(7_210_000, 7_210_500, 50))
def test_leases_hold_while_firewalls_refuse_living_leaders(first: int) -> None:
    old_promises = 0
    for seed in range(first, first + 50):
        cluster = play(seed, scenarios.refused_leader, is_varied=True)
        assert cluster.network.happened["living_leader_refuses"], seed
        old_promises += cluster.noted["old_promise"]
    assert old_promises
