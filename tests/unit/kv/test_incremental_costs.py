"""No piece of work on a million keys may stop the loop for long.

Compares the longest piece with the whole work in the same run: the machine's
speed does not matter.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Iterable, Iterator

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, free_all
from tests.support.kv.incremental_work import KEYS, batches_of_sets, frees, scan_pages

pytestmark = pytest.mark.slow
# For work that cannot be repeated: a pause of the processor may hit two of its steps.
OUTLIERS = 2
RUNS_MAX = 3
SHARE_MAX = 1 / 100


@pytest.fixture(scope="module")
def store() -> Iterator[KvStore]:
    """A million keys, a tenth of them expiring."""
    gc.collect()
    gc.disable()
    try:
        store = KvStore()
        for first in range(0, KEYS, 1000):
            commands = [(1, b"key:%012d" % n, b"x" * 50) for n in range(first, first + 900)]
            commands += [
                (2, b"key:%012d" % n, b"x" * 50, 0, None, 10**6 + n, b"set")
                for n in range(first + 900, first + 1000)
            ]
            apply(store, commands)
        yield store
        store.retire()
        free_all(store)
    finally:
        gc.enable()


def time_steps(steps: Iterable[object]) -> list[float]:
    """Return the CPU seconds of each step."""
    durations = []
    iterator = iter(steps)
    while True:
        started = time.thread_time()
        try:
            next(iterator)
        except StopIteration:
            return durations
        durations.append(time.thread_time() - started)


def measure(steps: Iterable[object]) -> tuple[float, float]:
    """Return the CPU seconds of the longest step, ignoring outliers, and of all steps."""
    durations = sorted(time_steps(steps))
    return durations[-1 - OUTLIERS], sum(durations)


def assert_short_steps(work: Callable[[], Iterable[object]]) -> None:
    """Fail if one step of the work takes `SHARE_MAX` of the whole in every run.

    A virtual machine charges its own pauses to the running thread, and they hit any number of
    steps. Only a step that has too much to do is long each time.
    """
    least = time_steps(work())
    for _ in range(RUNS_MAX - 1):
        if max(least) >= sum(least) * SHARE_MAX:
            least = list(map(min, least, time_steps(work()), strict=True))
    assert max(least) < sum(least) * SHARE_MAX, f"step {least.index(max(least))} of {len(least)}"


def test_snapshot_is_written_and_loaded_in_short_steps(store: KvStore) -> None:
    pieces: list[bytes] = []
    loaders: list[SnapshotLoader] = []

    def write() -> Iterator[None]:
        pieces.clear()
        return map(pieces.append, store.start_snapshot().slices())

    def load() -> Iterator[None]:
        loaders[:] = [SnapshotLoader()]
        return map(loaders[0].feed, pieces)

    assert_short_steps(write)
    assert_short_steps(load)
    restored = loaders[0].finish()
    assert restored.status.key_count == KEYS
    restored.retire()
    _, whole = measure(frees(restored))
    assert whole > 0


def test_sliced_reads_and_scans_run_in_short_steps(store: KvStore) -> None:
    assert_short_steps(lambda: store.sliced((int(Opcode.KEYS), b"*7*")))
    assert_short_steps(lambda: store.sliced((int(Opcode.COUNTKEYSINSLOT), 77)))
    assert_short_steps(lambda: scan_pages(store, 1000))
    assert_short_steps(lambda: scan_pages(store, 10**9))


def test_writes_stay_cheap_during_a_snapshot(store: KvStore) -> None:
    _, usual = measure(batches_of_sets(store, 200))
    image = store.start_snapshot()
    slices = image.slices()
    next(slices)
    _, under_image = measure(batches_of_sets(store, 200))
    image.close()
    # Copying one bucket for each key would cost some fifty times as much.
    assert under_image < 4 * usual


def test_expiry_and_flush_are_sliced(store: KvStore) -> None:
    def expiries() -> Iterator[None]:
        while store.status.next_deadline_ms is not None:
            apply(store, [], at_ms=10**9)
            yield

    mortal_keys = len(store._keyspace.deadlines)
    assert mortal_keys > KEYS // 20
    longest, total = measure(expiries())
    assert store.status.key_count == KEYS - mortal_keys
    # More than a hundred slices.
    assert longest < total / 20
    started = time.thread_time()
    apply(store, [(int(Opcode.FLUSH),)])
    flush = time.thread_time() - started
    longest, total = measure(frees(store))
    assert store.status.key_count == 0
    assert longest < total / 20
    assert flush < total / 20
