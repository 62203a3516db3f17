"""Workers of a simulated node: background jobs, and syncs that block the loop.

`SimWorker` models a thread: its job completes after a delay, while the simulation continues.
`SimSyncer` models the production sync worker: while the disk is fast it syncs inline on the loop,
and the process can crash before, during or right after that.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from raftkv.replica.event_loop import SYNC_SLOW_S

if TYPE_CHECKING:
    from tests.support.sim.node import SimNode

# How long an inline sync blocks the loop, on a disk of normal speed.
ON_LOOP_MS = (0.05, 0.9)
# Number of syncs that go to the thread after a slow one.
_ON_THREAD_AFTER_SLOW = 8
_SLOW_MS = SYNC_SLOW_S * 1000


class Crash(BaseException):
    """The process crashes here, between two effects."""


class SimWorker:
    """Runs each job after a random delay. A sync covers the writes before its submission."""

    def __init__(self, node: SimNode, delay_ms: tuple[float, float]) -> None:
        self._node = node
        self._delay_ms = delay_ms
        self._queue: list[tuple[Callable[[], Any], Callable[[Any], None], int]] = []
        self._running = False

    @property
    def busy(self) -> bool:
        """Whether a job is queued or running."""
        return self._running or bool(self._queue)

    def submit(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Run `job` later, then call `done` with its result or exception."""
        self._queue.append((job, done, self._node.disk.number))
        self._start()

    def _start(self) -> None:
        if self._running or not self._queue:
            return
        self._running = True
        node = self._node
        life = node.life
        delay = node.world.random.uniform(*self._delay_ms) * node.slow_disk + node.sync_delay_ms
        if node.slow_disk > 1.0 or node.sync_delay_ms:
            node.slow_until_ms = max(node.slow_until_ms, node.world.now_ms + delay)
        node.world.after(delay, lambda: self._run(life))

    def _run(self, life: int) -> None:
        node = self._node
        if life != node.life or not node.alive:
            return
        if node.is_frozen:
            node.world.after(node.frozen_for_ms, lambda: self._run(life))
            return
        job, done, limit = self._queue.pop(0)
        self._running = False
        node.guarded(lambda: self._carry_out(job, done, limit))
        if node.alive and life == node.life:
            self._start()

    def _carry_out(self, job: Callable[[], Any], done: Callable[[Any], None], _limit: int) -> None:
        done(_outcome(job))


class SimChecker:
    """Runs the checks of files. Its delays are fixed, so that they change nothing else in a run."""

    def __init__(self, node: SimNode) -> None:
        self._node = node
        self._life = node.life

    def submit(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Run `job` later, and call `done` later still: the files change in between."""
        self._later(lambda: self._later(partial(done, _outcome(job))))

    def _later(self, action: Callable[[], None]) -> None:
        node = self._node

        def run() -> None:
            if self._life == node.life and node.alive:
                self._later(action) if node.is_frozen else node.guarded(action)

        node.world.after(3.0 + node.frozen_for_ms, run)


class SimSyncer(SimWorker):
    """Syncs on the loop or on a thread, as `raftkv.replica.event_loop.SyncWorker` does.

    Each process draws the fraction of syncs that run on the loop: none, half or nearly all. As in
    production, other disk work or a slow sync sends the next syncs to the thread.
    """

    def __init__(
        self, node: SimNode, delay_ms: tuple[float, float], *, others_busy: Callable[[], bool]
    ) -> None:
        super().__init__(node, delay_ms)
        self._others_busy = others_busy
        self.share_on_loop = node.world.random.choice((0.0, 0.5, 0.95))
        self._on_thread_left = 0

    def submit(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Run `job` now or later, then call `done` with its result or exception."""
        node = self._node
        if self._on_thread_left:
            self._on_thread_left -= not node.sync_delay_ms
        elif not self.busy and not self._others_busy() and node.world.chance(self.share_on_loop):
            took_ms = node.world.random.uniform(*ON_LOOP_MS) * node.slow_disk + node.sync_delay_ms
            if took_ms > _SLOW_MS:
                self._on_thread_left = _ON_THREAD_AFTER_SLOW
            # This process is blocked meanwhile; the others keep running.
            node.paused_until_ms = max(node.paused_until_ms, node.world.now_ms + took_ms)
            node.cluster.events["sync_on_loop"] = node.cluster.events.get("sync_on_loop", 0) + 1
            self._carry_out(job, done, node.disk.number)
            return
        super().submit(job, done)

    def _carry_out(self, job: Callable[[], Any], done: Callable[[Any], None], limit: int) -> None:
        node = self._node
        node.disk.begin_job(limit)
        try:
            outcome = _outcome(job)
        finally:
            node.disk.end_job()
        # A crash here leaves data that is durable but was never reported as such.
        node.effect("sync")
        done(outcome)


def _outcome(job: Callable[[], Any]) -> Any:
    try:
        return job()
    except Exception as error:
        return error
