"""Runs Python's garbage collector from a timer, in passes of bounded length.

Every write allocates one tuple and frees another by reference counting. The collector counts only
the difference, so it may not run for millions of writes. It then scans every tuple allocated since,
which takes 250 ms for a million keys and can cost a leader its leadership. So automatic collection
is disabled and a timer calls it instead: each pass scans only the objects allocated since the last
one, and untracks the tuples permanently.

Objects that survive two passes are left to `full_collection`, because scanning them here would mean
visiting every key. So are the objects that exist after a large batch, which are mostly its tuples.
ADR 22 has the reasons and the cost.
"""

from __future__ import annotations

import asyncio
import gc
from collections import defaultdict

# Time between passes. At 200,000 writes or loaded keys per second, a pass sees 5,000 tuples and
# takes about 1 ms.
PASS_S = 0.025
# Time to the next pass after one that found hardly any new objects. Waking up is most of what an
# idle node costs. If the load starts just then, that one pass takes four times as long.
IDLE_PASS_S = 0.1
IDLE_OBJECTS_MAX = 100
# Limit: more new objects than this, such as the rows of a huge reply, are frozen unscanned.
SCANNED_OBJECTS_MAX = 100_000
# Every this many passes, the survivors are scanned a second time.
SECOND_LOOK_PASSES = 4
_YOUNG, _SURVIVORS = 0, 1
# CPython caches this many freed tuples of each length; the store's tuples have these lengths.
_CACHED_TUPLES = 2000
_TUPLE_LENGTHS = range(1, 9)
_ARENA_BITS = 20
# Limit: arenas returned to the system per pass, at 0.1 ms each.
ARENAS_PER_PASS = 16


class GcTimer:
    """Calls the garbage collector periodically, once started.

    Args:
        loop: The event loop whose thread owns the store.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._passes = 0
        self._saw_bulk = False
        self._cached: list[list[tuple[None, ...]]] = []

    def start(self) -> None:
        """Disable automatic collection, freeze all existing objects, and start the timer."""
        gc.disable()
        gc.freeze()
        self._wait(PASS_S)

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
        self._saw_bulk = True
        gc.freeze()

    def empty_free_lists(self) -> None:
        """Release the tuples that the interpreter caches for reuse, during the next passes.

        After a flush they are the last objects in most arenas. Only a full collection empties the
        cache, and would return all these arenas in one pause. So the tuples are taken out of it
        here, by allocating as many, and freed a few arenas at a time.
        """
        arenas = defaultdict(list)
        for length in _TUPLE_LENGTHS:
            for cached in map(tuple, [[None] * length] * _CACHED_TUPLES):
                arenas[id(cached) >> _ARENA_BITS].append(cached)
        self._cached += arenas.values()

    def _wait(self, delay_s: float) -> None:
        self._timer = self._loop.call_later(delay_s, self._pass)

    def _pass(self) -> None:
        self._passes += 1
        if gc.get_count()[_YOUNG] > SCANNED_OBJECTS_MAX:
            self.after_bulk()
        is_idle = not self._saw_bulk and _count_young() <= IDLE_OBJECTS_MAX
        self._saw_bulk = False
        gc.collect(_YOUNG if self._passes % SECOND_LOOK_PASSES else _SURVIVORS)
        if self._cached:
            del self._cached[-ARENAS_PER_PASS:]
            gc.collect(_SURVIVORS)
            # The full collection must find nothing to scan.
            gc.freeze()
            gc.collect()
        self._wait(IDLE_PASS_S if is_idle and not self._cached else PASS_S)


def _count_young() -> int:
    """Return the number of objects allocated since the last pass.

    The list of them must be gone before the next bytecode, where another thread may run: one that
    is building a tuple gets a `SystemError` if anything else refers to that tuple.
    """
    return sum(map(len, map(gc.get_objects, (_YOUNG,))))
