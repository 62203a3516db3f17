"""Argument validation and generic parsers shared by all command families.

A parser takes a whole request, with the name at position 0 and the arity already checked, and
returns the command to log or to read. It runs once, on the node that received the request. TTLs
stay relative, so that every node applies the same command. Validation follows Redis 7, including
the error texts and the order in which errors are detected.

The only state is the counter that seeds random reads such as SRANDMEMBER.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from fractions import Fraction
from functools import lru_cache
from math import ceil
from typing import Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import (
    INT64_MAX,
    add_floats,
    is_infinite,
    parse_float,
    parse_integer,
)
from raftkv.kv.catalog.databases import bare
from raftkv.kv.catalog.opcodes import Command, Opcode

type Parser = Callable[[list[bytes], Limits], Command]
# (requests, start, end, limits) -> the commands of the leading requests that have the same form as
# the first and are valid. The request that stops it is left to the ordinary `Parser`.
type RunParser = Callable[[list[list[bytes]], int, int, Limits], list[Command]]

SYNTAX_ERROR: Final = "ERR syntax error"
NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"
STRING_TOO_LONG: Final = "ERR string exceeds maximum allowed size (limits.value_bytes_max)"
INVALID_CURSOR: Final = "ERR invalid cursor"
NOT_POSITIVE: Final = "ERR value is out of range, must be positive"
NO_KEYS: Final = "ERR numkeys should be greater than 0"
TOO_MANY_KEYS: Final = "ERR Number of keys can't be greater than number of args"
NEGATIVE_LIMIT: Final = "ERR LIMIT can't be negative"
RANGE_ERROR: Final = "ERR value is out of range"
LOWEST_ERROR: Final = f"ERR value is out of range, value must between -{INT64_MAX} and {INT64_MAX}"
TOO_MANY_CHOICES: Final = "ERR value is out of range, at most 1000000 choices at once"
COUNT_TOO_SMALL: Final = "ERR count should be greater than 0"
NOT_A_TIMEOUT: Final = "ERR timeout is not a float or out of range"
NEGATIVE_TIMEOUT: Final = "ERR timeout is negative"

# Limit: elements that one command may choose at random with repetition.
CHOICES_MAX: Final = 1_000_000
SCAN_COUNT_DEFAULT: Final = 10

# The texts that strtoul() consumes completely.
_CURSOR: Final = re.compile(rb"[+-]?[0-9]{1,20}|")
_UINT64_LIMIT: Final = 2**64
_EXPIRY_OPTIONS: Final = frozenset((b"EX", b"PX", b"EXAT", b"PXAT"))


class SeedCounter:
    """Numbers the requests that choose at random. The simulator resets `last` before each run."""

    def __init__(self) -> None:
        self.last = 0

    def take(self) -> int:
        """Return a seed that no earlier request has used."""
        self.last += 1
        return self.last


ELEMENT_SEEDS: Final = SeedCounter()
KEY_SEEDS: Final = SeedCounter()


def check_key(key: bytes, limits: Limits) -> None:
    """Raise `CommandError` if the key exceeds `limits.key_bytes_max`, not counting its prefix."""
    if len(key) > limits.key_bytes_max and len(bare(key)) > limits.key_bytes_max:
        raise CommandError(f"ERR key exceeds limits.key_bytes_max ({limits.key_bytes_max} bytes)")


def check_consumer_name(name: bytes, limits: Limits) -> None:
    """Raise `CommandError` if the name of a consumer or a group is too long to be stored."""
    check_value(name, limits)
    limit = limits.consumer_name_bytes_max
    if len(name) > limit:
        raise CommandError(f"ERR name exceeds limits.consumer_name_bytes_max ({limit} bytes)")


def check_value(value: bytes, limits: Limits) -> None:
    """Raise `CommandError` if the value exceeds `limits.value_bytes_max`."""
    if len(value) > limits.value_bytes_max:
        raise CommandError(STRING_TOO_LONG)


def check_values(values: list[bytes], limits: Limits) -> None:
    """Raise `CommandError` if any of the values is too long."""
    limit = limits.value_bytes_max
    for value in values:
        if len(value) > limit:
            raise CommandError(STRING_TOO_LONG)


def check_keys(keys: list[bytes], limits: Limits) -> None:
    """Raise `CommandError` if any of the keys is too long."""
    limit = limits.key_bytes_max
    for key in keys:
        if len(key) > limit:
            check_key(max(keys, key=len), limits)
            return


def integer_argument(text: bytes) -> int:
    """Parse a signed 64-bit integer, or raise `CommandError`."""
    number = parse_integer(text)
    if number is None:
        raise CommandError(NOT_AN_INTEGER)
    return number


def not_negative(text: bytes, message: str) -> int:
    """Parse a non-negative integer, or raise `CommandError` with `message`."""
    number = parse_integer(text)
    if number is None or not 0 <= number <= INT64_MAX:
        raise CommandError(message)
    return number


class Expiry(NamedTuple):
    """A time argument: either relative or absolute, in ms; at most one is set."""

    ttl_ms: int | None
    deadline_ms: int | None


NO_EXPIRY: Final = Expiry(None, None)


def expire_time_error(command_name: bytes) -> CommandError:
    return CommandError(f"ERR invalid expire time in '{command_name.decode()}' command")


def positive_expiry(option: bytes, text: bytes, command_name: bytes) -> Expiry:
    """Parse the value of EX, PX, EXAT or PXAT.

    Raises:
        CommandError: The value is not an integer, not positive, or too large.

    Source: getExpireMillisecondsOrReply() of Redis 7.
    """
    time_ms = integer_argument(text)
    if time_ms <= 0:
        raise expire_time_error(command_name)
    if option in (b"EX", b"EXAT"):
        if time_ms > INT64_MAX // 1000:
            raise expire_time_error(command_name)
        time_ms *= 1000
    return Expiry(None, time_ms) if option.endswith(b"AT") else Expiry(time_ms, None)


def takes_expiry(option: bytes, present: bytes, arguments: list[bytes], position: int) -> bool:
    """Whether `option` is a usable EX, PX, EXAT or PXAT option.

    It must be followed by a value, and `present`, the one seen earlier, must be empty or the same.
    """
    return option in _EXPIRY_OPTIONS and present in (b"", option) and position + 1 < len(arguments)


# Exact arithmetic takes longer than the rest of a request, and workers repeat one timeout.
@lru_cache(maxsize=64)
def parse_timeout(text: bytes) -> int:
    """Parse a timeout in seconds, which may have a fraction.

    Returns:
        Milliseconds, rounded up; 0 means no timeout.

    Raises:
        CommandError: The timeout is not a number, or is negative. As in Redis, a value that
            overflows 64 bits counts as negative.
    """
    if is_infinite(text):
        raise CommandError(NEGATIVE_TIMEOUT)
    seconds = parse_float(text)
    if seconds is None:
        raise CommandError(NOT_A_TIMEOUT)
    # Round the product as Redis does; the parsed value may not be a whole number of milliseconds.
    product = add_floats(seconds * 1000, Fraction(0))
    if product is None or not 0 <= ceil(product) <= INT64_MAX:
        raise CommandError(NEGATIVE_TIMEOUT)
    return ceil(product)


def parse_timeout_ms(text: bytes) -> int:
    """Parse a timeout in whole milliseconds.

    Raises:
        CommandError: The timeout is not an integer, or is negative.
    """
    timeout_ms = parse_integer(text)
    if timeout_ms is None:
        raise CommandError("ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError(NEGATIVE_TIMEOUT)
    return timeout_ms


def with_timeout_last(parser: Parser) -> Parser:
    """Wrap `parser` for the blocking form of a command, whose last argument is a timeout."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        command = parser(arguments[:-1], limits)
        parse_timeout(arguments[-1])
        return command

    return parse


def with_timeout_first(parser: Parser) -> Parser:
    """Wrap `parser` for the blocking form of a command, whose first argument is a timeout."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        command = parser([arguments[0], *arguments[2:]], limits)
        parse_timeout(arguments[1])
        return command

    return parse


def counted_keys(arguments: list[bytes], position: int, limits: Limits) -> tuple[list[bytes], int]:
    """Parse `numkeys key ...`; return the keys and the position after the last.

    Raises:
        CommandError: `numkeys` is not positive or exceeds the arguments, or a key is too long.
    """
    count = parse_integer(arguments[position])
    if count is None or count <= 0:
        raise CommandError(NO_KEYS)
    end = position + 1 + count
    if end > len(arguments):
        raise CommandError(TOO_MANY_KEYS)
    keys = arguments[position + 1 : end]
    for key in keys:
        check_key(key, limits)
    return keys, end


def many_keys_and_count(arguments: list[bytes], limits: Limits) -> tuple[list[bytes], int, int]:
    """Parse `numkeys key ... LEFT|RIGHT|MIN|MAX [COUNT count]`, for LMPOP and ZMPOP.

    Returns:
        The keys, the position of the direction, which the caller validates, and the count.

    Raises:
        CommandError: The arguments have any other form.
    """
    try:
        keys, position = counted_keys(arguments, 1, limits)
    except CommandError as error:
        too_many = "greater than number of args" in error.message
        raise CommandError(SYNTAX_ERROR if too_many else error.message) from None
    if position >= len(arguments):
        raise CommandError(SYNTAX_ERROR)
    rest = arguments[position + 1 :]
    if not rest:
        return keys, position, 1
    if arguments[position].upper() not in (b"LEFT", b"RIGHT", b"MIN", b"MAX"):
        raise CommandError(SYNTAX_ERROR)
    if len(rest) == 1 or rest[0].upper() != b"COUNT":
        raise CommandError(SYNTAX_ERROR)
    count = not_negative(rest[1], COUNT_TOO_SMALL)
    if not count:
        raise CommandError(COUNT_TOO_SMALL)
    if len(rest) > 2:
        raise CommandError(SYNTAX_ERROR)
    return keys, position, count


def parse_key(opcode: Opcode) -> Parser:
    """Return a parser for a command whose only argument is a key."""
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        key = arguments[1]
        if len(key) > limits.key_bytes_max:
            check_key(key, limits)
        return (number, key)

    return parse


def parse_keys(opcode: Opcode) -> Parser:
    """Return a parser for a command whose arguments are all keys."""
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_keys(arguments[1:], limits)
        return (number, *arguments[1:])

    return parse


def parse_key_and_elements(opcode: Opcode) -> Parser:
    """Return a parser for a command whose arguments are a key and elements."""
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        check_values(arguments[2:], limits)
        return (number, *arguments[1:])

    return parse


def random_count(text: bytes, *, doubled: bool) -> int:
    """Parse the count of a command such as SRANDMEMBER; a negative count allows repetitions.

    Args:
        text: The argument.
        doubled: Each choice adds two elements to the reply.

    Raises:
        CommandError: The count is not an integer, or is out of range.
    """
    # Source: the checks of hrandfieldCommand() and related functions in Redis 7.
    number = integer_argument(text)
    if number < -INT64_MAX:
        raise CommandError(LOWEST_ERROR)
    if doubled and not -(INT64_MAX // 2) <= number <= INT64_MAX // 2:
        raise CommandError(RANGE_ERROR)
    if number < -CHOICES_MAX:
        raise CommandError(TOO_MANY_CHOICES)
    return number


def parse_random(opcode: Opcode, option: bytes | None) -> Callable[[list[bytes], Limits], Command]:
    """Return a parser for HRANDFIELD, SRANDMEMBER or ZRANDMEMBER: key [count [option]]."""
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        key = arguments[1]
        check_key(key, limits)
        if len(arguments) == 2:
            return (number, key, None, 0, ELEMENT_SEEDS.take())
        doubled = len(arguments) > 3
        if doubled and option is None:
            raise CommandError(SYNTAX_ERROR)
        count_text = arguments[2]
        chosen = random_count(count_text, doubled=False)
        if len(arguments) > 4 or (doubled and arguments[3].upper() != option):
            raise CommandError(SYNTAX_ERROR)
        if doubled:
            random_count(count_text, doubled=True)
        return (number, key, chosen, int(doubled), ELEMENT_SEEDS.take())

    return parse


def parse_cursor(text: bytes) -> int:
    """Parse a cursor as strtoul() does, up to the first NUL; a negative one wraps around."""
    text = text.split(b"\0", 1)[0]
    if _CURSOR.fullmatch(text) is None:
        raise CommandError(INVALID_CURSOR)
    cursor = int(text or b"0")
    if abs(cursor) >= _UINT64_LIMIT:
        raise CommandError(INVALID_CURSOR)
    return cursor % _UINT64_LIMIT


def parse_element_scan(opcode: Opcode) -> Parser:
    """Return a parser for HSCAN, SSCAN or ZSCAN: key cursor [option ...]."""
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        key = arguments[1]
        check_key(key, limits)
        cursor = parse_cursor(arguments[2])
        try:
            pattern, limit, omits_values = _scan_options(arguments[3:], opcode)
        except CommandError as error:
            # Redis validates the options only if the key exists.
            return (number, key, cursor, None, 0, error.message.encode())
        chosen = int(Opcode.HSCAN_NOVALUES) if omits_values else number
        return (chosen, key, cursor, pattern, limit, None)

    return parse


def _scan_options(options: list[bytes], opcode: Opcode) -> tuple[bytes | None, int, bool]:
    """Parse MATCH, COUNT and NOVALUES."""
    pattern: bytes | None = None
    limit = SCAN_COUNT_DEFAULT
    omits_values = False
    remaining = iter(options)
    for option in map(bytes.upper, remaining):
        if option == b"NOVALUES" and opcode == Opcode.HSCAN:
            omits_values = True
            continue
        value = next(remaining, None)
        if value is None or option not in (b"COUNT", b"MATCH"):
            raise CommandError(SYNTAX_ERROR)
        if option == b"MATCH":
            pattern = value
        elif (limit := integer_argument(value)) < 1:
            raise CommandError(SYNTAX_ERROR)
    return pattern, limit, omits_values


def parse_pop_first(opcode: Opcode, end: int) -> Parser:
    """Return a parser for BLPOP, BRPOP, BZPOPMIN or BZPOPMAX: key [key ...] timeout."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        parse_timeout(arguments[-1])
        keys = arguments[1:-1]
        for key in keys:
            check_key(key, limits)
        return (int(opcode), end, *keys)

    return parse
