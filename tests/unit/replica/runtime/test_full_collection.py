"""Old reference cycles are freed, in a pause that does not grow with the store."""

from __future__ import annotations

import contextlib
import gc
import weakref
from functools import partial

import pytest

from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.replica.runtime import full_collection
from raftkv.replica.runtime.full_collection import (
    CHECK_S_MAX,
    CHECK_S_MIN,
    FEW_OBJECTS,
    GROWN_BLOCKS,
    GROWN_BYTES,
    SLICE_INTERVAL_S,
    FullCollector,
)
from raftkv.search.engine import SearchEngine
from raftkv.search.indexer import Shared
from tests.support.kv.commands import command
from tests.support.kv.driver import apply, check_invariants, snapshot_bytes, store_at

pytestmark = pytest.mark.slow


class Cycle:
    def __init__(self) -> None:
        self.itself = self


class Process:
    """The loop, observer and peers of a collector."""

    def __init__(self) -> None:
        self.store = store_at(NEWEST)
        self.size = 0
        self.search = SearchEngine(Shared(1000, 1000, print, int))
        self.scanned: list[int] = []
        gc.unfreeze()
        gc.collect()
        FullCollector(
            self, lambda: self.store, lambda: self.size, self.announced, self, self.tables
        ).start()

    def tables(self):
        return [table for one in self.search.indexers.values() for table in one.tables()]

    def call_later(self, delay_s, callback, *arguments):
        self.delay_s, self.fire = delay_s, partial(callback, *arguments)

    def time(self):
        return 0

    def event(self, name, **fields):
        self.found = fields["objects"]

    @contextlib.contextmanager
    def announced(self):
        gc.unfreeze()
        self.scanned.append(len(gc.get_referents(*gc.get_objects())))
        gc.freeze()
        yield

    def collect(self, between=lambda: None) -> int:
        """Grow, and run until the collection; return the number of slices."""
        self.size += GROWN_BYTES
        for slices in range(10_000):
            self.fire()
            if self.delay_s != SLICE_INTERVAL_S:
                return slices
            between()
        raise AssertionError("no collection")

    def write(self, *lines: str) -> None:
        results = apply(self.store, [command(*line.split()) for line in lines])
        assert not any(isinstance(result, Exception) for result in results), results


@pytest.fixture
def process():
    gc.disable()
    yield Process()
    gc.enable()


def test_frozen_cycles_are_freed_and_checked_for_again_soon(process):
    cycles = [weakref.ref(Cycle()) for _ in range(GROWN_BLOCKS)]
    gc.freeze()
    process.fire()
    assert not any(cycle() for cycle in cycles)
    assert process.found > FEW_OBJECTS
    assert process.delay_s == CHECK_S_MIN


def test_a_process_that_does_not_grow_is_never_paused(process):
    for _ in range(100):
        process.fire()
    assert not process.scanned


def test_collections_that_find_nothing_become_rare(process):
    for _ in range(5):
        process.collect()
    assert process.delay_s == CHECK_S_MAX


WRITES = (
    "SET string{0} v EX 1000",
    "HSET small{0} f v",
    "HSET hash f{0} v",
    "HEXPIRE hash 1000 FIELDS 1 f{0}",
    "SADD set m{0}",
    "ZADD sorted {0} m{0}",
    "RPUSH list e{0}",
    "XADD stream * f {0}",
)


def test_a_collection_does_not_scan_the_store(process):
    count = 3000
    process.write(*(line.format(count) for line in WRITES))
    process.collect()
    for number in range(count):
        process.write(*(line.format(number) for line in WRITES))
    before = snapshot_bytes(process.store)
    assert process.collect() > 10
    empty, filled = process.scanned
    assert filled - empty < count
    assert snapshot_bytes(process.store) == before
    check_invariants(process.store)


def test_a_collection_does_not_scan_an_index(process):
    process.write("FT.CREATE idx SCHEMA t TEXT g TAG n NUMERIC")
    for count in (2, 6000):
        process.write(*(f"HSET k{n} t w{n // 2} g g{n // 2} n {n}" for n in range(count)))
        process.search.follow(process.store)
        while process.search.has_work:
            process.search.work()
        process.collect()
    assert process.scanned[1] - process.scanned[0] < 1000


def test_writes_between_the_slices_are_not_scanned_either(process, monkeypatch):
    monkeypatch.setattr(full_collection, "SLICE_REFERENCES", 5000)
    monkeypatch.setattr(full_collection, "LAST_ROUND_OBJECTS", 1000)
    numbers = iter(range(10**9))

    def write(count=50):
        process.write(*(f"HSET k{next(numbers)} f v" for _ in range(count)))

    write()
    process.collect()
    write(10_000)
    written = 50 * process.collect(write)
    assert process.scanned[1] - process.scanned[0] < written
    check_invariants(process.store)


def test_a_collection_waits_until_a_flush_is_freed(process):
    process.write(*(f"HSET k{number} f v" for number in range(1000)), "FLUSHALL")
    process.size += GROWN_BYTES
    for _ in range(100):
        process.fire()
    assert not process.scanned
    process.collect(process.store.free_slice)
    assert process.scanned
