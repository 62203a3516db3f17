"""How long work waits for the node's one thread, measured by a timer that notes how late it is.

Who calls: node. Tests: tests/unit/observe/test_loop_lag.py.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

INTERVAL_S: Final = 0.1


class LoopLag:
    """A timer on the running loop."""

    def __init__(self, count: Callable[[float], None]) -> None:
        """Prepare; `count` takes each delay in seconds."""
        self._count = count
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Set the timer."""
        due_s = time.perf_counter() + INTERVAL_S
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._ring, due_s)

    def stop(self) -> None:
        """Measure no more."""
        if self._timer is not None:
            self._timer.cancel()

    def _ring(self, due_s: float) -> None:
        self._count(max(0.0, time.perf_counter() - due_s))
        self.start()
