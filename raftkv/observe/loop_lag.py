"""Measures event loop lag with a timer that records how late it fires."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

INTERVAL_S: Final = 0.1


class LoopLag:
    """A periodic timer that measures how late the event loop runs it."""

    def __init__(self, count: Callable[[float], None]) -> None:
        """Create the timer; `count` is called with each measured delay in seconds."""
        self._count = count
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        due_s = time.perf_counter() + INTERVAL_S
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._on_timer, due_s)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self, due_s: float) -> None:
        self._count(max(0.0, time.perf_counter() - due_s))
        self.start()
