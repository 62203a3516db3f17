"""KV RANGE: read keys in ascending order, as of one revision, one page at a time.

The revision is the current one, or an earlier one that the history still covers. The reader undoes
later changes in its own copy of the result, so writes can continue both while a page is read and
between pages.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Generator, Iterator
from heapq import heapify, heappop, heapreplace
from itertools import chain, islice
from typing import Final

from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import PREFIXES_END, PREFIXES_START, prefix_in
from raftkv.kv.catalog.opcodes import Command, Opcode, RangeReadFlag
from raftkv.kv.commands.mvcc_reads import check_revision, entry_at, value_result
from raftkv.kv.commands.operation import NO_KEYS, Operation
from raftkv.kv.commands.past_values import SLICE_EDITS, Trail, rebuild
from raftkv.kv.state import key_order
from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.entries import DEADLINE, VALUE, Entry, value_bytes
from raftkv.kv.state.history.edits import Edits, Moved
from raftkv.kv.state.history.history import Chunk
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import LeaderTime, Pairs

# Limit: keys per page, regardless of LIMIT.
RANGE_KEYS_MAX: Final = 10_000
# Limit: bytes of keys and values after which a page ends.
RANGE_BYTES_MAX: Final = 1024 * 1024
# Limit: keys examined per slice; about 2 ms, half of which sets up the merge.
SLICE_KEYS: Final = 384
# Limit: changes undone per slice.
SLICE_CHANGES: Final = 1024
# Limit: expired keys that a count subtracts in one step. If more are awaiting removal, the count
# walks the range instead.
EXPIRED_KEYS_MAX: Final = 4096

# Inclusive start key and exclusive end key; an empty end is unbounded.
type _Span = tuple[bytes, bytes]
type _Found = list[tuple[bytes, Entry]]


class _Past:
    """The difference between the store at a past revision and the store now.

    Attributes:
        spans: The parts of the range that lie in its database.
        revision: The revision being read.
        seen: The revision up to which changes have been undone.
        entries: The old entry of each key that has changed since; None if it did not exist.
        edited: For each key whose old entry holds edits, that entry and the later ones that do.
        whole: For each of those keys, the first later entry that holds a value or a move, if any.
        gone: Sorted lists of the changed keys that did exist; a key may be in several.
        count: Number of keys in the range then, minus the number now.
        now_ms: Log time of the read; 0 for an explicit revision, where deadlines are ignored.
        lost: Keys whose lease has expired.
    """

    def __init__(self, keyspace: Keyspace, wanted: int | None, spans: list[_Span]) -> None:
        revision = keyspace.revision if wanted is None else wanted
        self._keyspace = keyspace
        self.spans = spans
        self.revision = revision
        self.seen = revision
        self.entries: dict[bytes, Entry | None] = {}
        self.edited: dict[bytes, list[Entry]] = {}
        self.whole: dict[bytes, Entry] = {}
        self.gone: list[list[bytes]] = []
        self.count = 0
        # A read of the current revision hides expired keys that await removal.
        self.now_ms = keyspace.log_time_ms if wanted is None else 0
        self.lost = keyspace.lost_keys() if wanted is None else frozenset()

    def covers(self, key: bytes) -> bool:
        """Whether a key is in the range."""
        return _covers(self.spans, key)

    def has(self, key: bytes, entry: Entry) -> bool:
        """Whether the key had not expired, by deadline or lease, at the time of this read."""
        return not 0 < entry[DEADLINE] <= self.now_ms and key not in self.lost

    def follow(self, spare: int) -> Generator[None]:
        """Undo newer writes in this reader's copy, which stays valid until the caller yields.

        Args:
            spare: Extra changes to undo per slice, on top of `SLICE_CHANGES`.

        Raises:
            CommandError: The revision has been compacted.
        """
        keyspace = self._keyspace
        newest = keyspace.revision
        while True:
            check_revision(keyspace, self.revision)
            # Add twice the revisions since the last slice, so that writes cannot outrun this loop.
            limit = SLICE_CHANGES + spare + 2 * (keyspace.revision - newest)
            newest = keyspace.revision
            changes = keyspace.history.changes_after(self.seen, limit)
            self._take_back(changes)
            if len(changes) < limit:
                self.seen = keyspace.revision
                return
            self.seen = changes[-1][0]
            yield

    def _take_back(self, changes: Chunk) -> None:
        entries = self.entries
        gone: list[bytes] = []
        for _, _, key, before, after in changes:
            if not self.covers(key):
                continue
            self.count += (before is not None) - (after is not None)
            if key not in entries:
                entries[key] = before
                if before is not None:
                    gone.append(key)
                    if isinstance(before[VALUE], Edits):
                        self.edited[key] = []
            if before is not None and key in self.edited and key not in self.whole:
                if type(before[VALUE]) is Edits:
                    self.edited[key].append(before)
                else:
                    self.whole[key] = before
        if gone:
            self.gone.append(sorted(gone))

    def rebuilding(self, key: bytes) -> Generator[None, None, Entry | None]:
        """Return the steps that rebuild the old entry of a key in `edited`; they may run later."""
        whole = self.whole.get(key) or self._keyspace.held(key)
        if whole is not None and isinstance(whole[VALUE], Moved):
            # The value may have left the range, where this reader has not followed it.
            return entry_at(self._keyspace, key, self.revision)
        return rebuild(Trail(self.edited[key].copy(), whole))


def _spans(start: bytes, end: bytes, flags: int) -> list[_Span]:
    """Clip a range to the database in which it starts; an empty end is unbounded.

    The keys of database 0 sort both before and after those of the other databases.
    """
    prefix = prefix_in(start)
    if not flags & RangeReadFlag.ONE_DATABASE:
        spans = [(start, end)]
    elif prefix:
        spans = [(start, min(end or PREFIXES_END, prefix_end(prefix)))]
    else:
        spans = [
            (start, min(end or PREFIXES_START, PREFIXES_START)),
            (max(start, PREFIXES_END), end),
        ]
    return [(low, high) for low, high in spans if not high or low < high]


def key_range(keyspace: Keyspace, command: Command) -> Generator[None, None, object]:
    """Execute KV RANGE.

    Operands: start, exclusive end (empty: no end), limit, revision or nil, RangeReadFlag bits.

    Returns:
        With COUNT, the number of keys. Otherwise a map of `revision`, `more` (1 or 0), `next` (the
        first key of the next page, or nil) and `items`. An item is a key with KEYSONLY, otherwise
        an array of key, value, create revision, modify revision and version.
    """
    _, start, end, limit, wanted, flags = command
    yield
    if wanted is not None:
        check_revision(keyspace, wanted)
    yield from key_order.follow(keyspace, check_revision)
    past = _Past(keyspace, wanted, _spans(start, end, flags))
    if flags & RangeReadFlag.COUNT:
        return (yield from _count(keyspace, past))
    return (yield from _page(keyspace, past, min(limit, RANGE_KEYS_MAX), flags))


def meets_overdue(keyspace: Keyspace, command: Command, time: LeaderTime) -> bool:
    """Whether a KV RANGE may return a key, or a field, that has expired by `time`."""
    _, start, end, _, wanted, flags = command
    if wanted is not None:
        return False
    spans, leases = _spans(start, end, flags), keyspace.leases
    ended = leases.expired_ids(time.lease_time_ms, keyspace.lease_time_ms)
    due = chain(
        keyspace.due_keys(time.log_time_ms, with_fields=True),
        chain.from_iterable(map(leases.keys_of, ended)),
    )
    keys = [*islice(due, EXPIRED_KEYS_MAX)]
    return len(keys) == EXPIRED_KEYS_MAX or any(_covers(spans, key) for key in keys)


def _covers(spans: list[_Span], key: bytes) -> bool:
    return any(start <= key and (not end or key < end) for start, end in spans)


def _page(keyspace: Keyspace, past: _Past, limit: int, flags: int) -> Generator[None, None, object]:
    items: list[object] = []
    size = 0
    position: bytes | None = b""
    following: bytes | None = None
    while position is not None and following is None:
        lists = yield from _lists(keyspace, past)
        # Read one extra key, which is the start of the next page.
        room = min(limit - len(items) + 1, SLICE_KEYS)
        found, position = _walk(keyspace, past, lists, position, room)
        steps = {key: past.rebuilding(key) for key, _ in found if key in past.edited}
        work = 0
        for key, entry in found:
            if len(items) == limit or size >= RANGE_BYTES_MAX:
                following = key
                break
            if key in steps:
                work += 1 + len(past.edited[key])
                if work > SLICE_EDITS:
                    work = 0
                    yield
                rebuilt = yield from steps[key]
                assert rebuilt is not None
                entry = rebuilt
            items.append(key if flags & RangeReadFlag.KEYS_ONLY else _item(key, entry, past.now_ms))
            size += len(key) + value_bytes(entry[VALUE])
        yield
    return Pairs(
        (
            *(b"revision", past.revision),
            *(b"more", int(following is not None)),
            *(b"next", following),
            *(b"items", items),
        )
    )


def _item(key: bytes, entry: Entry, now_ms: int) -> list[object]:
    value, _, create_revision, modify_revision, version = entry
    return [key, value_result(value, now_ms), create_revision, modify_revision, version]


def _count(keyspace: Keyspace, past: _Past) -> Generator[None, None, int]:
    """Count the keys of a range, by binary search where possible."""
    lists = yield from _lists(keyspace, past)
    expired = keyspace.due_count(past.now_ms) if past.now_ms else 0
    if expired <= EXPIRED_KEYS_MAX and not past.lost:
        count = past.count
        for keys in lists[:BUCKET_COUNT]:
            for start, end in past.spans:
                count += (bisect_left(keys, end) if end else len(keys)) - bisect_left(keys, start)
        due = keyspace.due_keys(past.now_ms) if expired else ()
        return count - sum(map(past.covers, due))
    count = 0
    position: bytes | None = b""
    while position is not None:
        found, position = _walk(keyspace, past, lists, position, SLICE_KEYS)
        count += len(found)
        yield
        lists = yield from _lists(keyspace, past)
    return count


def _lists(keyspace: Keyspace, past: _Past) -> Generator[None, None, list[list[bytes]]]:
    """Update the sorted key lists and `past`; both stay valid until the caller next yields.

    Returns:
        The sorted keys of each bucket, followed by the lists in `past.gone`.
    """
    spare = 0
    while True:
        newest = keyspace.revision
        lists = yield from key_order.follow(keyspace, check_revision, spare)
        yield from past.follow(spare)
        if key_order.is_current(keyspace, lists):
            return [*lists, *past.gone]
        # The index and `past` each fell behind while the other caught up. Allow both to finish in
        # one step next time.
        spare = 2 * (keyspace.revision - newest)


def _walk(
    keyspace: Keyspace,
    past: _Past,
    lists: list[list[bytes]],
    start: bytes,
    count: int,
) -> tuple[_Found, bytes | None]:
    """Merge the sorted `lists`, which cover the range, and examine `count` keys from `start`.

    Returns:
        The keys that existed at the revision of `past`, in order and with their entries; and the
        next key to examine, if any.
    """
    found: _Found = []
    keys = chain.from_iterable(_merged(lists, max(start, low), high) for low, high in past.spans)
    entries = past.entries
    for key in islice(keys, count):
        entry = entries[key] if key in entries else keyspace.held(key)
        if entry is not None and past.has(key, entry):
            found.append((key, entry))
    return found, next(keys, None)


def _merged(lists: list[list[bytes]], start: bytes, end: bytes) -> Iterator[bytes]:
    """Yield the distinct keys of sorted lists in order, from `start` up to but excluding `end`."""
    heap = []
    for number, keys in enumerate(lists):
        position = bisect_left(keys, start)
        if position < len(keys):
            heap.append((keys[position], number, position))
    heapify(heap)
    last: bytes | None = None
    while heap:
        key, number, position = heap[0]
        if end and key >= end:
            return
        keys = lists[number]
        position += 1
        if position < len(keys):
            heapreplace(heap, (keys[position], number, position))
        else:
            heappop(heap)
        if key != last:
            last = key
            yield key


OPERATIONS: Final = {Opcode.KV_RANGE: Operation(key_range, NO_KEYS)}
