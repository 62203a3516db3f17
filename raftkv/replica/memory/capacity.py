"""Estimates the dataset size that this process has memory for: its capacity.

The capacity is the dataset, plus the memory that is free below the limit and its reserve, plus what
deletions have freed inside the process. The system does not show the last part, so it is inferred
from how much more the process once held. It may be useless for values of another size; the process
then grows into the reserve, and the further it does, the less that part counts.

Search indexes are no part of the dataset, but are expected to grow in proportion to it.

From cluster version 6, a node tells its peers its capacity in a frame.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.state.memory.memory_accounting import UNLIMITED

# The name of each limit, its size, and the memory of the process that counts against it.
Readings = Sequence[tuple[str, int, int]]
# Its argument says whether to reread the limits that are in files, which is slower.
Gauge = Callable[[bool], Readings]

_BUFFER_BYTES: Final = 64 * 1024 * 1024
# A dataset this small is not what fills a process, and deleting it would not help.
CAPACITY_BYTES_MIN: Final = 4 * 1024 * 1024


def reserve_of(size_bytes: int) -> int:
    """Return the part of a limit that is kept for requests, replies and writing a snapshot."""
    return min(size_bytes // 4, _BUFFER_BYTES + size_bytes // 10)


def ceiling_above(capacity: int) -> int:
    """Return the dataset size at which a process has used up to half of its reserve.

    Inside the reserve, the capacity falls behind the dataset by half of what the process takes.
    """
    return capacity + reserve_of(capacity) // 4


class IndexBytes(NamedTuple):
    """The estimated memory of a node's search indexes.

    Attributes:
        building: That of unfinished builds, which make way for data.
        expected: What the built ones will add for the writes that they have yet to index.
    """

    built: int = 0
    building: int = 0
    expected: int = 0


_NO_INDEXES: Final = IndexBytes()


class _Mark:
    """The process is known to hold `held` accounted bytes within `used` real ones."""

    def __init__(self, used: int, held: int) -> None:
        self.used = used
        self.held = held

    def shrink_to(self, used: int) -> None:
        """Deduct memory that went back to the system."""
        if used < self.used:
            self.used, self.held = used, self.held - (self.used - used)

    def reusable(self, limit: int, used: int, dataset: int) -> int:
        """Return how much more data should fit without the process growing."""
        start = max(self.used, limit - reserve_of(limit))
        span = max(1, (limit - start) // 2)
        left = min(span, max(0, start + span - used))
        return max(0, self.held - dataset) * left // span


class CapacityEstimate:
    """Follows the process's memory under each of its limits.

    Attributes:
        capacity: The result of the last `update`.
        limit_name: The limit that decided it.
        limit_bytes: Its size.
        rooms: By limit, how much more the process can hold; negative inside the reserve.
    """

    def __init__(self) -> None:
        self.capacity = self.limit_bytes = UNLIMITED
        self.limit_name = ""
        self.rooms: dict[str, int] = {}
        # By limit: when the process held the most, and when it last grew much nearer to the limit.
        self._marks: dict[str, tuple[_Mark, _Mark]] = {}
        self._heaps: dict[str, _Mark] = {}

    @property
    def is_exhausted(self) -> bool:
        """Whether the process is near its limit even without data."""
        return self.capacity <= CAPACITY_BYTES_MIN

    def update(
        self, readings: Readings, dataset: int, held: int, indexes: IndexBytes = _NO_INDEXES
    ) -> None:
        """Take a measurement; `held` is the dataset plus what can make way for it, like history."""
        extra = indexes.built + indexes.building
        self.rooms = {
            name: self._room(name, limit, used, dataset + extra, held + extra)
            for name, limit, used in readings
        }
        room, self.limit_name, self.limit_bytes = min(
            (self.rooms[name], name, limit) for name, limit, _ in readings
        )
        room += indexes.building - indexes.expected
        if room > 0:
            # An index keeps its tables when documents go, so a small dataset shows no proportion.
            size = max(dataset, room // 4, 1)
            room = room * size // (size + indexes.built)
        self.capacity = max(CAPACITY_BYTES_MIN, dataset + room)

    def note_free_heap(self, readings: Readings, held: int, free: int) -> None:
        """Count the allocator's free blocks, which a ulimit sees as used even after trimming."""
        for name, limit, used in readings:
            # Deep in the reserve, the process has shown that blocks between its data are no use.
            left_min = reserve_of(limit) // (4 if free > 2 * held else 2)
            if name.startswith("ulimit") and limit - used > left_min:
                self._heaps[name] = _Mark(used, held + free)

    def _room(self, name: str, limit: int, used: int, dataset: int, held: int) -> int:
        now = _Mark(used, held)
        peak, latest = self._marks.get(name, (now, now))
        heap = self._heaps.get(name, peak)
        for mark in (peak, latest, heap):
            mark.shrink_to(used)
        if held >= peak.held:
            peak = now
        if held >= latest.held or used > latest.used + (limit - latest.used) // 4:
            latest = now
        self._marks[name] = peak, latest
        reusable = max(mark.reusable(limit, used, dataset) for mark in (peak, latest, heap))
        free = limit - reserve_of(limit) - used
        # Deleting what took the process into its reserve must be more than enough to resume.
        return max(reusable + free, latest.reusable(limit, used, held) + free // 2)


class _Report(msgspec.Struct, array_like=True, frozen=True):
    capacity: Annotated[int, msgspec.Meta(ge=0, le=UNLIMITED)]


_DECODER: Final = msgspec.msgpack.Decoder(_Report)


def encode_capacity(capacity: int) -> bytes:
    """`capacity` is 0 while the dataset is far from it."""
    return msgspec.msgpack.encode(_Report(capacity))


def decode_capacity(body: bytes) -> int:
    """Raises `ProtocolError` if the frame is invalid."""
    try:
        return _DECODER.decode(body).capacity
    except (msgspec.DecodeError, RecursionError) as error:
        raise ProtocolError(f"invalid frame about memory: {error}") from None
