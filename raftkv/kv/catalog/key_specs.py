"""Where the keys of a request are.

`key_places` is the one answer for ACL, databases, tracking, redirects and COMMAND GETKEYS. For
most commands it follows from the syntax in the catalogue; the others have a rule here, which
reads options as their parser does. Requests need not be valid: the parser reports their errors.

Pure. Tests: tests/unit/kv/catalog/test_key_specs.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.syntax import Shape, shape_of
from raftkv.kv.catalog.table import ROWS

# Words of KV ONCE before the command that it wraps.
ONCE_WORDS: Final = 5
# Words of each watched key or comparison, by the name of the transaction.
CONDITION_WORDS: Final = {b"KV|EXEC": 2, b"KV|TXN": 4}

_CONTAINERS: Final = frozenset(row.name.encode() for row in ROWS if row.is_container)
_SHAPES: Final[dict[bytes, Shape]] = {
    row.name.encode(): shape_of(row)
    for row in ROWS
    if "not_key" not in row.key_flags and any(shape_of(row)[1:])
}
# Options that take arguments, and how many.
_STREAM_OPTIONS: Final = {b"GROUP": 2, b"COUNT": 1, b"BLOCK": 1, b"STREAMS": 1}
_SORT_OPTIONS: Final = {b"LIMIT": 2, b"BY": 1, b"GET": 1, b"STORE": 1}
_RADIUS_OPTIONS: Final = {b"COUNT": 1, b"STORE": 1, b"STOREDIST": 1}


def name_of(words: Sequence[bytes]) -> bytes:
    """Return the name of a command in capitals; a subcommand is `CONTAINER|SUBCOMMAND`."""
    name = words[0].upper()
    if name in _CONTAINERS and len(words) > 1:
        return b"%b|%b" % (name, words[1].upper())
    return name


def key_places(words: Sequence[bytes]) -> list[int]:
    """Return the positions of the keys of a request, including those of commands it wraps.

    Patterns, prefixes and the bounds of ranges are not keys.
    """
    name = name_of(words)
    rule = _RULES.get(name)
    if rule is not None:
        return rule(words)
    shape = _SHAPES.get(name)
    return [] if shape is None else _by_shape(shape, words)


def takes_keys(name: bytes) -> bool:
    """Whether some form of a command has keys; `name` is as `name_of` returns it."""
    return name in _RULES or name in _SHAPES


def has_one_key(name: bytes) -> bool:
    """Whether a command's only key is its first argument; `name` is as `name_of` returns it."""
    shape = None if name in _RULES else _SHAPES.get(name)
    return shape is not None and shape[1:] == (1, 1, 1, 0)


def options_of(
    words: Sequence[bytes], first: int, arguments: Mapping[bytes, int]
) -> Iterator[tuple[bytes, int]]:
    """Yield each option that takes arguments, in capitals, and the position of the first one.

    Arguments are skipped, so a key named `store` is never mistaken for an option.

    Args:
        words: The request.
        first: Position of the first option.
        arguments: How many each option takes; none where it is missing.
    """
    position = first
    while position < len(words) - 1:
        option = words[position].upper()
        count = arguments.get(option, 0)
        if count:
            yield option, position + 1
        position += 1 + count


def sort_patterns(words: Sequence[bytes]) -> list[int]:
    """Return the positions of the BY and GET patterns with which SORT looks up other keys."""
    return [
        place
        for option, place in options_of(words, 2, _SORT_OPTIONS)
        if option in (b"BY", b"GET") and b"*" in words[place]
    ]


class TransactionParts(NamedTuple):
    """Where the parts of a KV EXEC or KV TXN are.

    Attributes:
        conditions: Positions of the watched or compared keys.
        branches: The words of each command. KV EXEC has one branch; KV TXN has the one for
            when all comparisons hold, then the other.
    """

    conditions: range
    branches: list[list[slice]]


def transaction_parts(name: bytes, words: Sequence[bytes]) -> TransactionParts:
    """Take a KV EXEC or KV TXN apart, as far as its counts are valid."""
    width, end = CONDITION_WORDS[name], len(words)
    position = min(3 + width * _count(words, 2), end)
    parts = TransactionParts(range(3, position, width), [])
    for _ in range(2 if name == b"KV|TXN" else 1):
        commands: list[slice] = []
        count = _count(words, position)
        position += 1
        for _ in range(count):
            size = _count(words, position)
            position += 1
            if not size or position >= end:
                break
            commands.append(slice(position, min(position + size, end)))
            position += size
        parts.branches.append(commands)
    return parts


def _count(words: Sequence[bytes], position: int) -> int:
    """Read a count; 0 if it is missing or invalid."""
    number = parse_integer(words[position]) if position < len(words) else None
    return max(number or 0, 0)


def _by_shape(shape: Shape, words: Sequence[bytes]) -> list[int]:
    _, first, last, step, count_at = shape
    if count_at:
        number = words[count_at] if count_at < len(words) else b""
        count = int(number) if number.isdigit() and len(number) < 10 else 0
        places = [first] if 0 < first < len(words) else []
        return [*places, *range(count_at + 1, min(count_at + 1 + count, len(words)))]
    end = last if last >= 0 else len(words) + last
    return [*range(first, min(end + 1, len(words)), step)]


def _of_streams(words: Sequence[bytes]) -> list[int]:
    """XREAD and XREADGROUP: the first half of the words after STREAMS."""
    for option, place in options_of(words, 1, _STREAM_OPTIONS):
        if option == b"STREAMS":
            return [*range(place, place + (len(words) - place) // 2)]
    return []


def _of_sort(words: Sequence[bytes]) -> list[int]:
    """SORT: the key, and the last STORE destination."""
    stores = [place for option, place in options_of(words, 2, _SORT_OPTIONS) if option == b"STORE"]
    return [1, *stores[-1:]] if len(words) > 1 else []


def _of_radius(words: Sequence[bytes]) -> list[int]:
    """GEORADIUS and GEORADIUSBYMEMBER: the key, and the STORE and STOREDIST destinations."""
    options = options_of(words, 6 if words[0].upper() == b"GEORADIUS" else 5, _RADIUS_OPTIONS)
    stores = [place for option, place in options if option != b"COUNT"]
    return [1, *stores] if len(words) > 1 else []


def _of_lease(words: Sequence[bytes]) -> list[int]:
    """KV LEASE ATTACH id key ... | DETACH key ..."""
    action = words[2].upper() if len(words) > 2 else b""
    return [*range({b"ATTACH": 4, b"DETACH": 3}.get(action, len(words)), len(words))]


def _of_watch(words: Sequence[bytes]) -> list[int]:
    """KV WATCH KEY key"""
    return [3] if len(words) > 3 and words[2].upper() == b"KEY" else []


def _of_once(words: Sequence[bytes]) -> list[int]:
    return _inside(words, slice(ONCE_WORDS, None))


def _of_transaction(words: Sequence[bytes]) -> list[int]:
    conditions, branches = transaction_parts(name_of(words), words)
    places = [*conditions]
    for branch in branches:
        for command in branch:
            places += _inside(words, command)
    return places


def _inside(words: Sequence[bytes], command: slice) -> list[int]:
    """Return the key positions of a wrapped command, counted from the start of the request."""
    inner = words[command]
    if not inner or not may_wrap(name_of(words), name_of(inner)):
        return []
    return [command.start + place for place in key_places(inner)]


def may_wrap(outer: bytes, inner: bytes) -> bool:
    """Whether the parser lets one wrapper hold a command; this bounds the depth of nesting."""
    return inner != b"KV|ONCE" and (outer == b"KV|ONCE" or inner not in CONDITION_WORDS)


_RULES: Final[dict[bytes, Callable[[Sequence[bytes]], list[int]]]] = {
    b"XREAD": _of_streams,
    b"XREADGROUP": _of_streams,
    b"SORT": _of_sort,
    b"GEORADIUS": _of_radius,
    b"GEORADIUSBYMEMBER": _of_radius,
    b"KV|LEASE": _of_lease,
    b"KV|WATCH": _of_watch,
    b"KV|ONCE": _of_once,
    b"KV|EXEC": _of_transaction,
    b"KV|TXN": _of_transaction,
}
