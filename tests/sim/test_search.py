"""Searches equal a scan in simulated clusters, and the checks notice when they do not."""

from collections import Counter

import pytest

from raftkv.kv.state.changed_keys import ChangedKeys
from raftkv.kv.store import KvStore
from raftkv.replica.reads.read_path import ReadPath
from raftkv.replica.search_runner import SearchRunner
from raftkv.search import deletion
from raftkv.search.contents.index import Index
from tests.support.sim.cluster import Violation
from tests.support.sim.disasters.life import Run
from tests.support.sim.mix import FIRST_SEARCH_SEED
from tests.support.sim.search.readers import EQUALS_SCAN
from tests.support.sim.search.story import SEARCH_GOALS, changing_documents

_READ_SLICED = ReadPath.read_sliced


def _without_barrier(reads, command, completion, **_):
    _READ_SLICED(reads, command, completion, linearizable=False)


DEFECTS = {
    "trimming": (ChangedKeys, "_save_unread", lambda *_: None, "equal_a_scan"),
    "expiry": (Index, "expire", lambda _: (), "equal_a_scan|searches_do_not_fail"),
    "leases": (KvStore, "lost_keys", lambda _: (), "equal_a_scan"),
    "overdue": (KvStore, "sliced_meets_overdue", lambda *_: False, "do_not_see_expired"),
    "barrier": (ReadPath, "read_sliced", _without_barrier, "are_linearizable|do_not_see_expired"),
    "invalid": (SearchRunner, "_is_indexed", lambda *_: True, "drops_delete_only"),
    "incomplete": (deletion, "BUCKET_COUNT", 512, "drops_delete_all"),
}


def situations_of_many_seeds(count=10) -> Counter[str]:
    seeds = range(FIRST_SEARCH_SEED, FIRST_SEARCH_SEED + count)
    return sum((changing_documents(Run(seed)).noted for seed in seeds), Counter())


def test_searches_equal_a_scan_while_documents_change():
    cluster = changing_documents(Run(FIRST_SEARCH_SEED), faults_ms=0)
    assert cluster.invariants.checks[EQUALS_SCAN] > 20


@pytest.mark.long
@pytest.mark.pure
def test_searches_equal_a_scan_in_every_situation():
    expired = [f"search_with_expired_{what}" for what in ("key", "field", "lease")]
    assert {*SEARCH_GOALS, *expired} <= set(situations_of_many_seeds())


@pytest.mark.long
@pytest.mark.parametrize("name", DEFECTS)
def test_a_defect_of_indexes_is_found(name, monkeypatch):
    *patch, invariant = DEFECTS[name]
    monkeypatch.setattr(*patch)
    with pytest.raises(Violation, match=invariant):
        # The rarest defect shows in a quarter of the seeds, and each change moves those seeds.
        situations_of_many_seeds(30)
