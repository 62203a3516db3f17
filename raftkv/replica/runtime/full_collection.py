"""Frees the reference cycles that outlived the passes of `gc_timer`, without scanning the store.

Only a full collection finds them. That is one call, which would visit every key and element. The
data of the store and its indexes has no cycles, so it is first untracked, in slices: the collector
then ignores it, and reference counting still frees it. The remaining pause does not grow with it.

Invariant: untracking can at worst keep garbage. The collector takes whatever an untracked object
refers to as alive.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from array import array
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from ctypes import PYFUNCTYPE, py_object, pythonapi
from typing import Final

from raftkv.kv.store import KvStore
from raftkv.seams import Observer

# Time between checks for growth. It doubles after a collection that found few objects.
FIRST_CHECK_S: Final = 600.0
CHECK_S_MIN: Final = 60.0
CHECK_S_MAX: Final = 4 * 3600.0
FEW_OBJECTS: Final = 1000
# Growth that makes a collection due. Resident memory alone would miss garbage that fills the room
# of earlier garbage, and Python's blocks alone a few large buffers.
GROWN_BLOCKS: Final = 20_000
GROWN_BYTES: Final = 16 * 1024 * 1024
SLICE_INTERVAL_S: Final = 0.025
# Limit: references followed per slice, a few milliseconds. Later rounds take up to a multiple.
SLICE_REFERENCES: Final = 20_000
_SLICE_FACTOR_MAX: Final = 8
_REFERENCES_PER_UNTRACK: Final = 8
_OBJECTS_PER_STEP: Final = 32
_REFERENCES_PER_STEP: Final = 4096
# A round that untracked more was long enough for writes to add many, so another one follows. The
# bound doubles with each round, so that they end under any load.
LAST_ROUND_OBJECTS: Final = 20_000
_CONTAINERS: Final = (tuple, list, dict, set, frozenset, array)


class FullCollector:
    """Runs a full collection now and then, if the process has grown.

    Args:
        loop: The event loop whose thread owns the store.
        store: Returns the current store.
        resident_bytes: Returns the size of the process.
        announced: Makes the peers wait for this node while the block runs.
        observer: Notified of each collection.
        index_tables: Returns the lists and dictionaries of the search indexes.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        store: Callable[[], KvStore],
        resident_bytes: Callable[[], int],
        announced: Callable[[], AbstractContextManager[None]],
        observer: Observer,
        index_tables: Callable[[], list[object]] = list,
    ) -> None:
        self._loop = loop
        self._store = store
        self._index_tables = index_tables
        self._resident_bytes = resident_bytes
        self._announced = announced
        self._observer = observer
        self._timer: asyncio.TimerHandle | None = None
        self._check_s = FIRST_CHECK_S
        self._lowest_blocks = self._lowest_bytes = 0

    def start(self) -> None:
        """Measure growth from now on."""
        self._lowest_blocks, self._lowest_bytes = sys.getallocatedblocks(), self._resident_bytes()
        self._timer = self._loop.call_later(self._check_s, self._check)

    def stop(self) -> None:
        """Stop checking, and abandon a collection that is being prepared."""
        if self._timer is not None:
            self._timer.cancel()

    def _check(self) -> None:
        blocks, size = sys.getallocatedblocks(), self._resident_bytes()
        self._lowest_blocks = min(self._lowest_blocks, blocks)
        self._lowest_bytes = min(self._lowest_bytes, size)
        if blocks - self._lowest_blocks >= GROWN_BLOCKS or size - self._lowest_bytes >= GROWN_BYTES:
            self._advance(self._untrack_store())
        else:
            self._timer = self._loop.call_later(self._check_s, self._check)

    def _advance(self, slices: Iterator[bool]) -> None:
        if self._store().status.holds_old_tables or next(slices, False):
            self._timer = self._loop.call_later(SLICE_INTERVAL_S, self._advance, slices)
        else:
            self._collect()

    def _untrack_store(self) -> Iterator[bool]:
        """Untrack the store's data, and yield True after each slice.

        Values are immutable, so nothing new lies below an object that is untracked already.
        """
        untrack, factor = _untrack_function(), 1
        while True:
            position = untracked = work = 0
            pending: list[object] = []
            referents: list[object] = []
            tables = self._tables()
            while pending or referents or position < len(tables):
                if pending:
                    step = [one for one in pending[-_OBJECTS_PER_STEP:] if _is_data(one)]
                    del pending[-_OBJECTS_PER_STEP:]
                elif referents:
                    step = []
                else:
                    step = [tables[position]]
                    position += 1
                for one in step:
                    untrack(one)
                untracked += len(step)
                referents += gc.get_referents(*step)
                work += _REFERENCES_PER_UNTRACK * len(step) + _queue_tracked(referents, pending)
                if work >= SLICE_REFERENCES * min(factor, _SLICE_FACTOR_MAX):
                    # After a flush, these references would keep the tables from lazy free.
                    del tables, step
                    yield True
                    tables, work = self._tables(), 0
            if untracked <= LAST_ROUND_OBJECTS * factor:
                break
            factor *= 2

    def _tables(self) -> list[object]:
        return [*self._store().tables(), *self._index_tables()]

    def _collect(self) -> None:
        begun_s = self._loop.time()
        with self._announced():
            gc.unfreeze()
            found = gc.collect()
            gc.freeze()
        duration_ms = round((self._loop.time() - begun_s) * 1000)
        self._observer.event("garbage_collected", objects=found, duration_ms=duration_ms)
        self._check_s = CHECK_S_MIN if found > FEW_OBJECTS else min(2 * self._check_s, CHECK_S_MAX)
        self.start()


def _queue_tracked(referents: list[object], pending: list[object]) -> int:
    """Take some of `referents`, and queue those that are tracked; return how many were taken."""
    taken = referents[-_REFERENCES_PER_STEP:]
    del referents[-_REFERENCES_PER_STEP:]
    pending += filter(gc.is_tracked, taken)
    return len(taken)


def _is_data(one: object) -> bool:
    """Whether an object is data, unlike the classes and functions that data may refer to."""
    kind = type(one)
    return kind in _CONTAINERS or kind.__module__.startswith("raftkv.kv.")


def _untrack_function() -> Callable[[object], None]:
    """Return the interpreter's function, whose argument must be of a type that can be tracked."""
    return PYFUNCTYPE(None, py_object)(("PyObject_GC_UnTrack", pythonapi))
