"""Counter commands (INCR, DECR, INCRBY, INCRBYFLOAT), with the semantics of Redis 7."""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import (
    INT64_MAX,
    INT64_MIN,
    add_floats,
    format_float,
    is_infinite,
    parse_float,
    parse_integer,
)
from raftkv.kv.catalog.arguments import (
    NOT_AN_INTEGER,
    Parser,
    check_key,
    check_value,
    integer_argument,
)
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.events import always_emits
from raftkv.kv.commands.operation import ONE_KEY, Cost, Operation
from raftkv.kv.commands.strings import NOT_A_FLOAT, put_string, stored_string, string_of
from raftkv.kv.state.entries import DEADLINE
from raftkv.kv.state.keyspace import Keyspace

INFINITE_SUM: Final = "ERR increment would produce NaN or Infinity"
SUM_OVERFLOW: Final = "ERR increment or decrement would overflow"
DECREMENT_OVERFLOW: Final = "ERR decrement would overflow"

_INTEGER_BYTES_END: Final = len(str(INT64_MIN)) + 1
_INCRBY: Final = int(Opcode.INCRBY)


def _parse_step(step: int) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        return (_INCRBY, arguments[1], step)

    return parse


def parse_incrby(arguments: list[bytes], limits: Limits) -> Command:
    """INCRBY key increment"""
    check_key(arguments[1], limits)
    return (_INCRBY, arguments[1], integer_argument(arguments[2]))


def parse_decrby(arguments: list[bytes], limits: Limits) -> Command:
    """DECRBY key decrement"""
    check_key(arguments[1], limits)
    decrement = integer_argument(arguments[2])
    if decrement == INT64_MIN:
        raise CommandError(DECREMENT_OVERFLOW)
    return (_INCRBY, arguments[1], -decrement)


def incrby(keyspace: Keyspace, command: Command) -> object:
    """Execute INCRBY. Operands: key, increment."""
    _, key, increment = command
    entry = keyspace.find_for_write(key)
    # Enough to reject a longer string, without joining its pieces.
    number = 0 if entry is None else parse_integer(stored_string(entry)[:_INTEGER_BYTES_END])
    if number is None:
        raise CommandError(NOT_AN_INTEGER)
    number += increment
    if not INT64_MIN <= number <= INT64_MAX:
        raise CommandError(SUM_OVERFLOW)
    put_string(keyspace, key, b"%d" % number, 0 if entry is None else entry[DEADLINE])
    return number


def parse_incrbyfloat(arguments: list[bytes], limits: Limits) -> Command:
    """INCRBYFLOAT key increment

    The handler validates the increment, after it has checked the key's type.
    """
    _, key, increment = arguments
    check_key(key, limits)
    check_value(increment, limits)
    return (int(Opcode.INCRBYFLOAT), key, increment)


def incrbyfloat(keyspace: Keyspace, command: Command) -> object:
    """Execute INCRBYFLOAT. Operands: key, increment as text."""
    _, key, increment_text = command
    entry = keyspace.find_for_write(key)
    before = string_of(entry)
    value = add_decimals(b"0" if before is None else before, increment_text)
    put_string(keyspace, key, value, 0 if entry is None else entry[DEADLINE])
    return value


def add_decimals(text: bytes, increment_text: bytes) -> bytes:
    """Add two decimal numbers as Redis does.

    Raises:
        CommandError: One is not a number, or the sum is infinite.
    """
    numbers = [parse_float(text), parse_float(increment_text)]
    for number, read in zip(numbers, (text, increment_text), strict=True):
        if number is None and not is_infinite(read):
            raise CommandError(NOT_A_FLOAT)
    first, second = numbers
    total = None if first is None or second is None else add_floats(first, second)
    if total is None:
        raise CommandError(INFINITE_SUM)
    return format_float(total)


OPERATIONS: Final = {
    Opcode.INCRBY: Operation(incrby, ONE_KEY, Cost.PLAIN, always_emits("$", b"incrby")),
    Opcode.INCRBYFLOAT: Operation(
        incrbyfloat, ONE_KEY, Cost.LINEAR, always_emits("$", b"incrbyfloat")
    ),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"INCR": _parse_step(1),
    b"DECR": _parse_step(-1),
    b"INCRBY": parse_incrby,
    b"DECRBY": parse_decrby,
    b"INCRBYFLOAT": parse_incrbyfloat,
}
