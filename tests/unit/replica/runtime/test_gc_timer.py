"""The garbage collector runs often, scans few objects, and never scans all of them."""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.applier import BULK_BYTES_MIN
from raftkv.replica.runtime.gc_timer import IDLE_PASS_S, PASS_S, SECOND_LOOK_PASSES, GcTimer
from tests.support.sim.cluster import SimCompletion
from tests.support.sim.healthy_cluster import healthy, leader_of


class FakeHandle:
    def __init__(self) -> None:
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class FakeLoop:
    """An event loop that runs its timers on demand."""

    def __init__(self) -> None:
        self.callback: Callable[[], None] | None = None
        self.handle = FakeHandle()

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> FakeHandle:
        self.delay_s = delay_s
        self.callback = callback
        self.handle = FakeHandle()
        return self.handle

    def run(self, passes: int) -> None:
        for _ in range(passes):
            assert self.callback is not None
            self.callback()


class Knot:
    """A reference cycle, which only the collector can free."""

    def __init__(self) -> None:
        self.itself = self


@pytest.fixture
def loop() -> FakeLoop:
    return FakeLoop()


@pytest.fixture
def timer(loop: FakeLoop) -> Iterator[GcTimer]:
    timer = GcTimer(cast(asyncio.AbstractEventLoop, loop))
    timer.start()
    try:
        yield timer
    finally:
        timer.stop()
        assert loop.handle.cancelled
        assert gc.isenabled()
        gc.unfreeze()


@pytest.mark.usefixtures("timer")
def test_garbage_is_collected_only_by_the_timer(loop: FakeLoop) -> None:
    assert not gc.isenabled()
    knot = weakref.ref(Knot())
    assert knot() is not None
    loop.run(1)
    assert knot() is None


@pytest.mark.usefixtures("timer")
def test_survivors_of_a_pass_are_scanned_once_more(loop: FakeLoop) -> None:
    knot: Any = Knot()
    found = weakref.ref(knot)
    loop.run(1)
    del knot
    loop.run(SECOND_LOOK_PASSES)
    assert found() is None


@pytest.mark.usefixtures("timer")
def test_entries_are_untracked_after_the_first_pass(loop: FakeLoop) -> None:
    entries = {b"%d" % number: (b"value", 0, number, number, 1) for number in range(1000)}
    loop.run(1)
    assert not any(map(gc.is_tracked, entries.values()))


def test_passes_are_rare_only_while_little_is_allocated(loop: FakeLoop, timer: GcTimer) -> None:
    loop.run(2)
    assert loop.delay_s == IDLE_PASS_S
    entries = [[number] for number in range(1000)]
    loop.run(1)
    assert loop.delay_s == PASS_S
    entries += [[number] for number in range(1000)]
    timer.after_bulk()
    loop.run(1)
    assert loop.delay_s == PASS_S, "frozen objects count too"
    loop.run(1)
    assert loop.delay_s == IDLE_PASS_S


@pytest.mark.usefixtures("timer")
def test_a_pass_holds_no_tuple_that_another_thread_is_building(loop: FakeLoop) -> None:
    begun, may_end = threading.Event(), threading.Event()

    def items() -> Iterator[int]:
        yield 1
        begun.set()
        may_end.wait(30)

    def switch_threads(_frame: object, event: str, function: object) -> None:
        if event == "c_return" and function is gc.get_objects:
            may_end.set()
            built.exception(30)

    with ThreadPoolExecutor(1) as thread:
        built = thread.submit(tuple, items())
        assert begun.wait(30)
        sys.setprofile(switch_threads)
        try:
            loop.run(1)
        finally:
            sys.setprofile(None)
            may_end.set()
    assert built.result() == (1,)


def objects_looked_at(loop: FakeLoop) -> list[int]:
    """Return how many tracked objects each of the next passes scans."""
    looked_at: list[int] = []

    def note(phase: str, _: dict[str, int]) -> None:
        if phase == "start":
            looked_at.append(len(gc.get_objects(0)) + len(gc.get_objects(1)))

    gc.callbacks.append(note)
    try:
        loop.run(SECOND_LOOK_PASSES)
    finally:
        gc.callbacks.remove(note)
    assert len(looked_at) == SECOND_LOOK_PASSES
    return looked_at


@pytest.mark.usefixtures("timer")
def test_the_keys_are_not_walked_again(loop: FakeLoop) -> None:
    entries = [[number] for number in range(50_000)]
    loop.run(2 * SECOND_LOOK_PASSES)
    assert max(objects_looked_at(loop)) < len(entries) / 10


def test_objects_from_a_large_batch_are_not_scanned(loop: FakeLoop, timer: GcTimer) -> None:
    timer.before_bulk()
    entries = [[number] for number in range(50_000)]
    timer.after_bulk()
    assert max(objects_looked_at(loop)) < len(entries) / 10


def test_cycles_from_before_a_large_batch_are_freed(timer: GcTimer) -> None:
    knot = weakref.ref(Knot())
    timer.before_bulk()
    timer.after_bulk()
    assert knot() is None


def test_cached_tuples_are_released_without_walking_the_keys(
    loop: FakeLoop, timer: GcTimer
) -> None:
    old: Any = Knot()
    loop.run(SECOND_LOOK_PASSES)
    found = weakref.ref(old)
    entries = [(number, 0, 0, 0, 0) for number in range(2000)]
    del old, entries
    before = sys.getallocatedblocks()
    timer.empty_free_lists()
    loop.run(100)
    assert sys.getallocatedblocks() <= before - 1000
    # A pass over the old objects would have found this cycle.
    assert found() is not None


class NotingCollector:
    def __init__(self) -> None:
        self.heard: list[str] = []

    def before_bulk(self) -> None:
        self.heard.append("before")

    def after_bulk(self) -> None:
        self.heard.append("after")


def test_a_replica_tells_of_large_batches() -> None:
    cluster = healthy(5, size=3)
    leader = leader_of(cluster)
    collectors = [NotingCollector() for _ in cluster.nodes]
    for node, collector in zip(cluster.nodes.values(), collectors, strict=True):
        node.replica._applier.collector = collector

    def write(count: int) -> None:
        done: list[Any] = []
        completion = SimCompletion(lambda results, failure: done.append(results or failure))
        value = bytes(100)
        leader.replica.writes.propose(
            [(int(Opcode.SET), b"key%d" % number, value) for number in range(count)], completion
        )
        cluster.run_until(lambda: bool(done) and cluster.converged())
        assert isinstance(done[0], list)

    write(1)
    assert not any(collector.heard for collector in collectors)
    write(BULK_BYTES_MIN // 100)
    assert all(collector.heard == ["before", "after"] for collector in collectors)


@pytest.mark.usefixtures("timer")
def test_the_rows_of_a_huge_reply_are_not_scanned(loop):
    rows = [[] for _ in range(150_000)]
    loop.run(1)
    # Survivors of a scan are listed, and frozen objects are not.
    assert len(gc.get_objects()) < len(rows)
