"""The simulator finds planted bugs: the quickest here, all with `tests.tools.sim.mutants`.

Each runs under the default mix, from the first seed on which it was found. With another
order of random choices another seed finds it, so a few more are tried.
"""

from __future__ import annotations

import pytest

from tests.support.repo import ROOT
from tests.support.sim.mix import FIRST_MISHAP_SEED, FIRST_SEARCH_SEED
from tests.support.sim.planted.registry import all_mutants
from tests.tools.sim.mutants import STORY_BUGS, caught_by, first_finding, listing
from tests.tools.sim.short_hunt import finders, first_failure

# Name and the seed that found it first.
QUICK = {
    "B": 0,
    "N1": 4,
    "N3": 0,
    "N4": 0,
    "sent early": 0,
    "sync in flight": 0,
    "durable by index": 0,
    "own copy": 0,
    "N2": 0,
    "time": 0,
    "K": 0,
    "wiped votes": 0,
    "V": 0,
    "any log": 0,
    "E check-quorum": 0,
    "read without no-op": 0,
    "read rounds": 0,
    "fresh on arrival": 9,
    "stale transaction": 73,
    "expiry by the log": 0,
    "session image": 0,
    "session copies": 0,
    "session frees": 0,
    "session fence": 0,
    "watch skips": 0,
    "watch twice": 0,
    "watch early": 0,
    "history lost": 0,
    "history alone": 0,
    "history blurred": 0,
    "past off by one": 0,
    "range of today": 0,
    "range without removed": 0,
    "range without changed": 0,
    "range skips": 0,
    "compacted early": 0,
    "switch early": 21,
    "rights of before": 2,
    "rights late": 2,
    "nonce by place": 21,
    "received plain": 4,
    "tick raises": 0,
    "busy confirms": 1,
    "busy acknowledges": 0,
    "busy frees vote": 0,
    "index stale": FIRST_SEARCH_SEED,
    "index keeps deleted": FIRST_SEARCH_SEED,
    "no return": FIRST_MISHAP_SEED,
    "no direct return": FIRST_MISHAP_SEED,
    "return after reply": FIRST_MISHAP_SEED,
}
MORE_SEEDS = 15


@pytest.mark.long
@pytest.mark.parametrize("name", QUICK)
def test_a_planted_bug_is_found(name: str) -> None:
    first = QUICK[name]
    assert first_finding(name, range(first, first + MORE_SEEDS)).invariant


@pytest.mark.long
@pytest.mark.parametrize("name", all_mutants())
def test_a_planted_bug_fails_a_short_test(name: str) -> None:
    assert first_failure(name, [finders()[name]]), (
        "run python -m tests.tools.sim.short_hunt --write"
    )


def test_every_bug_patches_code_that_exists() -> None:
    """Planting raises an error for a missing name, or for parameters that do not fit."""
    for bug in (*all_mutants().values(), *STORY_BUGS.values()):
        with bug.plant():
            pass


def test_the_short_test_of_every_bug_exists() -> None:
    for test in finders().values():
        file, *_, function = test.partition("[")[0].split("::")
        assert f"def {function}(" in (ROOT / file).read_text(encoding="utf-8"), test


def test_every_name_is_a_mutant() -> None:
    assert set(QUICK) <= set(all_mutants()) == set(finders()) == set(caught_by())


def test_the_listing_names_the_invariant_of_each_bug() -> None:
    lines = listing()
    for name, invariant in caught_by().items():
        assert any(line.startswith(name) and line.endswith(f"({invariant})") for line in lines)
