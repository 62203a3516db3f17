"""Ends a node that has stopped making progress, and vouches for one that is merely slow.

A thread looks for progress: a pass of the event loop, another log entry or another command. If it
finds none for too long, it prints all stacks and exits. If the thread itself cannot run, because C
code holds the GIL, `hang_alarm` does the same. Neither counts a pause of the whole process.

The entry in which the previous process ended gets as long as it needs, or a supervisor would turn
a slow replay into a loop. Design: docs/adr/0070-supervision.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import os
import threading
from collections.abc import Callable, Iterator
from typing import Final

from raftkv.config.schema import Config
from raftkv.kv.guard import GUARD
from raftkv.kv.state.system.settings import COMMAND_TIMEOUT, Settings, limit_in_force
from raftkv.seams import Observer
from raftkv.storage.apply_marker import APPLYING
from raftkv.supervision.hang_alarm import STANDARD_ERROR, HangAlarm

EXIT_HUNG: Final = 1
_GRACE_S_MIN: Final = 2
_ALARM_FACTOR: Final = 1.05
_LOOK_S: Final = 1.0
# The limit is divided into at least this many looks.
_LOOKS_MIN: Final = 25
# Looks without a pass of the loop after which the thread answers the supervisor.
_VOUCH_LOOKS: Final = 10
# It keeps answering for this many looks after any progress, so that a periodic probe meets it.
_PROBE_LOOKS: Final = 30


def hang_limit_s(config: Config, watchdog_s: float, settings: Settings) -> float:
    """Return how long a node may make no progress: longer than any command, even on a slow node."""
    timing = config.timing
    command_ms = limit_in_force(settings, COMMAND_TIMEOUT, timing.command_timeout_ms)
    return max(timing.hang_timeout_ms, 2.5 * command_ms, 800 * watchdog_s) / 1000


class LastResort:
    """Watches the event loop of the main thread."""

    def __init__(
        self,
        limit_s: Callable[[], float],
        observer: Observer,
        *,
        is_excused: Callable[[], bool],
        vouch: Callable[[], None],
    ) -> None:
        """Create the watcher, which calls the functions on its own thread.

        Args:
            limit_s: Returns the time without progress after which the process ends.
            observer: Receives `hung`.
            is_excused: Whether the entry in which the previous process ended is still to finish.
            vouch: Tells the supervisor that the node is alive, in place of the loop.
        """
        self._limit_s = limit_s
        self._look_s = min(_LOOK_S, limit_s() / _LOOKS_MIN)
        self._observer = observer
        self._is_excused = is_excused
        self._vouch = vouch
        self._passes = 0
        self._is_stopped = threading.Event()

    @contextlib.contextmanager
    def watching(self, loop: asyncio.AbstractEventLoop) -> Iterator[None]:
        """Watch inside the block, unless the node is a thread of another program."""
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        self._count_pass(loop)
        limit_s = self._limit_s()
        alarm = HangAlarm(_ALARM_FACTOR * limit_s, max(_GRACE_S_MIN, int(limit_s / 8)))
        alarm.postpone(exits=not self._is_excused())
        thread = threading.Thread(
            target=self._watch, args=(alarm,), name="raftkv-last-resort", daemon=True
        )
        thread.start()
        try:
            yield
        finally:
            self._is_stopped.set()
            thread.join(_LOOK_S)
            alarm.close()

    def _count_pass(self, loop: asyncio.AbstractEventLoop) -> None:
        self._passes += 1
        loop.call_later(self._look_s, self._count_pass, loop)

    def _watch(self, alarm: HangAlarm) -> None:
        still_looks = blocked_looks = 0
        seen = (0, 0, 0)
        while not self._is_stopped.wait(self._look_s):
            # If this thread ended, the alarm would end a healthy node.
            with contextlib.suppress(Exception):
                limit_s = self._limit_s()
                looks_max, alarm.delay_s = round(limit_s / self._look_s), _ALARM_FACTOR * limit_s
                before, seen = seen, (self._passes, APPLYING.entry[0], GUARD.command_count)
                still_looks = still_looks + 1 if seen == before else 0
                blocked_looks = blocked_looks + 1 if seen[0] == before[0] else 0
                alarm.postpone(exits=not self._is_excused())
                APPLYING.save()
                is_excused = seen[1] > 0 and self._is_excused()
                if still_looks and not still_looks % looks_max:
                    self._report(seen[1], exits=not is_excused)
                has_advanced = still_looks < min(_PROBE_LOOKS, blocked_looks - 1)
                if blocked_looks >= _VOUCH_LOOKS and (has_advanced or is_excused):
                    self._vouch()

    def _report(self, index: int, *, exits: bool) -> None:
        try:
            faulthandler.dump_traceback(STANDARD_ERROR)
            limit_ms = round(self._limit_s() * 1000)
            self._observer.event("hung", hang_timeout_ms=limit_ms, log_index=index, exits=exits)
        finally:
            if exits:
                # Another thread writes the log.
                self._is_stopped.wait(self._look_s)
                os._exit(EXIT_HUNG)
