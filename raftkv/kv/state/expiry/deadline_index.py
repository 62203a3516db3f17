"""Keys in the order of their deadlines; keys with the same deadline are in byte order.

Deadlines and keys are held in parallel lists, so a key costs two references and no object of its
own. The lists are cut into chunks, which bounds what an insertion moves. Chunk boundaries are not
observable.

Invariants: no chunk is empty; `_bounds[n]` is at or above every item of chunk `n`, and below every
item of the next.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.entries import VALUE, Entry, Shared, Value

# Later than any deadline and any log time.
NEVER: Final = 1 << 64
# A chunk is halved when it outgrows this.
CHUNK_ITEMS_MAX: Final = 512

# Limit: items sorted at once, which takes a few milliseconds.
BIN_ITEMS_MAX: Final = 4096
# The size that a bin is meant to reach by the end of the snapshot.
_FINAL_ITEMS: Final = 1024
# Fewer items say too little about how many will follow in their range.
_SAMPLE_ITEMS_MIN: Final = 8
# The fractions of its multiples spread evenly, and never repeat.
_GOLDEN_RATIO: Final = 0.6180339887498949


class DeadlineIndex:
    """A sorted set of (deadline, key).

    Attributes:
        count: The number of items; unlike `len`, it costs no call.
        first_ms: The earliest deadline, or `NEVER`.
    """

    __slots__ = ("_bounds", "_keys", "_times", "count", "first_ms")

    def __init__(self, ordered: Iterable[tuple[Shared, bytes]] = ()) -> None:
        self._times: list[list[Shared]] = []
        self._keys: list[list[bytes]] = []
        # One fewer than there are chunks: the last has no bound.
        self._bounds: list[tuple[int, bytes]] = []
        self.count = 0
        self.first_ms: int = NEVER
        items = iter(ordered)
        while chunk := list(islice(items, CHUNK_ITEMS_MAX)):
            self.extend([deadline_ms for deadline_ms, _ in chunk], [key for _, key in chunk])

    def __len__(self) -> int:
        return self.count

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        return chain.from_iterable(map(zip, self._times, self._keys, strict=False))

    def tables(self) -> list[object]:
        """Return the containers of all items."""
        return [self._times, self._keys, self._bounds]

    @property
    def first(self) -> tuple[int, bytes]:
        """The earliest deadline and its key; the index must not be empty."""
        return self.first_ms, self._keys[0][0]

    def extend(self, times: list[Shared], keys: list[bytes]) -> None:
        """Append items that are in order, and above all others."""
        for first in range(0, len(keys), CHUNK_ITEMS_MAX):
            if self._times:
                self._bounds.append((self._times[-1][-1], self._keys[-1][-1]))
            else:
                self.first_ms = times[0]
            self._times.append(times[first : first + CHUNK_ITEMS_MAX])
            self._keys.append(keys[first : first + CHUNK_ITEMS_MAX])
        self.count += len(keys)

    def add(self, deadline_ms: Shared, key: bytes) -> Shared:
        """Add a new item.

        Returns:
            The deadline. If other keys have it too, this is their object, which saves memory.
        """
        if not self.count:
            self._times, self._keys = [[]], [[]]
        # Keys with the same TTL arrive in the order of their deadlines.
        number = len(self._bounds)
        if number and deadline_ms <= self._bounds[-1][0]:
            number = bisect_left(self._bounds, (deadline_ms, key))
        times, keys = self._times[number], self._keys[number]
        position = bisect_right(times, deadline_ms)
        if position and times[position - 1] == deadline_ms:
            deadline_ms = times[position - 1]
            position = bisect_left(keys, key, bisect_left(times, deadline_ms), position)
        times.insert(position, deadline_ms)
        keys.insert(position, key)
        self.count += 1
        if deadline_ms < self.first_ms:
            self.first_ms = deadline_ms
        if len(times) > CHUNK_ITEMS_MAX:
            half = len(times) // 2
            self._times[number : number + 1] = times[:half], times[half:]
            self._keys[number : number + 1] = keys[:half], keys[half:]
            self._bounds.insert(number, (times[half - 1], keys[half - 1]))
        return deadline_ms

    def discard(self, deadline_ms: int, key: bytes) -> bytes:
        """Remove an item if it is there; return the object that it had as its key, or `key`."""
        if not self.count:
            return key
        number = len(self._bounds)
        if number and deadline_ms <= self._bounds[-1][0]:
            number = bisect_left(self._bounds, (deadline_ms, key))
        times, keys = self._times[number], self._keys[number]
        end = bisect_right(times, deadline_ms)
        position = bisect_left(keys, key, bisect_left(times, deadline_ms, 0, end), end)
        if position == end or keys[position] != key:
            return key
        key = keys[position]
        del times[position], keys[position]
        self.count -= 1
        if not times:
            self.drop_chunk(number)
        elif not position:
            self.first_ms = self._times[0][0]
        return key

    def pop_first(self) -> bytes:
        """Remove the first item and return its key; faster than `discard`."""
        times, key = self._times[0], self._keys[0].pop(0)
        del times[0]
        self.count -= 1
        if times:
            self.first_ms = times[0]
        else:
            self.drop_chunk(0)
        return key

    def drop_chunk(self, number: int = -1) -> None:
        """Remove the items of one chunk; lazy free empties an index this way."""
        del self._keys[number]
        self.count -= len(self._times.pop(number))
        if self._bounds:
            del self._bounds[min(number, len(self._bounds) - 1)]
        self.first_ms = self._times[0][0] if self._times else NEVER

    def count_until(self, time_ms: int) -> int:
        """Return the number of deadlines at or before `time_ms`."""
        if time_ms < self.first_ms:
            return 0
        number = bisect_left(self._bounds, (time_ms + 1,))
        return sum(map(len, self._times[:number])) + bisect_right(self._times[number], time_ms)

    def keys_until(self, time_ms: int, after_ms: int = 0) -> Iterator[bytes]:
        """Yield the keys whose deadline is after `after_ms`, and at or before `time_ms`."""
        for number in range(bisect_left(self._bounds, (after_ms + 1,)), len(self._times)):
            times = self._times[number]
            end = bisect_right(times, time_ms)
            yield from self._keys[number][bisect_right(times, after_ms) : end]
            if end < len(times):
                return

    def every(self, step: int) -> Iterator[tuple[int, bytes]]:
        """Yield the first item and every `step`-th after it."""
        first = 0
        for times, keys in zip(self._times, self._keys, strict=True):
            if first < len(times):
                yield from zip(times[first::step], keys[first::step], strict=True)
            first = (first - len(times)) % step

    def sample(self, step: int) -> Iterator[tuple[int, bytes]]:
        """Yield one of every `step` items, at varying offsets, so that no pattern biases them."""
        start = count = chosen = 0
        for times, keys in zip(self._times, self._keys, strict=True):
            while chosen < start + len(times):
                yield times[chosen - start], keys[chosen - start]
                count += 1
                chosen = count * step + int(count * _GOLDEN_RATIO % 1.0 * step)
            start += len(times)


class FieldDeadlines(DeadlineIndex):
    """One item for each hash with expiring fields; empty in most stores."""

    __slots__ = ()

    def update(self, key: bytes, before: Entry | None, value: Value | None) -> None:
        """Re-index the deadline of a hash's earliest expiring field when its value changes."""
        old_ms = 0 if before is None or type(before[VALUE]) is bytes else before[VALUE].due_ms
        new_ms = 0 if value is None or type(value) is bytes else value.due_ms
        if old_ms == new_ms:
            return
        if old_ms:
            self.discard(old_ms, key)
        if new_ms:
            self.add(new_ms, key)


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
    """Fills an empty index: `add` every item, then call `build_slice` until it returns False.

    A snapshot is in hash order, so inserting each key would miss the processor's caches at every
    comparison. This is a sample sort instead: items are appended to unsorted bins, which are sorted
    one at a time at the end. A bin that overflows is sorted early, and split.

    Invariant: bound `n` is the last item of bin `n`, and below every item of the next.
    """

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
