"""The hash commands, with the semantics of Redis 7. The value types are in `hash_value`."""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import packed_map, persistent_map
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
    check_values,
    integer_argument,
    parse_element_scan,
    parse_key,
    parse_key_and_elements,
    parse_random,
)
from raftkv.kv.catalog.opcodes import OK, Command, HashFlag, Opcode
from raftkv.kv.commands.counters import SUM_OVERFLOW, add_decimals
from raftkv.kv.commands.events import always_emits, emits
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.commands.operation import ONE_KEY, Cost, Operation
from raftkv.kv.commands.strings import NOT_A_FLOAT
from raftkv.kv.state.collection import WRONG_TYPE, charge, scan_page
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import PairList, Pairs

FIELD_NOT_AN_INTEGER: Final = "ERR hash value is not an integer"
FIELD_NOT_A_FLOAT: Final = "ERR hash value is not a float"
NOT_FINITE: Final = "ERR value is NaN or Infinity"

# Plain integers, because operations on enum flags are slow.
_NX: Final = int(HashFlag.NX)
_OK: Final = int(HashFlag.OK)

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
    opcode = int(Opcode.HSET)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        if len(arguments) % 2:
            raise CommandError(f"ERR wrong number of arguments for '{name}' command")
        check_key(arguments[1], limits)
        pairs = arguments[2:]
        check_values(pairs, limits)
        return (opcode, arguments[1], flags, *pairs)

    return parse


# ---------------------------------------------------------------- writing


def hset(keyspace: Keyspace, command: Command) -> object:
    """Execute HSET. Operands: key, HashFlag bits, field, value, field, value, ..."""
    key, flags = command[1], command[2]
    entry = keyspace.find_for_write(key)
    before = hash_of(keyspace, entry)
    end = len(command)
    fields = None if end == 5 else {command[at]: command[at + 1] for at in range(3, end, 2)}
    if flags & _NX and before.get(command[3]) is not None:
        return 0
    if fields is None:
        value, edit = before.with_field(command[3], command[4])
    else:
        value, edit = before.updated(fields)
    before.change(keyspace, key, entry, value, edit=edit)
    return OK if flags & _OK else value.size - before.size


def hdel(keyspace: Keyspace, command: Command) -> object:
    """Execute HDEL. Operands: key, field, ..."""
    key = command[1]
    entry = keyspace.find_for_write(key)
    before = hash_of(keyspace, entry)
    gone = {}
    for field in command[2:]:
        if (text := before.get(field)) is not None:
            gone[field] = text
    if gone:
        value, edit = before.without(gone)
        before.change(keyspace, key, entry, value, edit=edit)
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
    value, edit = before.with_field_keeping_ttl(field, b"%d" % number)
    before.change(keyspace, key, entry, value, edit=edit)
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
        text = add_decimals(b"0" if text is None else text, increment_text)
    except CommandError as error:
        message = FIELD_NOT_A_FLOAT if error.message == NOT_A_FLOAT else error.message
        raise CommandError(message) from None
    value, edit = before.with_field_keeping_ttl(field, text)
    before.change(keyspace, key, entry, value, edit=edit)
    return text


# ---------------------------------------------------------------- reading


def hget(keyspace: Keyspace, command: Command) -> object:
    """Execute HGET. Operands: key, field."""
    return hash_of(keyspace, keyspace.find(command[1])).get(command[2])


def hmget(keyspace: Keyspace, command: Command) -> object:
    """Execute HMGET. Operands: key, field, ..."""
    return hash_of(keyspace, keyspace.find(command[1])).values_of(command[2:])


def hgetall(keyspace: Keyspace, command: Command) -> object:
    """Execute HGETALL. Operands: key."""
    value = hash_of(keyspace, keyspace.find(command[1])).without_expired()
    charge(keyspace, 2 * value.size, value.content_bytes)
    return Pairs(value.flattened())


def hkeys(keyspace: Keyspace, command: Command) -> object:
    """Execute HKEYS. Operands: key."""
    value = hash_of(keyspace, keyspace.find(command[1])).without_expired()
    charge(keyspace, value.size, value.content_bytes)
    root = value.root
    return packed_map.flattened(root)[::2] if type(root) is bytes else persistent_map.keys(root)


def hvals(keyspace: Keyspace, command: Command) -> object:
    """Execute HVALS. Operands: key."""
    value = hash_of(keyspace, keyspace.find(command[1])).without_expired()
    charge(keyspace, value.size, value.content_bytes)
    if type(value.root) is bytes:
        return packed_map.flattened(value.root)[1::2]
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
    cursor, fields = scan_page(value.as_map(), command)
    if type(value) is not Hash:
        fields = [field for field in fields if value.get(field) is not None]
    if command[0] == Opcode.HSCAN_NOVALUES:
        return [cursor, fields]
    return [cursor, _with_values(value, fields)]


def _with_values(value: Hash, fields: list[bytes]) -> list[bytes | None]:
    """Return each field followed by its value."""
    return [item for pair in zip(fields, value.values_of(fields), strict=True) for item in pair]


def hrandfield(keyspace: Keyspace, command: Command) -> object:
    """Execute HRANDFIELD. Operands: key, count or nil, WITHVALUES (0 or 1), 64-bit seed."""
    _, key, count, with_values, seed = command
    value = hash_of(keyspace, keyspace.find(key)).without_expired()
    size = value.size
    if not size:
        return None if count is None else []
    if count is None:
        return persistent_map.key_at(value.as_map(), random_positions(seed, size, -1)[0])
    chosen = -count if count < 0 else min(count, size)
    charge(keyspace, chosen * 2, chosen * (value.content_bytes // size))
    fields = persistent_map.keys_at(value.as_map(), random_positions(seed, size, count))
    if with_values:
        return PairList(_with_values(value, fields))
    return fields


OPERATIONS: Final = {
    Opcode.HSET: Operation(hset, ONE_KEY, Cost.PLAIN | Cost.MAP, emits("h", b"hset")),
    Opcode.HDEL: Operation(hdel, ONE_KEY, Cost.PLAIN | Cost.MAP, emits("h", b"hdel")),
    Opcode.HINCRBY: Operation(
        hincrby, ONE_KEY, Cost.PLAIN | Cost.MAP, always_emits("h", b"hincrby")
    ),
    Opcode.HINCRBYFLOAT: Operation(
        hincrbyfloat, ONE_KEY, Cost.SMALL | Cost.MAP, always_emits("h", b"hincrbyfloat")
    ),
    Opcode.HGET: Operation(hget, ONE_KEY, Cost.SMALL),
    Opcode.HMGET: Operation(hmget, ONE_KEY, Cost.SMALL),
    Opcode.HGETALL: Operation(hgetall, ONE_KEY, Cost.LINEAR),
    Opcode.HKEYS: Operation(hkeys, ONE_KEY, Cost.LINEAR),
    Opcode.HVALS: Operation(hvals, ONE_KEY, Cost.LINEAR),
    Opcode.HEXISTS: Operation(hexists, ONE_KEY, Cost.SMALL),
    Opcode.HLEN: Operation(hlen, ONE_KEY, Cost.SMALL),
    Opcode.HSTRLEN: Operation(hstrlen, ONE_KEY, Cost.SMALL),
    Opcode.HSCAN: Operation(hscan, ONE_KEY),
    Opcode.HSCAN_NOVALUES: Operation(hscan, ONE_KEY),
    Opcode.HRANDFIELD: Operation(hrandfield, ONE_KEY),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"HSET": _parse_hset("hset", 0),
    b"HMSET": _parse_hset("hmset", _OK),
    b"HSETNX": _parse_hset("hsetnx", _NX),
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
