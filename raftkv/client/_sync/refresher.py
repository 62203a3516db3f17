# Made from client/_async/refresher.py by `python -m tests.tools.sync_client`: change it there.
"""The two background threads of a mirror: one refreshes its copy, and one watches for changes.

They are separate so that a watch on a frozen or cut-off node never delays a refresh. They hold no
reference to the mirror, and end once it is closed or garbage collected. The logic is in
client.recipes.mirrors. A forked child starts its own at its first use of the mirror. Where
workers cannot run, the callers refresh the copy.
"""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from raftkv.client._sync.driver import CallRunner, drive
from raftkv.client._sync.pool import Pool
from raftkv.client._sync.waiting import BackgroundJob, Wakeup, can_start_workers, sleep
from raftkv.client._sync.watch import Watch
from raftkv.client.environment import boot_s
from raftkv.client.recipes.mirrors import POLL_S_MAX, LocalCopy
from raftkv.errors import CommandError, RaftKvError
from raftkv.system.threads import PerProcess, current_process

# Pause of a caller whose own refresh has failed, or that waits for that of another.
_RETRY_S: Final = 0.05


class WatchRunner(CallRunner, Protocol):
    """The part of `Client` that mirrors use."""

    def watch(self, key: bytes, /) -> Watch[Any]:
        """Watch a key for changes."""


class _Run:
    """The workers of a mirror in one process, and the callers that wait for them."""

    def __init__(self) -> None:
        self.process = current_process()
        self.wakeup = Wakeup()
        self.workers: list[BackgroundJob] = []
        # Taking this item is atomic, so only one caller starts the workers.
        self.start_permit = {"start": True}
        # Callers that wait for a refresh, each with the time after which it must have begun.
        self.waiting: dict[Wakeup, float] = {}
        self.has_started = False

    def wake_waiting(self) -> None:
        for wakeup in self.waiting.copy():
            wakeup.notify()


class Refresher:
    """Keeps one local copy up to date.

    Args:
        client: A client view with linearizable reads that never waits for a free connection.
        pools: The client's pools, with which this is closed.
        copy: The copy.
    """

    def __init__(self, client: WatchRunner, pools: PerProcess[Pool], copy: LocalCopy) -> None:
        self.copy = copy
        self._client = client
        self._pools = pools
        self._is_stopped = False
        # Whether a watch is connected, and whether it already was when the last refresh began.
        self._is_watching = self._was_watching = False
        self._opened = 0
        self._runs = PerProcess(_Run)
        # The process that has loaded the copy and will watch it at once.
        self._first_process = current_process() if can_start_workers() else None

    @property
    def has_started(self) -> bool:
        """Whether this process has started the workers, and waited for them."""
        return self._runs.get().has_started

    def load(self) -> None:
        """Load the copy and raise any error; the first `catch_up` then starts the workers."""
        drive(self._client, self.copy.refresh())
        pool = self._pools.get()
        self._opened = pool.opened
        with suppress(RaftKvError):  # A closed pool closes this too.
            pool.keep(self)

    def resume(self, longest_s: float) -> None:
        """Start the workers of a forked child; wait briefly if the copy is within its bound."""
        if not can_start_workers() and boot_s() < self.copy.due_s(-math.inf):
            return
        is_usable = boot_s() + POLL_S_MAX - self.copy.confirmed_s < self.copy.bound_s
        self.catch_up(POLL_S_MAX if is_usable else longest_s, is_required=False)

    def catch_up(self, longest_s: float, *, is_required: bool = True) -> None:
        """Wait until the copy holds all writes so far; if required, it refuses reads till then."""
        run, now_s, wakeup = self._runs.get(), boot_s(), Wakeup()
        try:
            run.waiting[wakeup] = now_s
            self.start_workers()
            run.wakeup.notify()
            while self.copy.confirmed_s <= now_s and not self._is_stopped:
                left_s = now_s + longest_s - boot_s()
                if left_s <= 0:
                    if is_required:
                        self.copy.require(now_s)
                    break
                if can_start_workers():
                    wakeup.wait(min(left_s, POLL_S_MAX))
                else:
                    self._refresh_as_caller(run, left_s)
            run.has_started = can_start_workers()
        finally:
            run.waiting.pop(wakeup, None)

    def _refresh_as_caller(self, run: _Run, longest_s: float) -> None:
        if run.start_permit.pop("start", False):  # Refreshes must not overlap.
            try:
                self.copy.needs_reload = True
                with suppress(RaftKvError):
                    drive(self._client.within_at_most(longest_s), self.copy.refresh())
                    return
            finally:
                run.start_permit["start"] = True
        sleep(min(longest_s, _RETRY_S))

    def start_workers(self) -> None:
        """Start the workers, unless this process has them already."""
        run = self._runs.get()
        if not self._is_stopped and can_start_workers() and run.start_permit.pop("start", False):
            if run.process is not self._first_process:
                # No watch has told this process whether the nodes have restarted.
                self.copy.needs_reload, self._is_watching = True, False
            run.workers = [
                BackgroundJob(partial(self._refresh, run), "raftkv mirror"),
                BackgroundJob(self._watch, "raftkv mirror watch"),
            ]

    def stop(self) -> None:
        """Refuse reads and let the workers end. Safe in any thread, as garbage collection needs."""
        self._is_stopped = True
        self.copy.require(math.inf)
        self._runs.get().wakeup.stop()

    def close(self) -> None:
        """Stop the workers, abandoning any request in flight."""
        self.stop()
        run = self._runs.get()
        run.wake_waiting()
        for worker in run.workers:
            if worker.is_alive():
                worker.end()

    def _refresh(self, run: _Run) -> None:
        copy = self.copy
        try:
            while not self._is_stopped:
                awaited_s = max(run.waiting.copy().values(), default=-math.inf)
                if (wait_s := copy.due_s(awaited_s) - boot_s()) > 0:
                    run.wakeup.wait(wait_s)
                    continue
                with suppress(RaftKvError):
                    client = self._client.within_at_most(copy.timeout_s())
                    was_watching = self._is_watching
                    drive(client, copy.refresh(self._has_reconnected))
                    self._was_watching = was_watching
                run.wake_waiting()
        finally:
            if run.process.is_current():
                self.stop()

    def _has_reconnected(self) -> bool:
        """Whether the nodes may have restarted since the last call, with no watch to notice it."""
        before, self._opened = self._opened, self._pools.get().opened
        return self._opened != before and not self._was_watching

    def _watch(self) -> None:
        while not self._is_stopped:
            try:
                self._follow(self._client.watch(self.copy.name))
            except RaftKvError as error:
                if isinstance(error, CommandError) and error.code == "NOPERM":
                    return  # Polling alone keeps the bound.
                sleep(POLL_S_MAX)

    def _follow(self, watch: Watch[Any]) -> None:
        """Report changes until the watch loses its connection."""
        with suppress(RaftKvError):
            with watch:
                self._is_watching = True
                self._note_change()  # One may have come before the watch began.
                while not self._is_stopped and not watch._was_disconnected:
                    if watch.next_change(timeout_s=POLL_S_MAX):
                        self._note_change()
        # The nodes may come back with other data, in which the same revisions mean something else.
        self._is_watching = False
        self.copy.needs_reload = True

    def _note_change(self) -> None:
        if not self.copy.is_changed:
            self.copy.is_changed = True
            self._runs.get().wakeup.notify()
