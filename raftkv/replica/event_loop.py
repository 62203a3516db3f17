"""The asyncio side of a replica: scheduling its turns, the system clock and worker threads.

`TurnScheduler` calls `Replica.turn` after each pass of the event loop in which input arrived, when
a deadline passes, and immediately if there is nothing to wait for. `ThreadWorker` runs blocking
jobs in order on its own thread, and calls back on the loop's thread. No lock guards any state,
because everything except the jobs runs on one thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import queue
import threading
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftkv.replica.replica import Replica

# Longest sleep of the scheduler. Deadlines rarely move, and `wake` is called whenever one moves
# earlier.
_SLEEP_MS_MAX: Final = 1000
# How long a worker waits after its last job before it calls `when_idle`.
IDLE_S: Final = 1.0
# Longest wait for a running job when the node stops.
_JOIN_S: Final = 0.5
# Syncs run on the event loop while their recent average is below this ...
SYNC_FAST_S: Final = 0.0008
_SYNC_SAMPLES: Final = 16
# ... and none of the recent ones took longer than this, the most that clients should wait.
SYNC_SLOW_S: Final = 0.004
_SYNC_PENALTY: Final = 32
# A sync this long could cost an election on the loop, so all stay on the thread for `_WARY_S`.
SYNC_STALL_S: Final = 0.25
_WARY_S: Final = 60.0
# Longest pause of the loop to let a sync start on the thread.
_HANDOVER_S: Final = 0.001


class SystemClock:
    """The clock of this machine."""

    def now_ms(self) -> int:
        """Milliseconds since boot, suspend included where the system counts it."""
        return time.clock_gettime_ns(_BOOT_CLOCK) // 1_000_000

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch."""
        return time.time_ns() // 1_000_000

    def boot(self) -> str:
        """Return the kernel's boot id, or "" if the system has none."""
        try:
            return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        except OSError, ValueError:
            return ""


_BOOT_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class ThreadWorker:
    """Runs blocking jobs in order on one thread."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        name: str,
        *,
        when_idle: Callable[[], None] | None = None,
        idle_s: float = IDLE_S,
    ) -> None:
        """Start the thread.

        Args:
            loop: Event loop that runs the callbacks.
            name: Name of the thread.
            when_idle: Called on the thread once per idle period, including one before the first
                job.
            idle_s: Time without a job after which the thread is idle.
        """
        self._loop = loop
        self._when_idle = when_idle
        self._idle_s = idle_s
        self._jobs: queue.SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]] | None] = (
            queue.SimpleQueue()
        )
        self._unfinished = 0
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    @property
    def busy(self) -> bool:
        """Whether a submitted job's callback has not run yet."""
        return self._unfinished > 0

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Run `job` on the thread, then `done` on the loop."""
        self._unfinished += 1
        self._jobs.put((job, done))

    def _report(self, done: Callable[[Any], None], outcome: Any) -> None:
        self._unfinished -= 1
        done(outcome)

    def stop(self) -> None:
        """Finish the submitted jobs and end the thread.

        A job that hangs in disk I/O is abandoned, so that it cannot keep the process alive.
        """
        self._jobs.put(None)
        self._thread.join(_JOIN_S)

    def _run(self) -> None:
        while True:
            item = self._next_job()
            if item is None:
                return
            job, done = item
            outcome: Any
            try:
                outcome = job()
            except BaseException as error:
                outcome = error
            try:
                self._loop.call_soon_threadsafe(self._report, done, outcome)
            except RuntimeError:
                # The loop is closed: the node has stopped, and nothing waits for the result.
                return
            # Otherwise these would keep the job's data alive until the next job.
            del item, job, done, outcome

    def _next_job(self) -> tuple[Callable[[], Any], Callable[[Any], None]] | None:
        if self._when_idle is not None:
            try:
                return self._jobs.get(timeout=self._idle_s)
            except queue.Empty:
                self._when_idle()
        return self._jobs.get()


async def run_jobs(
    jobs: Iterable[Callable[[], object]], deadline_s: float, interrupt: asyncio.Event
) -> str:
    """Run optional blocking jobs in order on a thread, producing each while the previous one runs.

    Args:
        jobs: The jobs.
        deadline_s: Time on the loop's clock at which to give up, even if a job hangs.
        interrupt: Gives up once it is set.

    Returns:
        Why they were not completed; empty if they were.
    """
    outcomes: asyncio.Queue[object] = asyncio.Queue()
    outcomes.put_nowait(None)
    try:
        with contextlib.ExitStack() as stack:
            worker = ThreadWorker(asyncio.get_running_loop(), "raftkv-jobs")
            stack.callback(worker.stop)
            async with asyncio.timeout_at(deadline_s):
                for job in itertools.chain(jobs, [None]):
                    if isinstance(outcome := await outcomes.get(), BaseException):
                        raise outcome
                    if job is not None:
                        if interrupt.is_set():
                            return "interrupted"
                        worker.submit(job, outcomes.put_nowait)
    except TimeoutError:
        return "out of time"
    except Exception as error:
        return str(error) or repr(error)
    return ""


class SyncWorker(ThreadWorker):
    """Runs syncs on the event loop while the disk is fast, and on a thread otherwise.

    Passing a job to a thread and back hands over the GIL twice, which takes longer than a sync on a
    fast disk. So a job runs directly on the loop while the recent ones were fast. A slow sync moves
    the following ones to the thread for a while, and so does other work on the disk.

    A time measured on the thread is unreliable, because it includes waiting for the GIL, which the
    loop may hold for milliseconds. So the fastest sync on the thread decides whether to try the
    loop again.

    For the same reason, the loop pauses until the thread has taken the job. Otherwise a busy loop
    would delay the sync's start until it gives up the GIL.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        name: str,
        *,
        others_busy: Callable[[], bool],
        fast_s: float = SYNC_FAST_S,
        slow_s: float = SYNC_SLOW_S,
        handover_s: float = _HANDOVER_S,
        took: Callable[[float], None] = lambda _: None,
    ) -> None:
        """Start the thread.

        Args:
            loop: Event loop that runs the callbacks and the fast syncs.
            name: Name of the thread.
            others_busy: Returns whether other work is using the disk.
            fast_s: Highest average sync time for which syncs stay on the loop.
            slow_s: A single sync longer than this moves the following ones to the thread.
            handover_s: Longest wait for the thread to take a sync.
            took: Called on the loop with the duration of each sync, in seconds.
        """
        super().__init__(loop, name)
        self._others_busy = others_busy
        self._took = took
        self._fast_s = fast_s
        self._slow_s = slow_s
        self._handover_s = handover_s
        self._in_flight = False
        self._average_s = 0.0
        self._slow_left = 0
        self._fastest_s = math.inf
        self._wary_until_s = 0.0

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Run `job` immediately or on the thread, then `done` on the loop."""
        if self._in_flight or self._slow_left > 0 or self._others_busy():
            self._in_flight = True
            untaken = threading.Lock()
            untaken.acquire()
            super().submit(partial(_take, untaken.release, job), partial(self._finished, done))
            untaken.acquire(timeout=self._handover_s)
            return
        outcome, seconds = _timed(job)
        self._took(seconds)
        self._learn(seconds)
        done(outcome)

    def _finished[T](self, done: Callable[[T | BaseException], None], result: Any) -> None:
        self._in_flight = False
        outcome, seconds = result
        self._took(seconds)
        if self._slow_left > 0:
            self._fastest_s = min(self._fastest_s, seconds)
            self._slow_left -= 1
            is_wary = time.monotonic() < self._wary_until_s
            if self._slow_left == 0 and (is_wary or self._fastest_s > self._fast_s):
                self._leave_loop()
        self._note_stall(seconds)
        done(outcome)

    def _learn(self, seconds: float) -> None:
        self._average_s += (seconds - self._average_s) / _SYNC_SAMPLES
        if seconds > self._slow_s or self._average_s > self._fast_s:
            self._leave_loop()
        self._note_stall(seconds)

    def _note_stall(self, seconds: float) -> None:
        if seconds >= SYNC_STALL_S:
            self._wary_until_s = time.monotonic() + _WARY_S
            self._leave_loop()

    def _leave_loop(self) -> None:
        """Run the next fsyncs on the worker thread, and reset the timing statistics."""
        self._slow_left = _SYNC_PENALTY
        self._average_s = 0.0
        self._fastest_s = math.inf


def _take[T](on_start: Callable[[], None], job: Callable[[], T]) -> tuple[T | BaseException, float]:
    on_start()
    return _timed(job)


def _timed[T](job: Callable[[], T]) -> tuple[T | BaseException, float]:
    """Run a job; return its result or exception, and how long it took."""
    started = time.monotonic()
    outcome: T | BaseException
    try:
        outcome = job()
    except Exception as error:
        outcome = error
    return outcome, time.monotonic() - started


class TurnScheduler:
    """Calls `Replica.turn` when input has arrived or a deadline has passed."""

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: SystemClock) -> None:
        self._loop = loop
        self._clock = clock
        self._replica: Replica | None = None
        self._wanted = False
        self._scheduled = False
        self._may_hurry = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0

    def start(self, replica: Replica) -> None:
        self._replica = replica
        self.wake()

    def stop(self) -> None:
        self._replica = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def wake(self) -> None:
        """Schedule `Replica.turn` for the end of this event loop pass, after all input is read."""
        self._wanted = True
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._end_pass)

    def hurry(self) -> None:
        """Run the scheduled `Replica.turn` now. Must not be called from inside it.

        Other sockets must still be read, so this works once per pass of the loop, and not while the
        replica works through a backlog.
        """
        if self._wanted and self._may_hurry:
            self._may_hurry = False
            self._turn()

    def _end_pass(self) -> None:
        self._scheduled = False
        if self._wanted:
            self._turn()
        self._may_hurry = not self._wanted

    def _turn(self) -> None:
        self._wanted = False
        replica = self._replica
        if replica is None:
            return
        if replica.awaits_more():
            self.wake()
            return
        replica.turn()
        if replica.context.stopped is None and not self._wanted:
            self._arm(replica.next_deadline_ms())

    def _arm(self, deadline_ms: int) -> None:
        """Set the single wake-up timer, unless it is already set to fire early enough."""
        now_ms = self._clock.now_ms()
        deadline_ms = min(deadline_ms, now_ms + _SLEEP_MS_MAX)
        if self._timer is not None:
            if now_ms < self._timer_ms <= deadline_ms:
                return
            self._timer.cancel()
        self._timer_ms = max(deadline_ms, now_ms + 1)
        self._timer = self._loop.call_later((self._timer_ms - now_ms) / 1000, self._expired)

    def _expired(self) -> None:
        self._timer = None
        replica = self._replica
        if replica is None:
            return
        # The deadline may have moved since the timer was set.
        deadline_ms = replica.next_deadline_ms()
        if deadline_ms <= self._clock.now_ms():
            self.wake()
        elif not self._wanted:
            self._arm(deadline_ms)
