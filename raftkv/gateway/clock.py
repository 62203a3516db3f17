"""The gateway's time and timers, which the simulator replaces.

Unlike a node's `seams.Clock`, it counts fractions of a millisecond, because the order of a probe
and a client's arrival matters. All processes of a machine share it, so saved times stay valid.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Final, Protocol


class Timer(Protocol):
    """A call that is scheduled."""

    def cancel(self) -> None: ...


class Clock(Protocol):
    """A monotonic clock in seconds, and the waits that follow it."""

    def now_s(self) -> float: ...

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> Timer: ...

    def sleep(self, delay_s: float) -> Awaitable[None]: ...

    def timeout(self, limit_s: float) -> AbstractAsyncContextManager[object]:
        """Cancel the block after this time, and raise `TimeoutError`."""
        ...


class _SystemClock:
    """The clock of this machine, and the timers of the running event loop."""

    # Each batch reads the time, so no Python function lies in between.
    now_s = staticmethod(time.monotonic)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> Timer:
        return asyncio.get_running_loop().call_later(delay_s, callback)

    def sleep(self, delay_s: float) -> Awaitable[None]:
        return asyncio.sleep(delay_s)

    def timeout(self, limit_s: float) -> AbstractAsyncContextManager[object]:
        return asyncio.timeout(limit_s)


SYSTEM_CLOCK: Final[Clock] = _SystemClock()
