"""Reads streams in Redis' RDB format: entries in listpacks, then the consumer groups.

Each listpack starts with the fields of its first entry, which later entries may share. Entry ids
are stored relative to the id that precedes the listpack.

`StoredStream` is also the form in which RESTORE logs a stream, so its fields and their order are
frozen.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from itertools import chain, pairwise
from typing import Final, NamedTuple

from raftkv.errors import ProtocolError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.commands.streams.group_value import FIRST_RELEASED, Consumer, Delivery, Group
from raftkv.kv.commands.streams.packing import LOWEST, Id, StreamEntry
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb.listpack import listpack
from raftkv.kv.rdb.reader import (
    STREAM_1,
    STREAM_3,
    STREAM_4,
    STREAM_5,
    RdbReader,
    read_length,
    read_string,
)
from raftkv.kv.rdb.skip import counted, skip_producers

_ID: Final = struct.Struct(">QQ")
_TIME: Final = struct.Struct("<q")
_WRAP: Final = 1 << 64
# A group or consumer counts as this many items, because the time to load each from a snapshot grows
# with their number.
_GROUP_ITEMS: Final = 32
_CONSUMER_ITEMS: Final = 8
# Flags of an entry.
_IS_DELETED: Final = 1
_HAS_SHARED_FIELDS: Final = 2


class StoredGroup(NamedTuple):
    """A consumer group.

    Attributes:
        name: The group's name.
        last: Id of the last delivered entry.
        read: Number of entries delivered, or None if unknown.
        consumers: The time at which each consumer was last seen.
        pending: The pending entries, ascending.
    """

    name: bytes
    last: Id
    read: int | None
    consumers: dict[bytes, int]
    pending: list[Delivery]


class StoredStream(NamedTuple):
    """A stream; see `commands.streams.value.Stream`."""

    last: Id
    added: int
    removed: Id
    entries: list[StreamEntry]
    groups: list[StoredGroup]


def build_stream(stored: StoredStream) -> Stream:
    """Convert a `StoredStream` into a value for the store."""
    groups = {group.name: _build_group(group) for group in stored.groups}
    return Stream.of(stored.last, stored.added, stored.removed, groups).extended(stored.entries)


def _build_group(stored: StoredGroup) -> Group:
    held: dict[bytes, list[Id]] = {name: [] for name in stored.consumers}
    for one in stored.pending:
        if not one.is_released:
            held[one.consumer].append((one.ms, one.number))
    consumers = {
        name: Consumer(seen_ms, persistent_list.replaced([], 0, 0, held[name]))
        for name, seen_ms in stored.consumers.items()
    }
    pending = persistent_list.replaced([], 0, 0, list(stored.pending))
    return Group.of(stored.last, stored.read, pending, consumers)


# ---------------------------------------------------------------- reading


def read_stream(code: int, reader: RdbReader) -> StoredStream:
    """Read a stream.

    Args:
        code: The value's type code, which determines the format version.
        reader: Positioned after the code.

    Raises:
        ProtocolError: The value is malformed.
    """
    entries: list[StreamEntry] = []
    for _ in counted(reader) if code >= STREAM_4 else range(read_length(reader)):
        first = read_string(reader)
        if len(first) != _ID.size:
            raise ProtocolError(f"a stream id must have {_ID.size} bytes, not {len(first)}")
        entries += _entries(reader, _ID.unpack(first))
    if any(one[:2] >= other[:2] for one, other in pairwise(entries)):
        raise ProtocolError("the entries of a stream are out of order")
    count = read_length(reader)
    last = _read_id(reader)
    if count != len(entries) or (entries and entries[-1][:2] > last):
        raise ProtocolError("the entries of a stream do not match its length or last id")
    removed, added = LOWEST, count
    if code != STREAM_1:
        _read_id(reader)  # the first entry's id; unused
        removed, added = _read_id(reader), _read_count(reader)
        if added < count:
            raise ProtocolError("a stream has more entries than were ever added")
    stored = StoredStream(last, added, removed, entries, [])
    names: set[bytes] = set()
    for _ in range(read_length(reader)):
        group = _read_group(code, reader, stored)
        if group.name in names:
            raise ProtocolError("duplicate consumer group in a stream")
        names.add(group.name)
        stored.groups.append(group)
    if code >= STREAM_4:
        skip_producers(reader)
    return stored


def _entries(reader: RdbReader, first: Id) -> Iterator[StreamEntry]:
    """Yield the entries of one listpack that are not deleted."""
    items = chain.from_iterable(listpack(read_string(reader)))
    try:
        count, deleted, width = (int(next(items)) for _ in range(3))
        shared = [next(items) for _ in range(width)]
        next(items)
        shared_bytes = sum(map(len, shared))
        for _ in range(count + deleted):
            flags, ms, number = (int(next(items)) for _ in range(3))
            if flags & _HAS_SHARED_FIELDS:
                reader.claim(0, shared_bytes)
                fields = tuple(item for field in shared for item in (field, next(items)))
            else:
                fields = tuple(next(items) for _ in range(2 * int(next(items))))
            next(items)
            reader.claim(1 + len(fields), 0)
            if not flags & _IS_DELETED:
                yield (first[0] + ms) % _WRAP, (first[1] + number) % _WRAP, fields
    except StopIteration, RuntimeError, ValueError:
        raise ProtocolError("malformed stream entry") from None
    if next(items, None) is not None:
        raise ProtocolError("a stream listpack has more entries than it declares")


def _read_id(reader: RdbReader) -> Id:
    return read_length(reader), read_length(reader)


def _read_count(reader: RdbReader) -> int:
    count = read_length(reader)
    if count > INT64_MAX:
        raise ProtocolError("a stream counter is out of range")
    return count


def _read_time(reader: RdbReader) -> int:
    ms: int = _TIME.unpack(reader.take(_TIME.size))[0]
    return max(ms, 0)


def _read_group(code: int, reader: RdbReader, stream: StoredStream) -> StoredGroup:
    name, last = read_string(reader), _read_id(reader)
    reader.claim(_GROUP_ITEMS, 0)
    read = _estimate_entries_read(stream, last) if code == STREAM_1 else read_length(reader)
    if read is not None and read > INT64_MAX:
        read = None  # Redis writes -1 for unknown.
    held: dict[bytes, tuple[int, int]] = {}
    for _ in range(read_length(reader)):
        reader.claim(1, 0)
        id_ = reader.take(_ID.size)
        held[id_] = _read_time(reader), _read_count(reader)
    consumers: dict[bytes, int] = {}
    pending: list[Delivery] = []
    for _ in range(read_length(reader)):
        reader.claim(_CONSUMER_ITEMS, 0)
        consumer, seen_ms = read_string(reader), _read_time(reader)
        if code >= STREAM_3:
            _read_time(reader)  # the active time; unused
        if consumer in consumers:
            raise ProtocolError("duplicate consumer in a stream group")
        consumers[consumer] = seen_ms
        for _ in range(read_length(reader)):
            id_ = reader.take(_ID.size)
            if id_ not in held:
                raise ProtocolError("a consumer holds an entry that is not pending")
            ms, number = _ID.unpack(id_)
            pending.append(Delivery(ms, number, consumer, *held.pop(id_)))
    for place in range(read_length(reader) if code == STREAM_5 else 0):
        id_ = reader.take(_ID.size)
        if id_ not in held:
            raise ProtocolError("a released entry is not pending, or has a consumer")
        (ms, number), (_, times) = _ID.unpack(id_), held.pop(id_)
        pending.append(Delivery(ms, number, b"", FIRST_RELEASED + place, times))
    if held:
        raise ProtocolError("a pending entry has no consumer")
    return StoredGroup(name, last, read, consumers, in_order(pending))


def _estimate_entries_read(stream: StoredStream, last: Id) -> int | None:
    """Estimate a group's entries-read counter, for the format that does not store it.

    Source: streamEstimateDistanceFromFirstEverEntry() of Redis 7.
    """
    if not stream.added or last == stream.last:
        return stream.added
    first = stream.entries[0][:2]
    return int(last == first) if last <= first else None
