"""Builds a deadline index from the keys of a snapshot, in bulk and in bounded steps.

A snapshot is in hash order, so inserting each key would miss the processor's caches at every
comparison. This is a sample sort instead: items are appended to unsorted bins, which are sorted one
at a time at the end. A bin that overflows is sorted early, and split.

Invariant: bound `n` is the last item of bin `n`, and below every item of the next.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import Final

from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.deadline_index import DeadlineIndex
from raftkv.kv.state.entries import Shared

# Limit: items sorted at once, which takes a few milliseconds.
BIN_ITEMS_MAX: Final = 4096
# The size that a bin is meant to reach by the end of the snapshot.
_FINAL_ITEMS: Final = 1024
# Fewer items say too little about how many will follow in their range.
_SAMPLE_ITEMS_MIN: Final = 8


class _Bin:
    """The items of one range, in parallel lists; `shared` has one object for each deadline."""

    __slots__ = ("keys", "shared", "times")

    def __init__(self, times: list[Shared], keys: list[bytes]) -> None:
        self.times = times
        self.keys = keys
        self.shared: dict[Shared, Shared] = dict(zip(times, times, strict=True))

    def in_order(self) -> tuple[list[Shared], list[bytes]]:
        times, keys = self.times, self.keys
        if len(self.shared) == 1:
            return times, sorted(keys)
        order = list(range(len(keys)))
        if len(self.shared) < len(keys):
            order.sort(key=keys.__getitem__)
        order.sort(key=times.__getitem__)
        return [times[position] for position in order], [keys[position] for position in order]


class DeadlineLoader:
    """Fills an empty index: `add` every item, then call `build_slice` until it returns False."""

    __slots__ = ("_bins", "_bound_keys", "_bound_times", "_index")

    def __init__(self, index: DeadlineIndex) -> None:
        self._index = index
        self._bins = [_Bin([], [])]
        self._bound_times: list[Shared] = []
        self._bound_keys: list[bytes] = []

    def add(self, deadline_ms: Shared, key: bytes, bucket: int) -> Shared:
        """Like `DeadlineIndex.add`; the key's `bucket` tells how much of the snapshot is left."""
        bounds = self._bound_times
        number = bisect_left(bounds, deadline_ms)
        if number < len(bounds) and bounds[number] == deadline_ms:
            end = bisect_right(bounds, deadline_ms, number)
            number = bisect_left(self._bound_keys, key, number, end)
        found = self._bins[number]
        deadline_ms = found.shared.setdefault(deadline_ms, deadline_ms)
        found.times.append(deadline_ms)
        found.keys.append(key)
        if len(found.keys) >= BIN_ITEMS_MAX:
            self._split(number, max(_SAMPLE_ITEMS_MIN, _FINAL_ITEMS * bucket // BUCKET_COUNT))
        return deadline_ms

    def _split(self, number: int, size: int) -> None:
        times, keys = self._bins[number].in_order()
        self._bins[number : number + 1] = [
            _Bin(times[first : first + size], keys[first : first + size])
            for first in range(0, len(keys), size)
        ]
        self._bound_times[number:number] = times[size - 1 : -1 : size]
        self._bound_keys[number:number] = keys[size - 1 : -1 : size]

    def build_slice(self) -> bool:
        """Move at most `BIN_ITEMS_MAX` items into the index; return whether more are left."""
        room = BIN_ITEMS_MAX
        while self._bins and len(self._bins[0].keys) <= room:
            times, keys = self._bins.pop(0).in_order()
            self._index.extend(times, keys)
            room -= len(keys)
        return bool(self._bins)
