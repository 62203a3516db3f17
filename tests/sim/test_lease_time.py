"""Lease time is judged at every committed stamp, and a wrong one is noticed."""

from __future__ import annotations

import pytest

from raftkv.kv.store import KvStore
from raftkv.replica.clock.batch_clock import BatchClock, LogTime
from raftkv.types import Term
from tests.support.sim.checks.lease_time import LeaseTimeWatch
from tests.support.sim.cluster import Violation
from tests.support.sim.run import run_seed

# Which of them show a fault changes with each new step of the workload.
SEEDS = range(1, 11)


def broken_invariant(seed: int) -> str | None:
    try:
        run_seed(seed, duration_ms=8000)
    except Violation as violation:
        return violation.invariant
    return None


class Stores:
    """Applies stamps one after the other."""

    def __init__(self) -> None:
        self.watch = LeaseTimeWatch()
        self.store = KvStore()

    def apply(self, now_ms: float, lease_time_ms: int, term: int = 1) -> str:
        """Let a leader stamp a batch that is committed; return what was wrong."""
        self.watch.stamped(now_ms, Term(term), 0, lease_time_ms)
        return self.applied(lease_time_ms, term)

    def applied(self, lease_time_ms: int, term: int = 1) -> str:
        """Apply a batch that was stamped so in that term; return what was wrong."""
        self.store.applied_index += 1
        self.store._keyspace.lease_time_ms = lease_time_ms
        self.watch.note(self.store, Term(term))
        return self.watch.problem


def test_time_that_passes_under_one_leader_is_counted() -> None:
    stores = Stores()
    assert [stores.apply(1000 + passed, passed) for passed in (0, 50, 5000)] == ["", "", ""]
    assert "lost" in stores.apply(8000, 6000)


def test_the_election_gap_is_not_counted() -> None:
    stores = Stores()
    assert stores.apply(1000, 500) == ""
    assert stores.apply(4000, 500, term=2) == ""
    assert stores.watch.gaps_ms == pytest.approx(2940)
    assert stores.apply(5000, 1500, term=2) == ""


def test_equal_timestamps_of_different_leaders_are_distinguished() -> None:
    """It begins where its store is, which has not applied all of its log yet."""
    stores = Stores()
    assert stores.apply(1000, 500) == ""
    for made_ms, lease_time_ms in ((1100, 600), (1200, 700)):
        stores.watch.stamped(made_ms, Term(1), 0, lease_time_ms)
        stores.watch.stamped(2000 + made_ms // 100, Term(2), 0, lease_time_ms)
        assert stores.applied(lease_time_ms) == ""
    assert stores.watch.gaps_ms == 0


def test_lease_time_that_gains_more_than_clock_drift_is_detected() -> None:
    stores = Stores()
    assert stores.apply(1000, 500) == ""
    assert stores.apply(2000, 1520) == ""
    assert "gained" in stores.apply(3000, 2560, term=2)


def _too_fast(time: LogTime) -> int:
    return time._lease_base + 2 * (time.read_ms - time._started_ms)


def _too_slow(time: LogTime) -> int:
    return time._lease_base + (time.read_ms - time._started_ms) // 2


_lead = BatchClock.lead


def _ahead(clock: BatchClock, term: Term, present_ms: int, store: KvStore) -> None:
    """Count the time before the leadership began."""
    _lead(clock, term, present_ms, store)
    assert clock._time is not None
    clock._time._lease_base += 2000


FAULTS = {
    "too fast": (LogTime, "lease_time_ms", property(_too_fast), "leases_end_in_time"),
    "too slow": (LogTime, "lease_time_ms", property(_too_slow), "time_goes_on_under_a_leader"),
    "ahead": (BatchClock, "lead", _ahead, "leases_end_in_time"),
}


@pytest.fixture(params=FAULTS)
def invariant(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Let leaders count wrongly, and name the invariant that this breaks."""
    owner, name, wrong, broken = FAULTS[request.param]
    monkeypatch.setattr(owner, name, wrong)
    return broken


def test_a_planted_lease_time_bug_is_detected(invariant: str) -> None:
    # In some seeds, slow lease time first makes a lease end late.
    assert invariant in map(broken_invariant, SEEDS)


@pytest.mark.long
def test_most_seeds_detect_a_planted_lease_time_bug(invariant: str) -> None:
    assert [broken_invariant(seed) for seed in SEEDS].count(invariant) > len(SEEDS) / 2


@pytest.mark.long
def test_all_seeds_pass_without_a_planted_bug() -> None:
    assert not any(map(broken_invariant, SEEDS))
