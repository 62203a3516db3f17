"""What the parsers of all families share: checks of arguments, and the commonest shapes.

A parser takes a whole request, the name at position 0, whose number of words has been
checked, and returns the command for the log or for a read. It runs once, on the node that was
asked: relative times stay relative, and every node applies the same. Keys, values and texts
follow Redis 7, down to the order in which errors are found.

Pure but for the count that gives each random choice of a read another seed. Used by the
families of this package; the server's table calls their parsers.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from fractions import Fraction
from itertools import count
from math import ceil
from typing import Final, NamedTuple, TypeAlias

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

Parser: TypeAlias = Callable[[list[bytes], Limits], Command]
# Requests, positions of the first and behind the last to look at -> the commands of as
# many as are like the first and in order; what ends them is for the `Parser`.
RunParser: TypeAlias = Callable[[list[list[bytes]], int, int, Limits], list[Command]]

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

# Limit: elements that one command may choose at random with repetitions.
CHOICES_MAX: Final = 1_000_000
SCAN_COUNT_DEFAULT: Final = 10

# What strtoul() reads as a whole.
_CURSOR: Final = re.compile(rb"[+-]?[0-9]{1,20}|")
_UINT64_LIMIT: Final = 2**64
_EXPIRY_OPTIONS: Final = frozenset((b"EX", b"PX", b"EXAT", b"PXAT"))
_seeds: Final = count(1)


def next_seed() -> int:
    """Return a seed that no read of this process had before."""
    return next(_seeds)


def check_key(key: bytes, limits: Limits) -> None:
    """Refuse a key that is too long.

    Raises:
        CommandError: It is.
    """
    if len(key) > limits.key_bytes_max and len(bare(key)) > limits.key_bytes_max:
        raise CommandError(f"ERR key exceeds limits.key_bytes_max ({limits.key_bytes_max} bytes)")


def check_value(value: bytes, limits: Limits) -> None:
    """Refuse a value that is too long.

    Raises:
        CommandError: It is.
    """
    if len(value) > limits.value_bytes_max:
        raise CommandError(STRING_TOO_LONG)


def check_keys(keys: list[bytes], limits: Limits) -> None:
    """Refuse keys one of which is too long.

    Raises:
        CommandError: It is.
    """
    if keys:
        check_key(max(keys, key=len), limits)


def integer_argument(text: bytes) -> int:
    """Read a 64-bit integer.

    Raises:
        CommandError: It is not one.
    """
    number = parse_integer(text)
    if number is None:
        raise CommandError(NOT_AN_INTEGER)
    return number


def not_negative(text: bytes, message: str) -> int:
    """Read a number that must not be negative.

    Raises:
        CommandError: With `message`, also where it is no number.
    """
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
    """Return the error for a time that is out of range."""
    return CommandError(f"ERR invalid expire time in '{command_name.decode()}' command")


def positive_expiry(option: bytes, text: bytes, command_name: bytes) -> Expiry:
    """Read the time behind EX, PX, EXAT or PXAT.

    Raises:
        CommandError: Not an integer, not positive, or too large.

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
    """Whether an option is one of the four times, agrees with a former one and has a value."""
    return option in _EXPIRY_OPTIONS and present in (b"", option) and position + 1 < len(arguments)


def parse_timeout(text: bytes) -> int:
    """Read a timeout in seconds, maybe with a fraction.

    Returns:
        Milliseconds, rounded up; 0 for no end.

    Raises:
        CommandError: It is no number, or negative. What does not fit 64 bits counts
            as negative, as in Redis.
    """
    if is_infinite(text):
        raise CommandError(NEGATIVE_TIMEOUT)
    seconds = parse_float(text)
    if seconds is None:
        raise CommandError(NOT_A_TIMEOUT)
    # Rounded as the product is in Redis; the text itself is no exact number of milliseconds.
    product = add_floats(seconds * 1000, Fraction(0))
    if product is None or not 0 <= ceil(product) <= INT64_MAX:
        raise CommandError(NEGATIVE_TIMEOUT)
    return ceil(product)


def parse_timeout_ms(text: bytes) -> int:
    """Read a timeout in whole milliseconds.

    Raises:
        CommandError: It is no number, or negative.
    """
    timeout_ms = parse_integer(text)
    if timeout_ms is None:
        raise CommandError("ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError(NEGATIVE_TIMEOUT)
    return timeout_ms


def with_timeout_behind(parser: Parser) -> Parser:
    """Return the parser of a command that takes a timeout as its last word too."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        command = parser(arguments[:-1], limits)
        parse_timeout(arguments[-1])
        return command

    return parse


def with_timeout_in_front(parser: Parser) -> Parser:
    """Return the parser of a command that takes a timeout as its first word too."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        command = parser([arguments[0], *arguments[2:]], limits)
        parse_timeout(arguments[1])
        return command

    return parse


def counted_keys(arguments: list[bytes], position: int, limits: Limits) -> tuple[list[bytes], int]:
    """Read a number of keys and so many keys.

    Returns:
        The keys, and the position behind the last.

    Raises:
        CommandError: The number is not that of at least one key, or a key is too long.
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
    """Read `numkeys key ... end [COUNT count]`.

    Returns:
        The keys, the position of the end, which is not looked at, and the count.

    Raises:
        CommandError: It is anything else.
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
    """Return a parser for a command whose one argument is a key."""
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
        for element in arguments[2:]:
            check_value(element, limits)
        return (number, *arguments[1:])

    return parse


def random_count(text: bytes, *, doubled: bool) -> int:
    """Read how many elements to choose; fewer than none means that they may repeat.

    Args:
        text: The argument.
        doubled: Each choice is answered with two elements.

    Raises:
        CommandError: Not an integer, or too many.
    """
    # Source: the checks of hrandfieldCommand() and its sisters in Redis 7.
    number = integer_argument(text)
    if number < -INT64_MAX:
        raise CommandError(LOWEST_ERROR)
    if doubled and not -(INT64_MAX // 2) <= number <= INT64_MAX // 2:
        raise CommandError(RANGE_ERROR)
    if number < -CHOICES_MAX:
        raise CommandError(TOO_MANY_CHOICES)
    return number


def parse_random(opcode: Opcode, option: bytes | None) -> Callable[[list[bytes], Limits], Command]:
    """Return a parser for HRANDFIELD and its sisters: key [count [option]]."""
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        key = arguments[1]
        check_key(key, limits)
        if len(arguments) == 2:
            return (number, key, None, 0, next_seed())
        doubled = len(arguments) > 3
        if doubled and option is None:
            raise CommandError(SYNTAX_ERROR)
        count_text = arguments[2]
        chosen = random_count(count_text, doubled=False)
        if len(arguments) > 4 or (doubled and arguments[3].upper() != option):
            raise CommandError(SYNTAX_ERROR)
        if doubled:
            random_count(count_text, doubled=True)
        return (number, key, chosen, int(doubled), next_seed())

    return parse


def parse_cursor(text: bytes) -> int:
    """Read a cursor as strtoul() does, up to a NUL; a negative one wraps around."""
    text = text.split(b"\0", 1)[0]
    if _CURSOR.fullmatch(text) is None:
        raise CommandError(INVALID_CURSOR)
    cursor = int(text or b"0")
    if abs(cursor) >= _UINT64_LIMIT:
        raise CommandError(INVALID_CURSOR)
    return cursor % _UINT64_LIMIT


def parse_element_scan(opcode: Opcode) -> Parser:
    """Return a parser for HSCAN and its sisters: key cursor [MATCH pattern] [COUNT count]."""
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        key = arguments[1]
        check_key(key, limits)
        cursor = parse_cursor(arguments[2])
        try:
            pattern, limit = _scan_options(arguments[3:])
        except CommandError as error:
            # Redis looks at the options only if there is such a key.
            return (number, key, cursor, None, 0, error.message.encode())
        return (number, key, cursor, pattern, limit, None)

    return parse


def _scan_options(options: list[bytes]) -> tuple[bytes | None, int]:
    """Read MATCH and COUNT."""
    pattern: bytes | None = None
    limit = SCAN_COUNT_DEFAULT
    for option, value in zip(options[::2], options[1::2], strict=False):
        if option.upper() == b"COUNT":
            limit = integer_argument(value)
            if limit < 1:
                raise CommandError(SYNTAX_ERROR)
        elif option.upper() == b"MATCH":
            pattern = value
        else:
            raise CommandError(SYNTAX_ERROR)
    if len(options) % 2:
        raise CommandError(SYNTAX_ERROR)
    return pattern, limit


def parse_pop_first(opcode: Opcode, end: int) -> Parser:
    """Return a parser for `BLPOP key [key ...] timeout` and its sisters."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        parse_timeout(arguments[-1])
        keys = arguments[1:-1]
        for key in keys:
            check_key(key, limits)
        return (int(opcode), end, *keys)

    return parse
