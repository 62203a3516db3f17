"""Estimates a node's capacity: the dataset size for which the process has memory.

The capacity is the sum of three sizes:

1. The dataset that the node holds now.
2. The memory that is free below the reserve. The reserve is the top part of the memory limit.
3. The memory that deletions have freed inside the process, which new data can reuse.

The system does not show the third size, because Python rarely gives memory back. So the estimate
remembers how much data the process once held, and assumes that as much fits again.

That assumption fails if the new values have other sizes than the deleted ones. The process then
grows into its reserve. The further it grows, the less the estimate trusts the third size.

Search indexes are not part of the dataset, but are expected to grow in proportion to it.
docs/internals/memory.md has a picture of the limits.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.state.memory.memory_accounting import UNLIMITED

# For each limit: its name, its size, and how much of it the process uses.
Readings = Sequence[tuple[str, int, int]]
# Measures the process. If the argument is true, it also rereads the limits in files, which is slow.
Gauge = Callable[[bool], Readings]

# The fixed part of the reserve, for requests and replies.
_BUFFER_BYTES: Final = 64 * 1024 * 1024
# A dataset this small is not what fills a process, and deleting it would not help.
CAPACITY_BYTES_MIN: Final = 4 * 1024 * 1024


def reserve_of(size_bytes: int) -> int:
    """Return the part of a limit that is kept for requests, replies and writing a snapshot.

    A snapshot keeps alive the values that change while it is written, so a tenth of the limit is
    added to the fixed part. A small node reserves at most a quarter, to leave room for data.
    """
    return min(size_bytes // 4, _BUFFER_BYTES + size_bytes // 10)


def ceiling_above(capacity: int) -> int:
    """Return the dataset size at which the process has used at most half of its reserve.

    The capacity rises by one byte for every two that the process takes from its reserve; see
    `CapacityEstimate._room`. So half of the reserve puts the dataset a quarter of the reserve above
    the capacity.
    """
    return capacity + reserve_of(capacity) // 4


class IndexBytes(NamedTuple):
    """The estimated memory of a node's search indexes.

    Attributes:
        built: The memory of the finished indexes.
        building: The memory of unfinished builds. A build is abandoned if data needs its memory.
        expected: The memory that the finished indexes will add when they catch up with the writes.
    """

    built: int = 0
    building: int = 0
    expected: int = 0


_NO_INDEXES: Final = IndexBytes()


class _Mark:
    """Records that `held` bytes of data once fitted into a process of `used` bytes."""

    def __init__(self, used: int, held: int) -> None:
        self.used = used
        self.held = held

    def shrink_to(self, used: int) -> None:
        """If the process has given memory back to the system, expect that much less to fit."""
        if used < self.used:
            self.used, self.held = used, self.held - (self.used - used)

    def reusable(self, limit: int, used: int, dataset: int) -> int:
        """Return how much more data should fit without the process growing.

        The freed memory counts in full until the process grows past both this mark and the start of
        the reserve. Such growth shows that the freed memory is not being reused. The result then
        falls linearly, and is 0 halfway to the limit, so that writes stop while memory is left.
        """
        trusted_until = max(self.used, limit - reserve_of(limit))
        fading_bytes = max(1, (limit - trusted_until) // 2)
        trust = min(fading_bytes, max(0, trusted_until + fading_bytes - used))
        return max(0, self.held - dataset) * trust // fading_bytes


class CapacityEstimate:
    """Follows the process's memory under each of its limits.

    Attributes:
        capacity: The result of the last `update`.
        limit_name: The name of the limit that leaves the least room.
        limit_bytes: The size of that limit.
        rooms: For each limit, how much more data fits. It is negative if the process is too large.
    """

    def __init__(self) -> None:
        self.capacity = self.limit_bytes = UNLIMITED
        self.limit_name = ""
        self.rooms: dict[str, int] = {}
        # For each limit, the marks `peak` and `latest` that `_room` describes.
        self._marks: dict[str, tuple[_Mark, _Mark]] = {}
        self._heaps: dict[str, _Mark] = {}

    @property
    def is_exhausted(self) -> bool:
        """Whether the process is near its limit even without data."""
        return self.capacity <= CAPACITY_BYTES_MIN

    def update(
        self, readings: Readings, dataset: int, held: int, indexes: IndexBytes = _NO_INDEXES
    ) -> None:
        """Compute the capacity from a new measurement.

        Args:
            readings: The limits, and how much of each the process uses.
            dataset: The accounted size of the keys.
            held: `dataset` plus the history, which shrinks when the keys need its memory.
            indexes: The memory of the search indexes.
        """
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
            # New data and its index entries share the room, in today's proportion. An index keeps
            # its tables after deletions, so a tiny dataset would exaggerate the index's share.
            # The dataset therefore counts as at least a quarter of the room.
            size = max(dataset, room // 4, 1)
            room = room * size // (size + indexes.built)
        self.capacity = max(CAPACITY_BYTES_MIN, dataset + room)

    def note_free_heap(self, readings: Readings, held: int, free: int) -> None:
        """Count the allocator's `free` bytes as reusable, because a ulimit counts them as used."""
        for name, limit, used in readings:
            # A process that has used half of its reserve has shown that the gaps between its data
            # are too small. A mostly empty heap has larger gaps, and is trusted a quarter further.
            left_min = reserve_of(limit) // (4 if free > 2 * held else 2)
            if name.startswith("ulimit") and limit - used > left_min:
                self._heaps[name] = _Mark(used, held + free)

    def _room(self, name: str, limit: int, used: int, dataset: int, held: int) -> int:
        """Return how much more data fits under one limit.

        For example, take a limit of 400 MiB, of which 100 MiB are the reserve:

        1. The process uses 300 MiB with a dataset of 200 MiB. Nothing is free, so the room is 0.
           A mark records that 200 MiB fit into 300 MiB.
        2. Clients delete 150 MiB, but the process shrinks only by 80 MiB, to 220 MiB. The mark
           becomes "120 MiB fit into 220 MiB", so 70 MiB are reusable beside the remaining 50 MiB.
        3. Another 80 MiB are free below the reserve. The room is 150 MiB, and the capacity is still
           200 MiB.

        The best of three marks counts. `peak` is from when the process held the most data. `latest`
        is renewed whenever the process covers a quarter of its remaining way to the limit, so it
        still helps after the process has outgrown `peak`. `heap` comes from `note_free_heap`.
        """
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
        # Inside the reserve, `free` is negative, and only half of it counts. Writes therefore
        # resume before clients have deleted all the data that took the process into the reserve.
        return max(reusable + free, latest.reusable(limit, used, held) + free // 2)


class _Report(msgspec.Struct, array_like=True, frozen=True):
    capacity: Annotated[int, msgspec.Meta(ge=0, le=UNLIMITED)]


_DECODER: Final = msgspec.msgpack.Decoder(_Report)


def encode_capacity(capacity: int) -> bytes:
    """Return the body of the frame for the peers. A node sends 0 while it has plenty of room."""
    return msgspec.msgpack.encode(_Report(capacity))


def decode_capacity(body: bytes) -> int:
    """Raises `ProtocolError` if the frame is invalid."""
    try:
        return _DECODER.decode(body).capacity
    except (msgspec.DecodeError, RecursionError) as error:
        raise ProtocolError(f"invalid frame about memory: {error}") from None
