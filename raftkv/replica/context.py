"""What all parts of a replica share: engine, store, I/O interfaces and fatal error handling.

A failed write or fsync, damage beyond repair, a broken invariant or any unexpected error, in a turn
or in a worker's callback, stops the node immediately. It sends no further message or reply, and
retries nothing.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from traceback import clear_frames
from typing import Any

from raftkv.config.schema import Config
from raftkv.engine.core import ContradictionError, RaftCore
from raftkv.errors import DamagedDataError, FileLostError
from raftkv.kv.store import KvStore
from raftkv.replica.clock.time_keeper import TimeKeeper
from raftkv.replica.ports import Stopped, stopped_by
from raftkv.replica.replay import EntryFailedError, report_failed_entry
from raftkv.replica.runtime.demand import Demand
from raftkv.replica.runtime.stalls import Stalls
from raftkv.seams import Clock, Disk, Network, Observer, Worker
from raftkv.storage.damage import FILE_DAMAGE, contradiction_advice
from raftkv.storage.wal import Wal
from raftkv.storage.wal_format import DIRECTORY as WAL_DIRECTORY


class GuardedWorker:
    """A `seams.Worker` that wraps another, and stops the node if a job's callback raises.

    A callback continues work in progress, such as a half-written snapshot. After a bug or a lack of
    memory, that work would wait forever, and the node would silently continue without it.
    """

    def __init__(self, worker: Worker, fail: Callable[[BaseException], None]) -> None:
        """Pass every job to `worker`, and any exception from its callback to `fail`."""
        self._worker = worker
        self._fail = fail

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Run `job` on the worker, then `done` on the main thread."""
        self._worker.submit(job, partial(self._report, done))

    def _report(self, done: Callable[[Any], None], outcome: Any) -> None:
        try:
            done(outcome)
        except Exception as error:
            self._fail(error)


class ReplicaContext:
    """The state that every part of a replica may read.

    Attributes:
        store: The applied state. Installing a snapshot replaces it, so no part may keep it.
        background: Runs blocking jobs other than syncs; an error in a callback stops the node.
        wake: Schedules a turn.
        draining: The node is shutting down, and accepts no more writes.
        stopped: Why the replica has stopped; None while it runs.
        on_damage: Starts the repair of a file; set by `replica.files.repair`.
        on_suspicion: Has all files checked soon; likewise.
    """

    def __init__(
        self,
        *,
        config: Config,
        core: RaftCore,
        store: KvStore,
        disk: Disk,
        wal: Wal,
        clock: Clock,
        network: Network,
        background: Worker,
        observer: Observer,
        wake: Callable[[], None],
        on_stop: Callable[[Stopped], None],
    ) -> None:
        self.config = config
        self.core = core
        self.store = store
        self.disk = disk
        self.wal = wal
        self.clock = clock
        self.network = network
        self.background = GuardedWorker(background, self.fail)
        self.observer = observer
        self.wake = wake
        self._on_stop = on_stop
        self.draining = False
        self.stopped: Stopped | None = None
        self.on_damage: Callable[[DamagedDataError | FileLostError], None] = self.fail
        self.on_suspicion: Callable[[], None] = lambda: None
        self.time_keeper = TimeKeeper(
            disk=self.disk,
            background=self.background,
            clock=clock,
            observer=observer,
            store=self.store,
            fail=self.fail,
        )
        self.time_keeper.note_old(core.log.last_index)
        self.store.measure_idle_times_with(self.time_keeper.present_ms)
        timing = config.timing
        self.demand = Demand(timing.heartbeat_ms)
        self.stalls = Stalls(
            core,
            clock,
            network,
            observer,
            timing.election_timeout_ms[0],
            timing.command_timeout_ms,
            lambda: self.store.settings,
        )

    def replace_store(self, store: KvStore) -> None:
        """Continue with a store that was loaded from a snapshot."""
        store.inherit_counts(self.store.status.counts)
        store.event_queue = self.store.event_queue
        store.event_queue.skip_to(store.applied_index, store.settings)
        self.store = store
        store.measure_idle_times_with(self.time_keeper.present_ms)

    def retire(self, retirement: Stopped) -> None:
        """Ask the node to shut down, because it was removed from the cluster."""
        self.observer.event("removed", reason=retirement.reason)
        self._on_stop(retirement)

    def close(self) -> None:
        """Mark the replica as stopped, and save the clock readings unless it has failed."""
        if self.stopped is None or self.stopped.orderly:
            # After a failure, nothing more may be written.
            self.time_keeper.close()
        if self.stopped is None:
            self.stopped = Stopped(0, "closed")
        self.stalls.close()

    def repair_or_fail(self, error: BaseException) -> None:
        """Handle an error of a read: repair a damaged file, and stop for anything else."""
        if not isinstance(error, FILE_DAMAGE) or error.file == self.disk.path(""):
            self.fail(error)
        elif self.stopped is None:
            self.on_damage(error)

    def fail(self, error: BaseException) -> None:
        """Stop permanently: send no further message or reply, and write no further record."""
        if self.stopped is not None:
            return
        if isinstance(error, ContradictionError):
            directory = self.disk.path("")
            advice = contradiction_advice(directory)
            error = DamagedDataError(self.disk.path(WAL_DIRECTORY), 0, str(error), advice)
        self.stalls.close()
        self.stopped = stopped_by(error)
        if isinstance(error, EntryFailedError):
            # If memory ran out, the traceback's frames hold what used it.
            clear_frames(error.cause.__traceback__)
            with contextlib.suppress(MemoryError):
                reason = report_failed_entry(error, self.disk, self.observer)
                self.stopped = Stopped(self.stopped.exit_code, reason)
        # Before logging: that may fail without memory, and stopping must not.
        self._on_stop(self.stopped)
        self.observer.event("stopped", exit_code=self.stopped.exit_code, reason=self.stopped.reason)
