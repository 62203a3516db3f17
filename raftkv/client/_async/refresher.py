"""The two background tasks of a mirror: one refreshes its copy, and one watches for changes.

They are separate so that a watch on a frozen or cut-off node never delays a refresh. They hold no
reference to the mirror, and end once it is closed or garbage collected. The logic is in
client.recipes.mirrors.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Any, Protocol

from raftkv.client._async.driver import AsyncCallRunner, drive
from raftkv.client._async.pool import AsyncPool
from raftkv.client._async.waiting import Wakeup, Worker, reset_after_fork, sleep
from raftkv.client._async.watch import AsyncWatch
from raftkv.client.environment import boot_s
from raftkv.client.recipes.mirrors import POLL_S_MAX, LocalCopy
from raftkv.errors import CommandError, RaftKvError


class AsyncWatchRunner(AsyncCallRunner, Protocol):
    """The part of `AsyncClient` that mirrors use."""

    async def watch(self, key: bytes, /) -> AsyncWatch[Any]:
        """Watch a key for changes."""


class AsyncRefresher:
    """Keeps one local copy up to date.

    Args:
        client: A client view with linearizable reads that never waits for a free connection.
        pool: The client's pool, with which this is closed.
        copy: The copy.
    """

    def __init__(self, client: AsyncWatchRunner, pool: AsyncPool, copy: LocalCopy) -> None:
        self.copy = copy
        self._client = client
        self._pool = pool
        self._is_stopped = False
        self._may_watch = True
        self._opened = 0
        self.begin()
        reset_after_fork(self)

    def begin(self) -> None:
        """Reset to having no workers; in a forked child, the first use starts new ones."""
        self._wakeup = Wakeup()
        self._workers: list[Worker] = []
        # Taking this item is atomic, so only one caller starts the workers.
        self._start_permit = {"start": True}
        # Callers that wait for a refresh, each with the time after which it must have begun.
        self._waiting: dict[Wakeup, float] = {}
        self.has_started = False
        # A forked child has no watch until its first use.
        self.copy.needs_reload = True

    async def load(self) -> None:
        """Load the copy and raise any error; the first `catch_up` then starts the workers."""
        await drive(self._client, self.copy.refresh())
        self._opened = self._pool.opened

    async def resume(self, longest_s: float) -> None:
        """Start the workers of a forked child; wait briefly if the copy is within its bound."""
        is_usable = boot_s() + POLL_S_MAX - self.copy.confirmed_s < self.copy.bound_s
        await self.catch_up(POLL_S_MAX if is_usable else longest_s, is_required=False)

    async def catch_up(self, longest_s: float, *, is_required: bool = True) -> None:
        """Wait until the copy holds all writes so far; if required, it refuses reads till then."""
        now_s, wakeup = boot_s(), Wakeup()
        try:
            self._waiting[wakeup] = now_s
            await self._start_workers()
            self._wakeup.notify()
            while self.copy.confirmed_s <= now_s and not self._is_stopped:
                left_s = now_s + longest_s - boot_s()
                if left_s <= 0:
                    if is_required:
                        self.copy.require(now_s)
                    break
                await wakeup.wait(min(left_s, POLL_S_MAX))
            self.has_started = True
        finally:
            self._waiting.pop(wakeup, None)

    async def _start_workers(self) -> None:
        if not self._is_stopped and self._start_permit.pop("start", False):
            self._workers = [
                Worker(self._refresh, "raftkv mirror"),
                Worker(self._watch, "raftkv mirror watch"),
            ]
            with suppress(RaftKvError):  # A closed pool closes this too.
                await self._pool.keep(self)

    def stop(self) -> None:
        """Refuse reads and let the workers end. Safe in any thread, as garbage collection needs."""
        self._is_stopped = True
        self.copy.require(math.inf)
        self._wakeup.stop()

    async def close(self) -> None:
        """Stop the workers, abandoning any request in flight."""
        self.stop()
        self._wake_waiting()
        for worker in self._workers:
            if worker.is_alive():
                await worker.end()

    def _wake_waiting(self) -> None:
        for wakeup in self._waiting.copy():
            wakeup.notify()

    async def _refresh(self) -> None:
        copy = self.copy
        try:
            while not self._is_stopped:
                awaited_s = max(self._waiting.copy().values(), default=-math.inf)
                if (wait_s := copy.due_s(awaited_s) - boot_s()) > 0:
                    await self._wakeup.wait(wait_s)
                    continue
                with suppress(RaftKvError):
                    client = self._client.within_at_most(copy.timeout_s())
                    await drive(client, copy.refresh(self._has_reconnected))
                self._wake_waiting()
        finally:
            self.stop()

    def _has_reconnected(self) -> bool:
        """Whether the nodes may have restarted since the last call, with no watch to notice it."""
        before, self._opened = self._opened, self._pool.opened
        return self._opened != before and not self._may_watch

    async def _watch(self) -> None:
        while not self._is_stopped:
            try:
                await self._follow(await self._client.watch(self.copy.name))
            except RaftKvError as error:
                if isinstance(error, CommandError) and error.code == "NOPERM":
                    self._may_watch = False
                    return  # Polling alone keeps the bound.
                await sleep(POLL_S_MAX)

    async def _follow(self, watch: AsyncWatch[Any]) -> None:
        """Report changes until the watch loses its connection."""
        with suppress(RaftKvError):
            async with watch:
                self._note_change()  # One may have come before the watch began.
                while not self._is_stopped and not watch._was_disconnected:
                    if await watch.next_change(timeout_s=POLL_S_MAX):
                        self._note_change()
        # The nodes may come back with other data, in which the same revisions mean something else.
        self.copy.needs_reload = True

    def _note_change(self) -> None:
        if not self.copy.is_changed:
            self.copy.is_changed = True
            self._wakeup.notify()
