"""The hash type and its commands, with the semantics of Redis 7.

Up to 256 fields are kept in insertion order; beyond that, the order follows from their CRC-32.

Hashes with field deadlines are a subclass in `hash_expire_value`. It overrides methods of `Hash`,
so that plain hashes pay nothing for the feature.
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
from raftkv.kv.commands.counters import SUM_OVERFLOW, add_decimals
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
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import PairList, Pairs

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
        return cls({}, 0)

    @property
    def size(self) -> int:
        return persistent_map.size_of(self.root)

    @property
    def encoding(self) -> bytes:
        if self.size > LISTPACK_ENTRIES_MAX:
            return b"hashtable"
        longest = max(
            max(len(field), len(value)) for field, value in persistent_map.items(self.root)
        )
        return b"listpack" if longest <= LISTPACK_BYTES_MAX else b"hashtable"

    def elements(self) -> Iterator[Part]:
        for leaf in persistent_map.leaves(self.root):
            yield [item for pair in leaf.items() for item in pair]

    def extended(self, part: Part) -> Hash:
        if not all(type(item) is bytes for item in part):
            raise TypeError("a stored hash has a field or value that is not bytes")
        fields = dict_from_pairs(part[::2], part[1::2])
        size = self.size
        root = persistent_map.grown(self.root, fields)
        if 2 * (persistent_map.size_of(root) - size) != len(part):
            raise ValueError("duplicate field in a hash")
        return Hash(root, self.content_bytes + sum(map(len, part)))

    # Stores the hash that a command has produced.
    change = staticmethod(change)

    def at(self, _now_ms: int) -> Hash:
        """Return a view of the hash at a log time, which hides expired fields."""
        return self

    def without_expired(self) -> Hash:
        """Return the hash without its expired fields, in time proportional to their number."""
        return self

    def deadline_of(self, _field: bytes) -> int:
        """Return the deadline of an existing field, 0 for none."""
        return 0

    def get(self, field: bytes) -> bytes | None:
        """Return the value of a field, or None if it does not exist."""
        return persistent_map.leaf_of(self.root, field).get(field)

    def updated(self, fields: dict[bytes, bytes]) -> Hash:
        """Return the hash with `fields` added or overwritten, and their deadlines cleared."""
        content_bytes = self.content_bytes
        root = self.root
        for field, value in fields.items():
            before = persistent_map.leaf_of(root, field).get(field)
            content_bytes += len(value)
            content_bytes += len(field) if before is None else -len(before)
        return Hash(persistent_map.updated(root, fields), content_bytes)

    # Like `updated`, but the fields keep their deadlines.
    updated_keeping_ttl = updated

    def without(self, fields: dict[bytes, bytes]) -> Hash:
        """Return the hash without `fields`, which maps existing fields to their values."""
        gone_bytes = sum(map(len, fields)) + sum(map(len, fields.values()))
        return Hash(persistent_map.without(self.root, fields), self.content_bytes - gone_bytes)


_EMPTY: Final = Hash.empty()


def hash_of(keyspace: Keyspace, entry: Entry | None) -> Hash:
    """Return the hash in `entry` at the current log time; an empty hash for a missing key.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return _EMPTY
    value = entry[VALUE]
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
    """Execute HSET. Operands: key, HashFlag bits, field, value, field, value, ..."""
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
    """Execute HDEL. Operands: key, field, ..."""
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
    """Execute HINCRBY. Operands: key, field, increment."""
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
    before.change(keyspace, key, entry, before.updated_keeping_ttl({field: b"%d" % number}))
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
    """Execute HINCRBYFLOAT. Operands: key, field, increment as text."""
    _, key, field, increment_text = command
    entry = keyspace.find_for_write(key)
    before = hash_of(keyspace, entry)
    text = before.get(field)
    try:
        value = add_decimals(b"0" if text is None else text, increment_text)
    except CommandError as error:
        message = FIELD_NOT_A_FLOAT if error.message == NOT_A_FLOAT else error.message
        raise CommandError(message) from None
    before.change(keyspace, key, entry, before.updated_keeping_ttl({field: value}))
    return value


# ---------------------------------------------------------------- reading


def hget(keyspace: Keyspace, command: Command) -> object:
    """Execute HGET. Operands: key, field."""
    return hash_of(keyspace, keyspace.find(command[1])).get(command[2])


def hmget(keyspace: Keyspace, command: Command) -> object:
    """Execute HMGET. Operands: key, field, ..."""
    value = hash_of(keyspace, keyspace.find(command[1]))
    return [value.get(field) for field in command[2:]]


def hgetall(keyspace: Keyspace, command: Command) -> object:
    """Execute HGETALL. Operands: key."""
    value = hash_of(keyspace, keyspace.find(command[1])).without_expired()
    charge(keyspace, 2 * value.size, value.content_bytes)
    return Pairs(item for pair in persistent_map.items(value.root) for item in pair)


def hkeys(keyspace: Keyspace, command: Command) -> object:
    """Execute HKEYS. Operands: key."""
    value = hash_of(keyspace, keyspace.find(command[1])).without_expired()
    charge(keyspace, value.size, value.content_bytes)
    return persistent_map.keys(value.root)


def hvals(keyspace: Keyspace, command: Command) -> object:
    """Execute HVALS. Operands: key."""
    value = hash_of(keyspace, keyspace.find(command[1])).without_expired()
    charge(keyspace, value.size, value.content_bytes)
    return [one for leaf in persistent_map.leaves(value.root) for one in leaf.values()]


def hexists(keyspace: Keyspace, command: Command) -> object:
    """Execute HEXISTS. Operands: key, field."""
    return int(hash_of(keyspace, keyspace.find(command[1])).get(command[2]) is not None)


def hlen(keyspace: Keyspace, command: Command) -> object:
    """Execute HLEN. Operands: key."""
    return hash_of(keyspace, keyspace.find(command[1])).size


def hstrlen(keyspace: Keyspace, command: Command) -> object:
    """Execute HSTRLEN. Operands: key, field."""
    return len(hash_of(keyspace, keyspace.find(command[1])).get(command[2]) or b"")


def hscan(keyspace: Keyspace, command: Command) -> object:
    """Execute HSCAN. Operands: key, cursor, pattern or nil, count, error text or nil.

    The error text reports invalid options, and is raised only if the key exists.
    """
    value = hash_of(keyspace, keyspace.find(command[1]))
    cursor, fields = scan_page(value.root, command)
    if type(value) is not Hash:
        fields = [field for field in fields if value.get(field) is not None]
    if command[0] == Opcode.HSCAN_NOVALUES:
        return [cursor, fields]
    return [cursor, [item for field in fields for item in (field, value.get(field))]]


def hrandfield(keyspace: Keyspace, command: Command) -> object:
    """Execute HRANDFIELD. Operands: key, count or nil, WITHVALUES (0 or 1), 64-bit seed."""
    _, key, count, with_values, seed = command
    value = hash_of(keyspace, keyspace.find(key)).without_expired()
    size = value.size
    if not size:
        return None if count is None else []
    if count is None:
        return persistent_map.keys_at(value.root, random_positions(seed, size, -1))[0]
    chosen = -count if count < 0 else min(count, size)
    charge(keyspace, chosen * 2, chosen * (value.content_bytes // size))
    fields = persistent_map.keys_at(value.root, random_positions(seed, size, count))
    if with_values:
        return PairList(item for field in fields for item in (field, value.get(field)))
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
    Opcode.HSCAN_NOVALUES: hscan,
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
