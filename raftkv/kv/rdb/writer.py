"""Writes values as Redis reads them: the other direction of `redis_format` and `redis_streams`.

Of the encodings that a value may have, the plainest is written, which the most versions know.
Redis packs what is small by itself when it reads it. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from raftkv.kv.algorithms import persistent_list
from raftkv.kv.commands.hash_expire_value import MortalHash
from raftkv.kv.commands.stream_value import LOWEST, Group, Stream, StreamEntry
from raftkv.kv.rdb.hash_expire import MORTAL_HASH, TIME_BYTES
from raftkv.kv.rdb.listpack import pack_items
from raftkv.kv.rdb.reader import HASH, LIST, LONG, SET, STREAM_2, STRING, VERY_LONG, ZSET
from raftkv.kv.state.entries import Value

# By the name of the type.
_CODES: Final = {"list": LIST, "set": SET, "hash": HASH, "zset": ZSET}
_ID: Final = struct.Struct(">QQ")
_TIME: Final = struct.Struct("<q")
_DOUBLE: Final = struct.Struct("<d")
_UNKNOWN: Final = (1 << 64) - 1
_SIGN: Final = 1 << 63
_HAS_SHARED_FIELDS: Final = 2

# What Redis puts into one listpack of a stream, by default.
# Source: redis.conf of Redis 7, stream-node-max-entries and stream-node-max-bytes.
_NODE_ENTRIES_MAX: Final = 100
_NODE_BYTES_MAX: Final = 4096


def _length(number: int) -> bytes:
    if number < 0x40:
        return bytes((number,))
    if number < 0x4000:
        return (number | 0x4000).to_bytes(2, "big")
    if number < 1 << 32:
        return bytes((LONG,)) + number.to_bytes(4, "big")
    return bytes((VERY_LONG,)) + number.to_bytes(8, "big")


def write_string(text: bytes) -> bytes:
    """Return a text behind its length."""
    return _length(len(text)) + text


def write_value(value: Value) -> bytes:
    """Return the code of an encoding and the value in it."""
    if type(value) is bytes:
        return bytes((STRING,)) + write_string(value)
    if type(value) is Stream:
        return bytes((STREAM_2,)) + b"".join(_stream(value))
    if type(value) is MortalHash:
        return bytes((MORTAL_HASH,)) + b"".join(_mortal_hash(value))
    parts = [bytes((_CODES[value.type_name],)), _length(value.size)]
    for items in value.elements():
        if value.type_name == "zset":
            parts += (
                _DOUBLE.pack(one) if type(one) is float else write_string(one) for one in items
            )
        else:
            parts += map(write_string, items)
    return b"".join(parts)


def _mortal_hash(value: MortalHash) -> Iterator[bytes]:
    """Write deadlines as Redis does: how much later than the first they are, and one more."""
    yield value.due_ms.to_bytes(TIME_BYTES, "little")
    yield _length(value.size)
    for items in value.elements():
        for field, text, deadline_ms in zip(items[::3], items[1::3], items[2::3], strict=True):
            yield _length(deadline_ms - value.due_ms + 1 if deadline_ms else 0)
            yield write_string(field) + write_string(text)


# ---------------------------------------------------------------- streams


def _stream(stream: Stream) -> Iterator[bytes]:
    nodes = list(_nodes(stream))
    yield _length(len(nodes))
    for node in nodes:
        yield write_string(_ID.pack(*node[0][:2]))
        yield write_string(_node(node))
    first = nodes[0][0][:2] if nodes else LOWEST
    yield _length(stream.length)
    yield _numbers(*stream.last, *first, *stream.removed, stream.added, len(stream.groups))
    for name, group in sorted(stream.groups.items()):
        yield write_string(name)
        yield from _group(group)


def _numbers(*numbers: int) -> bytes:
    return b"".join(map(_length, numbers))


def _nodes(stream: Stream) -> Iterator[list[StreamEntry]]:
    """Yield the entries in groups that fit a listpack, or one of any size."""
    node: list[StreamEntry] = []
    size = 0
    for leaf in persistent_list.leaves(stream.root):
        for entry in leaf:
            entry_size = sum(map(len, entry[2]))
            if node and (len(node) == _NODE_ENTRIES_MAX or size + entry_size > _NODE_BYTES_MAX):
                yield node
                node, size = [], 0
            node.append(entry)
            size += entry_size
    if node:
        yield node


def _node(entries: list[StreamEntry]) -> bytes:
    """Return a listpack of entries, the fields of the first one in front."""
    first_ms, first_number, words = entries[0]
    shared = words[::2]
    items: list[bytes | int] = [len(entries), 0, len(shared), *shared, 0]
    for ms, number, words in entries:
        ids = (_signed(ms - first_ms), _signed(number - first_number))
        if words[::2] == shared:
            items += (_HAS_SHARED_FIELDS, *ids, *words[1::2], 3 + len(shared))
        else:
            items += (0, *ids, len(words) // 2, *words, 4 + len(words))
    return pack_items(items)


def _signed(difference: int) -> int:
    """Return the difference of two numbers of 64 bits as such a number."""
    return (difference + _SIGN) % (2 * _SIGN) - _SIGN


def _group(group: Group) -> Iterator[bytes]:
    yield _numbers(*group.last, _UNKNOWN if group.read is None else group.read)
    yield _length(persistent_list.size_of(group.pending))
    for leaf in persistent_list.leaves(group.pending):
        for one in leaf:
            yield _ID.pack(one.ms, one.number) + _TIME.pack(one.since_ms) + _length(one.times)
    yield _length(len(group.consumers))
    for name, consumer in sorted(group.consumers.items()):
        yield write_string(name) + _TIME.pack(consumer.seen_ms)
        yield _length(persistent_list.size_of(consumer.pending))
        yield from _ids(consumer.pending)


def _ids(ids: persistent_list.Node) -> Iterator[bytes]:
    for leaf in persistent_list.leaves(ids):
        for id_ in leaf:
            yield _ID.pack(*id_)
