"""Estimates how often each key is read and written, from a sample of the requests.

At low load every request is looked at, and the counts are exact. Above that, one request in
`stride` is picked, at random distances so that a periodic workload cannot hide a key, and stands
for `stride` requests. The stride follows the load of the previous interval, and doubles whenever
an interval has used up its samples. Time and memory per interval therefore grow only with the
logarithm of the load, and not at all with the number or size of the keys.

Does no I/O.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from raftkv.kv.acl.requests import requests_in
from raftkv.kv.catalog.key_specs import key_positions, name_of
from raftkv.kv.catalog.table import ROWS

# The number of samples that an interval aims for; at twice as many, the stride doubles.
SAMPLES: Final = 1000
# Limit: bytes kept of a key's name.
KEY_BYTES_MAX: Final = 256
# Limit: keys that are counted of one request.
_KEYS_PER_REQUEST_MAX: Final = 128
# An estimate from fewer samples says little: the key may have been picked by chance.
_HITS_MIN: Final = 5

_WRITES: Final = frozenset(row.name.encode() for row in ROWS if "write" in row.flags)
# A script's own commands are counted instead of the keys that it declares.
_SCRIPTS: Final = frozenset(row.name.encode() for row in ROWS if row.group == "scripting")


class KeyName(NamedTuple):
    """Identifies a key without holding all of a long name.

    Attributes:
        start: The first `KEY_BYTES_MAX` bytes of the name, without a database prefix.
        size: The length of the whole name.
        digest: Tells long names apart; 0 for others.
    """

    database: int
    start: bytes
    size: int
    digest: int


@dataclass(slots=True)
class KeyCount:
    """The accesses to one key.

    Attributes:
        hits: The number of samples that the counts rest on.
    """

    reads: int = 0
    writes: int = 0
    hits: int = 0


KeyCounts = dict[KeyName, KeyCount]


class KeySampler:
    """Counts key accesses, one interval at a time.

    Attributes:
        skip: Requests to pass over before the next sample. The caller may subtract requests from it
            instead of calling `pick`, as long as it does not become negative.
    """

    def __init__(self, generator: random.Random) -> None:
        self.skip = 0
        self._random = generator
        self._counts: KeyCounts = {}
        self._stride = 1
        self._samples_left = 2 * SAMPLES
        # The samples that a stride of 1 would have taken in this interval.
        self._load = 0
        self._is_thinned = False  # some request had too many keys to count them all

    def pick(self, count: int) -> Iterator[int]:
        """Yield the positions, among the next `count` requests, of those to pass to `add`."""
        position = self.skip
        while position < count:
            yield position
            position += 1 + int(self._random.random() * (2 * self._stride - 1))
        self.skip = position - count

    def add(self, database: int, args: Sequence[bytes]) -> None:
        """Count the keys of a picked request, whose keys have no database prefix."""
        keys = [
            (inner[position], name in _WRITES)
            for name, inner in requests_in(name_of(args), args)
            if inner and name not in _SCRIPTS
            for position in key_positions(inner)
            if position < len(inner)
        ]
        weight = self._stride
        if len(keys) > _KEYS_PER_REQUEST_MAX:
            weight = round(weight * len(keys) / _KEYS_PER_REQUEST_MAX)
            self._is_thinned = True
            keys = self._random.sample(keys, _KEYS_PER_REQUEST_MAX)
        for key, is_write in keys:
            size = len(key)
            name = KeyName(
                database, key[:KEY_BYTES_MAX], size, hash(key) if size > KEY_BYTES_MAX else 0
            )
            found = self._counts.get(name)
            if found is None:
                found = self._counts[name] = KeyCount()
            found.hits += 1
            if is_write:
                found.writes += weight
            else:
                found.reads += weight
        taken = len(keys) or 1
        self._load += taken * self._stride
        self._samples_left -= taken
        if self._samples_left <= 0:
            self._samples_left = SAMPLES
            self._stride *= 2

    def take(self) -> tuple[KeyCounts, bool]:
        """End the interval; return its counts, and whether they are estimates."""
        counts, is_sampled = self._counts, self._stride > 1 or self._is_thinned
        self._counts, self._is_thinned = {}, False
        self._stride = max(1, self._load // SAMPLES)
        self.skip = min(self.skip, int(self._random.random() * self._stride))
        self._samples_left, self._load = 2 * SAMPLES, 0
        return counts, is_sampled


def hottest(intervals: Iterable[KeyCounts], *, is_sampled: bool) -> list[tuple[KeyName, KeyCount]]:
    """Add up the counts of several intervals; return the keys with the most accesses first."""
    totals: KeyCounts = {}
    for counts in intervals:
        for name, count in counts.items():
            total = totals.get(name)
            if total is None:
                total = totals[name] = KeyCount()
            total.reads += count.reads
            total.writes += count.writes
            total.hits += count.hits
    hits_min = _HITS_MIN if is_sampled else 1
    found = [item for item in totals.items() if item[1].hits >= hits_min]
    found.sort(key=lambda item: -item[1].reads - item[1].writes)
    return found
