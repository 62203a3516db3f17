"""What export and import know about each data type: one row of `TYPES`.

A value consists of elements, such as a member with its score. Files and commands hold them as
items: a flat list of byte strings, as in `jsonl.Part`.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from math import isnan
from typing import Any, Final, NamedTuple

import msgspec

from raftkv import Client
from raftkv.encoding.text import as_json
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.commands.hash_value import ExpiringHash, Hash
from raftkv.kv.commands.json.value import Document
from raftkv.kv.commands.lists import List
from raftkv.kv.commands.sets import Set
from raftkv.kv.commands.sorted_set_value import SortedSet
from raftkv.kv.state.entries import Value
from raftkv.migrate import streams
from raftkv.migrate.redis_records import Command

_Pages = Iterator[list[Any]]
# Commands allowed in a stream's value; a file must not be able to run any others.
_STREAM_COMMANDS = frozenset(
    (b"XADD", b"XSETID", b"XGROUP", b"XCLAIM", b"XNACK", b"XDEL", b"XTRIM")
)


def grouped(items: Iterable[Any], width: int) -> Iterator[tuple[Any, ...]]:
    return zip(*[iter(items)] * width, strict=True)


def _texts(items: list[bytes]) -> Any:
    """Like `as_json`, but quick if all items are UTF-8."""
    try:
        return list(map(bytes.decode, items))
    except UnicodeDecodeError:
        return as_json(items)


def _elements_of(value: Value) -> Iterator[tuple[Any, ...]]:
    return grouped(chain.from_iterable(value.elements()), value.width)


class DataType(NamedTuple):
    """One data type. The defaults suit elements that are single strings.

    Attributes:
        length: The command that counts a key's elements, or the bytes of a text.
        read: Returns the command that reads the whole value of a key.
        build: Makes the store's value from that reply, or from the joined pages. A hash takes
            triples of field, value and deadline instead.
        add: Returns the commands that add items to a key.
        pages: Reads a key, about so many elements at a time; None for a text.
        width: Items per element in an RDB value, without the deadline of a hash field.
        elements: Yields the elements of one of the store's collections.
        flatten: Turns elements into items.
        to_json: Turns items into the `value` of a JSON line.
        from_json: Turns such a list back into items, or raises `ValueError`.
    """

    length: str
    read: Callable[[bytes], tuple[str | bytes, ...]]
    build: Callable[[Any], Value]
    add: Callable[[bytes, list[bytes]], list[Command]]
    pages: Callable[[Client[bytes], bytes, int], _Pages] | None
    width: int = 1
    elements: Callable[[Value], Iterator[tuple[Any, ...]]] = _elements_of
    flatten: Callable[[Sequence[Any]], list[bytes]] = lambda elements: list(chain(*elements))
    to_json: Callable[[list[bytes]], object] = _texts
    from_json: Callable[[list[Any]], list[bytes]] = lambda value: list(map(bytes_of, value))

    @property
    def is_text(self) -> bool:
        """Whether the value is one item: a string in JSON, never split into pages or parts."""
        return self.pages is None


# ------------------------------------------------------------ reading from a cluster


def _ranges(name: str, client: Client[bytes], key: bytes, count: int, *options: str) -> _Pages:
    position = 0
    while page := client.execute(name, key, position, position + count - 1, *options):
        yield page
        position += count


def _scan(name: str, client: Client[bytes], key: bytes, count: int) -> _Pages:
    cursor = 0
    while True:
        cursor, page = client.execute(name, key, cursor, "COUNT", count)
        yield page
        if not int(cursor):
            return


def _hash_pages(client: Client[bytes], key: bytes, count: int) -> _Pages:
    if count == 1 and _may_run(client, "HGET", key, ""):
        # HSCAN may return many more fields than it is asked for.
        return ([one, client.execute("HGET", key, one)] for one in client.execute("HKEYS", key))
    return _scan("HSCAN", client, key, count)


def _zset_pages(client: Client[bytes], key: bytes, count: int) -> _Pages:
    if _may_run(client, "ZRANGE", key, 1, 0):
        return _ranges("ZRANGE", client, key, count, "WITHSCORES")
    return (list(grouped(page, 2)) for page in _scan("ZSCAN", client, key, count))


def _may_run(client: Client[bytes], *command: str | bytes | int) -> bool:
    (reply,) = client.pipeline().command(*command).execute(raise_first=False)
    return not (isinstance(reply, CommandError) and reply.code == "NOPERM")


def hash_of(items: list[Any]) -> Value:
    """Build a hash from a flat list of each field, its value and its deadline."""
    if any(items[2::3]):
        return ExpiringHash.empty().extended(items).with_deadline(0)[0]
    del items[2::3]
    return Hash.empty().extended(items)


def _zset_of(pairs: list[Any]) -> Value:
    ranked = sorted((float(score), member) for member, score in dict(pairs).items())
    return SortedSet.empty().extended([item for pair in ranked for item in pair[::-1]])


# ------------------------------------------------------------ JSON


class Base64(msgspec.Struct, forbid_unknown_fields=True):
    """Bytes that are not UTF-8."""

    base64: str


def bytes_of(text: object) -> bytes:
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, Base64):
        try:
            return base64.b64decode(text.base64, validate=True)
        except binascii.Error as error:
            raise ValueError(f"invalid base64: {error}") from None
    raise ValueError("a string was expected")


def _score_json(score: bytes) -> float | str:
    # JSON has no infinity.
    return score.decode() if score in (b"inf", b"-inf") else float(score)


def _score(score: str | Base64 | float) -> bytes:
    number = parse_double(score.encode()) if isinstance(score, str) else score
    if not isinstance(number, float) or isnan(number):
        raise ValueError("a score must be a number, or the string inf or -inf")
    return repr(number).encode()


def _pair_items(kind: str, second_of: Callable[[Any], bytes], value: list[Any]) -> list[bytes]:
    items: list[bytes] = []
    for pair in value:
        if not isinstance(pair, list) or len(pair) != 2:
            raise ValueError(f"the value of a {kind} must be a list of pairs")
        items += (bytes_of(pair[0]), second_of(pair[1]))
    return items


def _stream_items(value: list[Any]) -> list[bytes]:
    commands = [tuple(map(bytes_of, one)) for one in value if isinstance(one, list) and one]
    if len(commands) < len(value) or not {one[0] for one in commands} <= _STREAM_COMMANDS:
        names = b", ".join(sorted(_STREAM_COMMANDS)).decode()
        raise ValueError(f"the value of a stream must be a list of the commands {names}")
    return streams.flat_commands(commands)


# By the name that TYPE reports.
TYPES: Final = {
    "string": DataType(
        length="STRLEN",
        read=lambda key: ("GET", key),
        build=lambda reply: reply,
        add=lambda key, items: [(b"SET", key, items[0])],
        pages=None,
        to_json=lambda items: as_json(items[0]),
    ),
    "hash": DataType(
        length="HLEN",
        read=lambda key: ("HGETALL", key),
        build=lambda fields: hash_of([*chain(*{one[0]: one for one in fields}.values())]),
        add=lambda key, items: [(b"HSET", key, *items)],
        pages=_hash_pages,
        width=2,
        flatten=lambda fields: [item for field in fields for item in field[:2]],
        to_json=lambda items: list(grouped(_texts(items), 2)),
        from_json=partial(_pair_items, "hash", bytes_of),
    ),
    "list": DataType(
        length="LLEN",
        read=lambda key: ("LRANGE", key, "0", "-1"),
        build=lambda reply: List.empty().extended(reply),
        add=lambda key, items: [(b"RPUSH", key, *items)],
        pages=partial(_ranges, "LRANGE"),
    ),
    "set": DataType(
        length="SCARD",
        read=lambda key: ("SMEMBERS", key),
        build=lambda reply: Set.empty().extended(list(dict.fromkeys(reply))),
        add=lambda key, items: [(b"SADD", key, *items)],
        pages=partial(_scan, "SSCAN"),
    ),
    "zset": DataType(
        length="ZCARD",
        read=lambda key: ("ZRANGE", key, "0", "-1", "WITHSCORES"),
        build=_zset_of,
        add=lambda key, items: [(b"ZADD", key, *chain(*(one[::-1] for one in grouped(items, 2))))],
        pages=_zset_pages,
        width=2,
        flatten=lambda pairs: [item for member, score in pairs for item in (member, b"%r" % score)],
        to_json=lambda items: list(
            zip(_texts(items[::2]), map(_score_json, items[1::2]), strict=True)
        ),
        from_json=partial(_pair_items, "zset", _score),
    ),
    # Its elements are the commands that recreate it.
    "stream": DataType(
        length="XLEN",
        read=lambda key: ("XINFO", "STREAM", key, "FULL", "COUNT", "0"),
        build=streams.stream_of,
        add=lambda key, items: [streams.with_key(one, key) for one in streams.commands_in(items)],
        pages=streams.stream_pages,
        elements=streams.commands_of,
        flatten=streams.flat_commands,
        to_json=lambda items: as_json(streams.commands_in(items)),
        from_json=_stream_items,
    ),
    # A JSON line holds the text as a string, so that no tool on the way rounds its numbers.
    Document.type_name: DataType(
        length="JSON.DEBUG MEMORY",
        read=lambda key: ("JSON.GET", key),
        build=Document.of,
        add=lambda key, items: [(b"JSON.SET", key, b"$", items[0])],
        pages=None,
        elements=lambda document: iter([(document.text,)]),
        to_json=lambda items: as_json(items[0]),
    ),
}
