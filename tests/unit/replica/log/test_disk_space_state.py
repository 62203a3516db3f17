"""The `full` state starts with the first write that has no room, and ends only with new space."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.errors import DiskFullError
from raftkv.replica.log.disk_space import RETRY_MS, DiskSpaceGuard
from tests.support.fakes import FakeClock, FakeObserver

SEGMENT_BYTES = 1000


class FakeWal:
    """A log with some room, on a disk with or without space for one more segment."""

    path = "/data"

    def __init__(self) -> None:
        self.room = 0
        self.disk_has_space = True
        self.prepared = False

    def room_bytes(self) -> int:
        return self.room + SEGMENT_BYTES * self.prepared

    def can_take_segment(self, needed_bytes: int) -> bool:
        return self.disk_has_space

    def missing_bytes(self, needed_bytes: int = 0) -> int:
        return SEGMENT_BYTES

    def needs_segment(self) -> bool:
        return not self.prepared

    def prepare_segment(self, needed_bytes: int = 0) -> None:
        if not self.disk_has_space:
            raise DiskFullError("no space")
        self.prepared = True


class Worker:
    def submit(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        raise AssertionError("not used here")


class BusyWorker:
    """A worker that is busy with other jobs."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Callable[[], Any], Callable[[Any], None]]] = []

    def submit(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self.jobs.append((job, done))

    def run(self) -> None:
        jobs, self.jobs = self.jobs, []
        for job, done in jobs:
            try:
                done(job())
            except DiskFullError as error:
                done(error)


def test_the_state_does_not_come_and_go_with_the_size_of_a_write() -> None:
    wal, clock, observer = FakeWal(), FakeClock(), FakeObserver()
    guard = DiskSpaceGuard(
        wal=wal, background=Worker(), observer=observer, clock=clock, fail=lambda error: None
    )  # type: ignore[arg-type]  # fmt: skip
    wal.room, wal.disk_has_space = 100, False
    assert not guard.check(50)
    assert not guard.full
    assert guard.check(200)
    for needed_bytes in (0, 50, 200, 10):
        assert not guard.check(needed_bytes)
        assert guard.full
    # Space has returned, but the guard does not check again immediately.
    wal.disk_has_space = True
    assert not guard.check(10)
    clock.now = RETRY_MS
    assert guard.check(10)
    assert not guard.full
    assert observer.names() == ["disk_full", "disk_space_returned"]


def test_a_disk_that_fills_up_while_the_worker_is_busy_is_seen_before_a_write() -> None:
    """A rotation that finds no space would stop the node, although the disk has not failed."""
    wal, clock, observer, worker = FakeWal(), FakeClock(), FakeObserver(), BusyWorker()
    guard = DiskSpaceGuard(
        wal=wal, background=worker, observer=observer, clock=clock, fail=lambda error: None
    )  # type: ignore[arg-type]  # fmt: skip
    wal.room = 100
    guard.prepare()
    assert not guard.check(200)
    assert not guard.full
    wal.disk_has_space = False
    assert guard.check(200)
    assert guard.full
    worker.run()
    assert not guard.check(200)
    wal.disk_has_space = True
    clock.now = RETRY_MS
    assert guard.check(200)
    assert not guard.full
