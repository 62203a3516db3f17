"""Hashes: the value, and the commands on it, with the semantics of Redis 7.

Same rules as `strings`: the docstring of a handler is the layout of its command
behind the opcode, and part of the log format; validate wholly, then change under
one new revision. Fields keep the order in which they came while there are at
most 256 of them, and an order that follows from their CRC-32 beyond.

Hashes with fields that have a deadline are in `mortal_hashes`; what they do otherwise is in the
methods of `Hash`, so that others pay nothing for it.

`image_loader` makes the values of an image.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_map
from raftkv.kv.algorithms.interruptible import dict_from_pairs
from raftkv.kv.algorithms.numbers import (
    INT64_MAX,
    INT64_MIN,
    is_infinite,
    parse_float,
    parse_integer,
)
from raftkv.kv.algorithms.prng import random_positions
from raftkv.kv.catalog.arguments import (
    Parser,
    check_key,
    check_value,
    integer_argument,
    parse_element_scan,
    parse_key,
    parse_key_and_elements,
    parse_random,
)
from raftkv.kv.catalog.opcodes import OK, Command, HashFlag, Opcode
from raftkv.kv.commands.counters import SUM_OVERFLOW, increased
from raftkv.kv.commands.strings import NOT_A_FLOAT, Handler
from raftkv.kv.state.collection import (
    LISTPACK_BYTES_MAX,
    LISTPACK_ENTRIES_MAX,
    WRONG_TYPE,
    Collection,
    Part,
    change,
    charge,
    scan_page,
)
from raftkv.kv.state.keyspace import Entry, Keyspace
from raftkv.types import Couples, Pairs

FIELD_NOT_AN_INTEGER: Final = "ERR hash value is not an integer"
FIELD_NOT_A_FLOAT: Final = "ERR hash value is not a float"
NOT_FINITE: Final = "ERR value is NaN or Infinity"


class Hash(Collection):
    """Fields and their values; `root` maps each field to its value."""

    __slots__ = ()

    type_name = "hash"
    type_code = 2
    width = 2
    overhead_bytes = 170

    @classmethod
    def empty(cls) -> Hash:
        """See `Collection`."""
        return cls({}, 0)

    @property
    def size(self) -> int:
        """See `Collection`."""
        return persistent_map.size_of(self.root)

    @property
    def encoding(self) -> bytes:
        """See `Collection`."""
        if self.size > LISTPACK_ENTRIES_MAX:
            return b"hashtable"
        longest = max(
            max(len(field), len(value)) for field, value in persistent_map.items(self.root)
        )
        return b"listpack" if longest <= LISTPACK_BYTES_MAX else b"hashtable"

    def elements(self) -> Iterator[Part]:
        """See `Collection`."""
        for leaf in persistent_map.leaves(self.root):
            yield [item for pair in leaf.items() for item in pair]

    def extended(self, part: Part) -> Hash:
        """See `Collection`."""
        if not all(type(item) is bytes for item in part):
            raise TypeError("a field or value of a hash is not bytes")
        fields = dict_from_pairs(part[::2], part[1::2])
        size = self.size
        root = persistent_map.grown(self.root, fields)
        if 2 * (persistent_map.size_of(root) - size) != len(part):
            raise ValueError("a field is twice in a hash")
        return Hash(root, self.content_bytes + sum(map(len, part)))

    # How a command puts what it has made of a hash.
    change = staticmethod(change)

    def at(self, _now_ms: int) -> Hash:
        """Return the hash as it is at a log time: fields that are over are not there."""
        return self

    def living(self) -> Hash:
        """Return the hash with `root` as `at` says, too; takes as long as there are such fields."""
        return self

    def deadline_of(self, _field: bytes) -> int:
        """Return when a field that it has is over, 0 for never."""
        return 0

    def get(self, field: bytes) -> bytes | None:
        """Return the value of a field, None where there is no such field."""
        return persistent_map.leaf_of(self.root, field).get(field)

    def updated(self, fields: dict[bytes, bytes]) -> Hash:
        """Return the hash with fields added or given another value, none with a deadline."""
        content_bytes = self.content_bytes
        root = self.root
        for field, value in fields.items():
            before = persistent_map.leaf_of(root, field).get(field)
            content_bytes += len(value)
            content_bytes += len(field) if before is None else -len(before)
        return Hash(persistent_map.updated(root, fields), content_bytes)

    # The same, but the fields keep their deadlines.
    revalued = updated

    def without(self, fields: dict[bytes, bytes]) -> Hash:
        """Return the hash without some fields that it has; their values are given too."""
        gone_bytes = sum(map(len, fields)) + sum(map(len, fields.values()))
        return Hash(persistent_map.without(self.root, fields), self.content_bytes - gone_bytes)


_EMPTY: Final = Hash.empty()


def hash_of(keyspace: Keyspace, entry: Entry | None) -> Hash:
    """Return the value of a hash's entry as it is now; an empty one where there is no key.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return _EMPTY
    value = entry[0]
    if type(value) is not Hash:
        if not isinstance(value, Hash):
            raise CommandError(WRONG_TYPE)
        return value.at(keyspace.log_time_ms)
    return value


def _parse_hset(name: str, flags: int) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        if len(arguments) % 2:
            raise CommandError(f"ERR wrong number of arguments for '{name}' command")
        check_key(arguments[1], limits)
        for element in arguments[2:]:
            check_value(element, limits)
        return (int(Opcode.HSET), arguments[1], flags, *arguments[2:])

    return parse


# ---------------------------------------------------------------- writing


def hset(keyspace: Keyspace, command: Command) -> object:
    """(key, HashFlag bits, field, value, field, value, ...)"""
    _, key, flags = command[:3]
    entry = keyspace.find_for_write(key)
    before = hash_of(keyspace, entry)
    fields = dict_from_pairs(command[3::2], command[4::2])
    if flags & HashFlag.NX and before.get(command[3]) is not None:
        return 0
    value = before.updated(fields)
    before.change(keyspace, key, entry, value)
    return OK if flags & HashFlag.OK else value.size - before.size


def hdel(keyspace: Keyspace, command: Command) -> object:
    """(key, field, ...)"""
    key = command[1]
    entry = keyspace.find_for_write(key)
    before = hash_of(keyspace, entry)
    gone = {field: value for field in command[2:] if (value := before.get(field)) is not None}
    if gone:
        before.change(keyspace, key, entry, before.without(gone))
    return len(gone)


def parse_hincrby(arguments: list[bytes], limits: Limits) -> Command:
    """HINCRBY key field increment"""
    _, key, field, increment = arguments
    check_key(key, limits)
    check_value(field, limits)
    return (int(Opcode.HINCRBY), key, field, integer_argument(increment))


def hincrby(keyspace: Keyspace, command: Command) -> object:
    """(key, field, increment)"""
    _, key, field, increment = command
    entry = keyspace.find_for_write(key)
    before = hash_of(keyspace, entry)
    text = before.get(field)
    number = 0 if text is None else parse_integer(text)
    if number is None:
        raise CommandError(FIELD_NOT_AN_INTEGER)
    number += increment
    if not INT64_MIN <= number <= INT64_MAX:
        raise CommandError(SUM_OVERFLOW)
    before.change(keyspace, key, entry, before.revalued({field: b"%d" % number}))
    return number


def parse_hincrbyfloat(arguments: list[bytes], limits: Limits) -> Command:
    """HINCRBYFLOAT key field increment"""
    _, key, field, increment = arguments
    check_key(key, limits)
    check_value(field, limits)
    if is_infinite(increment):
        raise CommandError(NOT_FINITE)
    if parse_float(increment) is None:
        raise CommandError(NOT_A_FLOAT)
    return (int(Opcode.HINCRBYFLOAT), key, field, increment)


def hincrbyfloat(keyspace: Keyspace, command: Command) -> object:
    """(key, field, increment as text)"""
    _, key, field, increment_text = command
    entry = keyspace.find_for_write(key)
    before = hash_of(keyspace, entry)
    text = before.get(field)
    try:
        value = increased(b"0" if text is None else text, increment_text)
    except CommandError as error:
        message = FIELD_NOT_A_FLOAT if error.message == NOT_A_FLOAT else error.message
        raise CommandError(message) from None
    before.change(keyspace, key, entry, before.revalued({field: value}))
    return value


# ---------------------------------------------------------------- reading


def hget(keyspace: Keyspace, command: Command) -> object:
    """(key, field)"""
    return hash_of(keyspace, keyspace.find(command[1])).get(command[2])


def hmget(keyspace: Keyspace, command: Command) -> object:
    """(key, field, ...)"""
    value = hash_of(keyspace, keyspace.find(command[1]))
    return [value.get(field) for field in command[2:]]


def hgetall(keyspace: Keyspace, command: Command) -> object:
    """(key)"""
    value = hash_of(keyspace, keyspace.find(command[1])).living()
    charge(keyspace, 2 * value.size, value.content_bytes)
    return Pairs(item for pair in persistent_map.items(value.root) for item in pair)


def hkeys(keyspace: Keyspace, command: Command) -> object:
    """(key)"""
    value = hash_of(keyspace, keyspace.find(command[1])).living()
    charge(keyspace, value.size, value.content_bytes)
    return persistent_map.keys(value.root)


def hvals(keyspace: Keyspace, command: Command) -> object:
    """(key)"""
    value = hash_of(keyspace, keyspace.find(command[1])).living()
    charge(keyspace, value.size, value.content_bytes)
    return [one for leaf in persistent_map.leaves(value.root) for one in leaf.values()]


def hexists(keyspace: Keyspace, command: Command) -> object:
    """(key, field)"""
    return int(hash_of(keyspace, keyspace.find(command[1])).get(command[2]) is not None)


def hlen(keyspace: Keyspace, command: Command) -> object:
    """(key)"""
    return hash_of(keyspace, keyspace.find(command[1])).size


def hstrlen(keyspace: Keyspace, command: Command) -> object:
    """(key, field)"""
    return len(hash_of(keyspace, keyspace.find(command[1])).get(command[2]) or b"")


def hscan(keyspace: Keyspace, command: Command) -> object:
    """(key, cursor, pattern or nil, count, error text or nil)

    The error is that of bad options, which count only if there is such a key.
    """
    value = hash_of(keyspace, keyspace.find(command[1]))
    cursor, fields = scan_page(value.root, command)
    if type(value) is not Hash:
        fields = [field for field in fields if value.get(field) is not None]
    return [cursor, [item for field in fields for item in (field, value.get(field))]]


def hrandfield(keyspace: Keyspace, command: Command) -> object:
    """(key, count or nil, 1 with values else 0, seed of 64 bits)"""
    _, key, count, with_values, seed = command
    value = hash_of(keyspace, keyspace.find(key)).living()
    size = value.size
    if not size:
        return None if count is None else []
    if count is None:
        return persistent_map.keys_at(value.root, random_positions(seed, size, -1))[0]
    chosen = -count if count < 0 else min(count, size)
    charge(keyspace, chosen * 2, chosen * (value.content_bytes // size))
    fields = persistent_map.keys_at(value.root, random_positions(seed, size, count))
    if with_values:
        return Couples(item for field in fields for item in (field, value.get(field)))
    return fields


HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.HSET: hset,
    Opcode.HDEL: hdel,
    Opcode.HINCRBY: hincrby,
    Opcode.HINCRBYFLOAT: hincrbyfloat,
    Opcode.HGET: hget,
    Opcode.HMGET: hmget,
    Opcode.HGETALL: hgetall,
    Opcode.HKEYS: hkeys,
    Opcode.HVALS: hvals,
    Opcode.HEXISTS: hexists,
    Opcode.HLEN: hlen,
    Opcode.HSTRLEN: hstrlen,
    Opcode.HSCAN: hscan,
    Opcode.HRANDFIELD: hrandfield,
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"HSET": _parse_hset("hset", 0),
    b"HMSET": _parse_hset("hmset", int(HashFlag.OK)),
    b"HSETNX": _parse_hset("hsetnx", int(HashFlag.NX)),
    b"HDEL": parse_key_and_elements(Opcode.HDEL),
    b"HINCRBY": parse_hincrby,
    b"HINCRBYFLOAT": parse_hincrbyfloat,
    b"HGET": parse_key_and_elements(Opcode.HGET),
    b"HMGET": parse_key_and_elements(Opcode.HMGET),
    b"HGETALL": parse_key(Opcode.HGETALL),
    b"HKEYS": parse_key(Opcode.HKEYS),
    b"HVALS": parse_key(Opcode.HVALS),
    b"HEXISTS": parse_key_and_elements(Opcode.HEXISTS),
    b"HLEN": parse_key(Opcode.HLEN),
    b"HSTRLEN": parse_key_and_elements(Opcode.HSTRLEN),
    b"HSCAN": parse_element_scan(Opcode.HSCAN),
    b"HRANDFIELD": parse_random(Opcode.HRANDFIELD, b"WITHVALUES"),
}
