"""Writes values in Redis' RDB format; the inverse of `reader` and `streams`.

Each type uses its plainest encoding, which the most Redis versions support. Redis converts small
values to a compact encoding when it loads them.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from raftkv.kv.algorithms import persistent_list
from raftkv.kv.commands.hash_value import ExpiringHash
from raftkv.kv.commands.json.value import Document
from raftkv.kv.commands.streams.group_value import Group
from raftkv.kv.commands.streams.packing import LOWEST, StreamEntry, unpack_all
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb.listpack import pack_items
from raftkv.kv.rdb.reader import (
    CODES,
    DOCUMENT_HEAD,
    EXPIRING_HASH,
    HASH,
    JSON_TEXT,
    LONG,
    MODULE_END,
    MODULE_STRING,
    STREAM_2,
    STREAM_5,
    STRING,
    TIME_BYTES,
    VERY_LONG,
)
from raftkv.kv.rdb.skip import VALKEY_HASH
from raftkv.kv.state.entries import Value, is_string

# The RDB type code, by type name.
_CODES: Final = {family.type_name: codes[0] for family, codes in CODES.items()}
_ID: Final = struct.Struct(">QQ")
_TIME: Final = struct.Struct("<q")
_DOUBLE: Final = struct.Struct("<d")
_UNKNOWN: Final = (1 << 64) - 1
_SIGN: Final = 1 << 63
_HAS_SHARED_FIELDS: Final = 2
# Redis' default duration and size for the ids of idempotent producers, and three counts of them.
_NO_PRODUCERS: Final = (100, 100, 0, 0, 0)

# Redis' default limits for one listpack of a stream.
# Source: redis.conf of Redis 7, stream-node-max-entries and stream-node-max-bytes.
_NODE_ENTRIES_MAX: Final = 100
_NODE_BYTES_MAX: Final = 4096


def write_length(number: int) -> bytes:
    if number < 0x40:
        return bytes((number,))
    if number < 0x4000:
        return (number | 0x4000).to_bytes(2, "big")
    if number < 1 << 32:
        return bytes((LONG,)) + number.to_bytes(4, "big")
    return bytes((VERY_LONG,)) + number.to_bytes(8, "big")


def write_string(text: bytes) -> bytes:
    """Encode a length-prefixed string."""
    return write_length(len(text)) + text


def write_value(value: Value) -> bytes:
    """Encode a value, preceded by its RDB type code."""
    if is_string(value):
        return bytes((STRING,)) + write_string(bytes(value))
    if type(value) is Stream:
        if value.has_released():
            return b"".join(_stream(value, STREAM_5, short_backlen=True))
        return write_stream(value, short_backlen=False)
    if type(value) is ExpiringHash:
        return bytes((EXPIRING_HASH,)) + b"".join(_expiring_hash(value))
    if type(value) is Document:
        head = DOCUMENT_HEAD + _numbers(JSON_TEXT, MODULE_STRING, len(value.text))
        return b"".join((head, value.text, write_length(MODULE_END)))
    parts = [bytes((_CODES[value.type_name],)), write_length(value.size)]
    for items in value.elements():
        if value.type_name == "zset":
            parts += (
                _DOUBLE.pack(one) if type(one) is float else write_string(one) for one in items
            )
        else:
            parts += map(write_string, items)
    return b"".join(parts)


def _expiring_hash(value: ExpiringHash) -> Iterator[bytes]:
    """Encode a hash with each deadline as its offset from the earliest, plus one, as Redis does."""
    yield value.due_ms.to_bytes(TIME_BYTES, "little")
    yield write_length(value.size)
    for pair, deadline_ms in _fields(value):
        yield write_length(deadline_ms - value.due_ms + 1 if deadline_ms else 0)
        yield pair


def write_valkey_hash(value: ExpiringHash) -> bytes:
    """Like `write_value`, for Valkey 9: a deadline, or -1, follows each field and its value."""
    fields = (pair + _TIME.pack(deadline_ms or -1) for pair, deadline_ms in _fields(value))
    return b"".join((bytes((VALKEY_HASH,)), write_length(value.size), *fields))


def write_plain_hash(value: ExpiringHash) -> bytes:
    """Like `write_value`, without the deadlines of the fields."""
    return b"".join(
        (bytes((HASH,)), write_length(value.size), *(pair for pair, _ in _fields(value)))
    )


def _fields(value: ExpiringHash) -> Iterator[tuple[bytes, int]]:
    for items in value.elements():
        for field, text, deadline_ms in zip(items[::3], items[1::3], items[2::3], strict=True):
            yield write_string(field) + write_string(text), deadline_ms


# ---------------------------------------------------------------- streams


def write_stream(stream: Stream, *, short_backlen: bool) -> bytes:
    """Like `write_value`, for Redis 7.0, with the choice of encoding that `pack_items` offers.

    Released entries go to a consumer with an empty name, from which any other can claim them.
    """
    return b"".join(_stream(stream, STREAM_2, short_backlen=short_backlen))


def _stream(stream: Stream, code: int, *, short_backlen: bool) -> Iterator[bytes]:
    yield bytes((code,))
    nodes = [
        write_string(_ID.pack(*node[0][:2])) + write_string(_node(node, short_backlen))
        for node in _nodes(stream)
    ]
    yield write_length(len(nodes))
    yield from nodes
    first = stream.first if stream.length else LOWEST
    yield write_length(stream.length)
    yield _numbers(*stream.last, *first, *stream.removed, stream.added, len(stream.groups))
    for name, group in sorted(stream.groups.items()):
        yield write_string(name)
        yield from _group(group if code == STREAM_5 else _all_owned(group), code)
    if code == STREAM_5:
        yield _numbers(*_NO_PRODUCERS)


def _numbers(*numbers: int) -> bytes:
    return b"".join(map(write_length, numbers))


def _nodes(stream: Stream) -> Iterator[list[StreamEntry]]:
    """Yield the entries in groups that fit one listpack; an oversized entry is its own group."""
    node: list[StreamEntry] = []
    size = 0
    for leaf in persistent_list.leaves(stream.root):
        for entry in unpack_all(leaf):
            entry_size = sum(map(len, entry[2]))
            if node and (len(node) == _NODE_ENTRIES_MAX or size + entry_size > _NODE_BYTES_MAX):
                yield node
                node, size = [], 0
            node.append(entry)
            size += entry_size
    if node:
        yield node


def _node(entries: list[StreamEntry], short_backlen: bool) -> bytes:
    """Encode entries as a listpack, with the first entry's fields as the shared fields."""
    first_ms, first_number, fields = entries[0]
    shared = fields[::2]
    items: list[bytes | int] = [len(entries), 0, len(shared), *shared, 0]
    for ms, number, fields in entries:
        ids = (_signed(ms - first_ms), _signed(number - first_number))
        if fields[::2] == shared:
            items += (_HAS_SHARED_FIELDS, *ids, *fields[1::2], 3 + len(shared))
        else:
            items += (0, *ids, len(fields) // 2, *fields, 4 + len(fields))
    return pack_items(items, short_backlen=short_backlen)


def _signed(difference: int) -> int:
    """Wrap the difference of two unsigned 64-bit numbers to a signed 64-bit number."""
    return (difference + _SIGN) % (2 * _SIGN) - _SIGN


def _all_owned(group: Group) -> Group:
    released = group.released()
    if released and b"" not in group.consumers:
        group = group.with_seen(b"", 0, None)
    owned = [one._replace(since_ms=0) for one in released]
    return group.updated(released, owned, persistent_list.updated)


def _group(group: Group, code: int) -> Iterator[bytes]:
    yield _numbers(*group.last, _UNKNOWN if group.read is None else group.read)
    yield write_length(persistent_list.size_of(group.pending))
    for leaf in persistent_list.leaves(group.pending):
        for one in leaf:
            yield (
                _ID.pack(one.ms, one.number)
                + _TIME.pack(one.delivered_ms)
                + write_length(one.times)
            )
    yield write_length(len(group.consumers))
    for name, consumer in sorted(group.consumers.items()):
        yield write_string(name) + _TIME.pack(consumer.seen_ms)
        if code == STREAM_5:
            yield _TIME.pack(consumer.last_active_ms)
        yield write_length(persistent_list.size_of(consumer.pending))
        yield from _ids(consumer.pending)
    if code == STREAM_5:
        released = group.released()
        yield write_length(len(released))
        yield from (_ID.pack(one.ms, one.number) for one in released)


def _ids(ids: persistent_list.Node) -> Iterator[bytes]:
    for leaf in persistent_list.leaves(ids):
        for id_ in leaf:
            yield _ID.pack(*id_)
