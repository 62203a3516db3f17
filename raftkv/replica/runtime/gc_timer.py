"""Runs Python's garbage collector from a timer, in passes of bounded length.

Every write allocates one tuple and frees another by reference counting. The collector counts only
the difference, so it may not run for millions of writes. It then scans every tuple allocated since,
which takes 250 ms for a million keys and can cost a leader its leadership. So automatic collection
is disabled and a timer calls it instead: each pass scans only the objects allocated since the last
one, and untracks the tuples permanently.

Objects that survive two passes are never scanned again, because that would mean visiting every key.
Neither are the objects that exist after a large batch, which are mostly its tuples. ADR 22 has the
reasons and the cost.
"""

from __future__ import annotations

import asyncio
import gc

# Time between passes. At 200,000 writes or loaded keys per second, a pass sees 5,000 tuples and
# takes about 1 ms.
PASS_S = 0.025
# Every this many passes, the survivors are scanned a second time.
SECOND_LOOK_PASSES = 4
_YOUNG, _SURVIVORS = 0, 1


class GcTimer:
    """Calls the garbage collector periodically, once started.

    Args:
        loop: The event loop whose thread owns the store.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._passes = 0

    def start(self) -> None:
        """Disable automatic collection, freeze all existing objects, and start the timer."""
        gc.disable()
        gc.freeze()
        self._wait()

    def stop(self) -> None:
        """Stop the timer and enable automatic collection. Safe to call twice."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            gc.enable()

    def before_bulk(self) -> None:
        """Collect the young objects now, because `after_bulk` will freeze them unscanned."""
        gc.collect(_YOUNG)

    def after_bulk(self) -> None:
        """Freeze all objects without scanning them, which takes constant time."""
        gc.freeze()

    def _wait(self) -> None:
        self._timer = self._loop.call_later(PASS_S, self._pass)

    def _pass(self) -> None:
        self._passes += 1
        gc.collect(_YOUNG if self._passes % SECOND_LOOK_PASSES else _SURVIVORS)
        self._wait()
