"""Keeps a node's search indexes within its memory.

A built index counts against the capacity, so its growth ends in refused writes. One that is being
built does not, and is given up instead: all nodes build at once, and again after each start.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.kv.state.system.indexes import Schema
from raftkv.replica.context import ReplicaContext
from raftkv.replica.memory.capacity import CapacityEstimate, IndexBytes, Readings, reserve_of
from raftkv.search.engine import SearchEngine
from raftkv.search.indexer import Indexer
from raftkv.search.reply import REPLY_BYTES_MAX, ReplyMemory

# What numpy and the stemmer take of each limit. OpenBLAS ends the process if it cannot have it.
_LIBRARY_BYTES: Final = {"ulimit -v": 96 << 20, "ulimit -d": 48 << 20}
_LIBRARY_RESIDENT_BYTES: Final = 16 << 20
# The index of a text whose words are all new is about this many times larger than the text.
_EXPANSION_MAX: Final = 32
RETRY_MS: Final = 5000


class _Attempt(NamedTuple):
    """An index that was given up, with the room for another build at that size of the dataset."""

    schema: Schema
    needed_bytes: int
    dataset_bytes: int


def _size_of(indexer: Indexer) -> int:
    return 0 if indexer.index is None else indexer.index.byte_count


class IndexMemory:
    """Frees the indexes that do not fit, and builds them again once there is clearly more room.

    Attributes:
        may_load: There was room for the libraries, or this node does not measure.
    """

    def __init__(self, context: ReplicaContext, engine: SearchEngine, replies: ReplyMemory) -> None:
        self.may_load = True
        self._context = context
        self._engine = engine
        self._replies = replies
        self._attempts: dict[bytes, _Attempt] = {}
        self._retry_ms = 0
        # The smallest dataset since no index had a backlog.
        self._indexed_bytes = 0
        # Whether the cluster has been nearly full during the present builds.
        self._was_full = False

    def _held(self) -> list[Indexer]:
        return [one for one in self._engine.indexers.values() if not one.error]

    @property
    def is_awaited(self) -> bool:
        """Whether a build cannot begin before the next `enforce`."""
        return not self.may_load and bool(self._engine.indexers and self._held())

    def measure(self) -> IndexBytes:
        built = building = expected = 0
        for one in self._engine.indexers.values():
            size = _size_of(one)
            if one.is_built and one.index is not None:
                built += size
                expected += one.backlog * size // max(1, len(one.index))
            else:
                building += size
        dataset = self._context.store.dataset.used
        self._indexed_bytes = min(self._indexed_bytes, dataset) if expected else dataset
        # A backlog of deletions and replacements adds nothing.
        expected = min(expected, _EXPANSION_MAX * (dataset - self._indexed_bytes))
        return IndexBytes(built, building, expected)

    def enforce(self, readings: Readings, estimate: CapacityEstimate, now_ms: int) -> None:
        """Act on a measurement, which `estimate` has taken in."""
        indexers, replies = self._engine.indexers, self._replies
        self._attempts = {
            name: attempt
            for name, attempt in self._attempts.items()
            if name in indexers and indexers[name].schema is attempt.schema
        }
        if not indexers:
            self._was_full = False
            return
        free = min(limit - used for _, limit, used in readings)
        replies.resize(max(0, min(REPLY_BYTES_MAX, (free + replies.used) // 4)))
        held, reserve = self._held(), reserve_of(estimate.limit_bytes)
        building = [one for one in held if not one.is_built]
        dataset = self._context.store.dataset
        is_full = 0 < dataset.capacity < dataset.used + reserve // 4
        self._was_full = bool(building) and (self._was_full or is_full)
        # A build leaves room for writes. But a node of a full cluster must get its indexes back.
        room_min = -reserve // 8 if self._was_full else reserve // 16
        room = estimate.rooms[estimate.limit_name]
        if not self.may_load:
            if limit_name := _limit_against_libraries(readings, estimate, room_min):
                for one in held:
                    self._give_up(one, limit_name)
                return
            self.may_load = True
            self._context.wake()
        if building and room < room_min:
            self._give_up(max(building, key=_size_of), estimate.limit_name)
        elif held and room < 0 and free < reserve // 4:
            # Refusing writes has not helped, or the quorum goes on without this node.
            if _size_of(largest := max(held, key=_size_of)) > reserve // 4:
                self._give_up(largest, estimate.limit_name)
        elif not building and now_ms >= self._retry_ms:
            self._retry(room - reserve // 4)

    def note_shortage(self, indexer: Indexer) -> None:
        """Call before an index is freed for lack of memory."""
        context, last = self._context, self._attempts.get(indexer.name)
        needed = int(_size_of(indexer) / max(indexer.status().progress, 0.25))
        if last is not None:
            # So the attempts end, however wrong the estimate is.
            needed = max(needed, self._needed_now(last) * 3 // 2)
        dataset = max(1, context.store.dataset.used)
        self._attempts[indexer.name] = _Attempt(indexer.schema, needed, dataset)
        self._retry_ms = context.clock.now_ms() + RETRY_MS

    def _give_up(self, indexer: Indexer, limit_name: str) -> None:
        self.note_shortage(indexer)
        self._engine.reset(indexer.name, f"the node has too little memory ({limit_name})")
        self._context.wake()

    def _needed_now(self, attempt: _Attempt) -> int:
        left = min(self._context.store.dataset.used, attempt.dataset_bytes)
        return attempt.needed_bytes * left // attempt.dataset_bytes

    def _retry(self, room: int) -> None:
        for name, attempt in self._attempts.items():
            if self._engine.indexers[name].error and self._needed_now(attempt) < room:
                self._engine.reset(name)
                self._context.wake()
                return

    def forget(self, name: bytes) -> None:
        """Do not build an index again: it has failed for another reason than memory."""
        self._attempts.pop(name, None)


def _limit_against_libraries(readings: Readings, estimate: CapacityEstimate, room_min: int) -> str:
    """Return the name of a limit that has no room for the libraries, or an empty string."""
    for name, limit, used in readings:
        room = min(estimate.rooms[name] - room_min, limit - used - reserve_of(limit) // 2)
        if room < _LIBRARY_BYTES.get(name, _LIBRARY_RESIDENT_BYTES):
            return name
    return ""
