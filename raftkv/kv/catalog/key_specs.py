"""Finds the positions of the keys in a request.

ACL checks, databases, tracking, redirects and COMMAND GETKEYS all rely on `key_positions`. For most
commands the positions follow from the syntax in `table`. The others have a rule here, which reads
options the way their parser does. Requests need not be valid: the parser reports their errors.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.syntax import Shape, shape_has_all_keys, shape_of
from raftkv.kv.catalog.table import ROWS

# Number of arguments of KV ONCE before the command that it wraps.
ONCE_ARGS: Final = 5
# Number of arguments per watched key (KV EXEC) or comparison (KV TXN).
CONDITION_ARGS: Final = {b"KV|EXEC": 2, b"KV|TXN": 4}

_CONTAINERS: Final = frozenset(row.name.encode() for row in ROWS if row.is_container)
_SHAPES: Final[dict[bytes, Shape]] = {
    row.name.encode(): shape_of(row)
    for row in ROWS
    if "not_key" not in row.key_flags and any(shape_of(row)[1:])
}
# Options that take values, and how many.
# CLAIM is left out: a valid value is a number, which is never taken for an option, and a logged
# ACL DRYRUN must find the same keys in an invalid request as earlier releases did.
_STREAM_OPTIONS: Final = {b"GROUP": 2, b"COUNT": 1, b"BLOCK": 1, b"STREAMS": 1}
_SORT_OPTIONS: Final = {b"LIMIT": 2, b"BY": 1, b"GET": 1, b"STORE": 1}
_RADIUS_OPTIONS: Final = {b"COUNT": 1, b"STORE": 1, b"STOREDIST": 1}


def name_of(args: Sequence[bytes]) -> bytes:
    """Return a request's command name in upper case; a subcommand is `CONTAINER|SUBCOMMAND`."""
    name = args[0].upper()
    if name in _CONTAINERS and len(args) > 1:
        return b"%b|%b" % (name, args[1].upper())
    return name


def key_positions(args: Sequence[bytes]) -> list[int]:
    """Return the positions of the keys of a request, including those of commands it wraps.

    Patterns, prefixes and range bounds are not keys.
    """
    name = name_of(args)
    rule = _RULES.get(name)
    if rule is not None:
        return rule(args)
    shape = _SHAPES.get(name)
    return [] if shape is None else _by_shape(shape, args)


def takes_keys(name: bytes) -> bool:
    """Whether any form of a command has keys; `name` is as `name_of` returns it."""
    return name in _RULES or name in _SHAPES


def has_one_key(name: bytes) -> bool:
    """Whether a command's only key is its first argument; `name` is as `name_of` returns it."""
    shape = None if name in _RULES else _SHAPES.get(name)
    return shape is not None and shape[1:] == (1, 1, 1, 0, 0)


def options_of(
    args: Sequence[bytes], first: int, value_counts: Mapping[bytes, int]
) -> Iterator[tuple[bytes, int]]:
    """Yield each option that takes values, in upper case, with the position of its first value.

    Values are skipped, so a key named `store` is never mistaken for an option.

    Args:
        args: The request.
        first: Position of the first option.
        value_counts: Number of values per option; options not listed take none.
    """
    position = first
    while position < len(args) - 1:
        option = args[position].upper()
        count = value_counts.get(option, 0)
        if count:
            yield option, position + 1
        position += 1 + count


def block_position(args: Sequence[bytes]) -> int:
    """Return the position of the timeout in XREAD or XREADGROUP; 0 without BLOCK."""
    found = 0
    for option, at in options_of(args, 1, _STREAM_OPTIONS):
        if option == b"STREAMS":
            break
        if option == b"BLOCK":
            found = at
    return found


def sort_patterns(args: Sequence[bytes]) -> list[int]:
    """Return the positions of the BY and GET patterns with which SORT looks up other keys."""
    return [
        at
        for option, at in options_of(args, 2, _SORT_OPTIONS)
        if option in (b"BY", b"GET") and b"*" in args[at]
    ]


class TransactionParts(NamedTuple):
    """The positions of the parts of a KV EXEC or KV TXN request.

    Attributes:
        conditions: Positions of the watched or compared keys.
        branches: One slice of the arguments per command. KV EXEC has one branch; KV TXN has the
            success branch, then the failure branch.
    """

    conditions: range
    branches: list[list[slice]]


def transaction_parts(name: bytes, args: Sequence[bytes]) -> TransactionParts:
    """Locate the conditions and commands of a KV EXEC or KV TXN; stop at an invalid count."""
    width, end = CONDITION_ARGS[name], len(args)
    position = min(3 + width * _count(args, 2), end)
    parts = TransactionParts(range(3, position, width), [])
    for _ in range(2 if name == b"KV|TXN" else 1):
        commands: list[slice] = []
        count = _count(args, position)
        position += 1
        for _ in range(count):
            size = _count(args, position)
            position += 1
            if not size or position >= end:
                break
            commands.append(slice(position, min(position + size, end)))
            position += size
        parts.branches.append(commands)
    return parts


def _count(args: Sequence[bytes], position: int) -> int:
    """Parse a count; 0 if it is missing or invalid."""
    number = parse_integer(args[position]) if position < len(args) else None
    return max(number or 0, 0)


def _by_shape(shape: Shape, args: Sequence[bytes]) -> list[int]:
    _, first, last, step, count_at, counted_step = shape
    if count_at:
        number = args[count_at] if count_at < len(args) else b""
        count = int(number) if number.isdigit() and len(number) < 10 else 0
        positions = [first] if 0 < first < len(args) else []
        end = min(count_at + 1 + count * counted_step, len(args))
        return [*positions, *range(count_at + 1, end, counted_step)]
    end = last if last >= 0 else len(args) + last
    return [*range(first, min(end + 1, len(args)), step)]


def _of_streams(args: Sequence[bytes]) -> list[int]:
    """Return the key positions of XREAD or XREADGROUP: the first half of what follows STREAMS."""
    for option, at in options_of(args, 1, _STREAM_OPTIONS):
        if option == b"STREAMS":
            return [*range(at, at + (len(args) - at) // 2)]
    return []


def _of_sort(args: Sequence[bytes]) -> list[int]:
    """Return the key positions of SORT: its source key and its last STORE destination."""
    stores = [at for option, at in options_of(args, 2, _SORT_OPTIONS) if option == b"STORE"]
    return [1, *stores[-1:]] if len(args) > 1 else []


def _of_radius(args: Sequence[bytes]) -> list[int]:
    """Return the key positions of GEORADIUS[BYMEMBER]: its source key and any destination keys."""
    options = options_of(args, 6 if args[0].upper() == b"GEORADIUS" else 5, _RADIUS_OPTIONS)
    stores = [at for option, at in options if option != b"COUNT"]
    return [1, *stores] if len(args) > 1 else []


def _of_lease(args: Sequence[bytes]) -> list[int]:
    """Return the key positions of `KV LEASE ATTACH id key ...` or `KV LEASE DETACH key ...`."""
    action = args[2].upper() if len(args) > 2 else b""
    return [*range({b"ATTACH": 4, b"DETACH": 3}.get(action, len(args)), len(args))]


def _of_watch(args: Sequence[bytes]) -> list[int]:
    """Return the key position of `KV WATCH KEY key`; a watch on a prefix has none."""
    return [3] if len(args) > 3 and args[2].upper() == b"KEY" else []


def _of_once(args: Sequence[bytes]) -> list[int]:
    return _inside(args, slice(ONCE_ARGS, None))


def _of_transaction(args: Sequence[bytes]) -> list[int]:
    conditions, branches = transaction_parts(name_of(args), args)
    positions = [*conditions]
    for branch in branches:
        for command in branch:
            positions += _inside(args, command)
    return positions


def _inside(args: Sequence[bytes], command: slice) -> list[int]:
    """Return the key positions of a wrapped command, counted from the start of the request."""
    inner = args[command]
    if not inner or not may_wrap(name_of(args), name_of(inner)):
        return []
    return [command.start + at for at in key_positions(inner)]


def may_wrap(outer: bytes, inner: bytes) -> bool:
    """Whether command `inner` may be nested inside command `outer`; this limits the depth."""
    return inner != b"KV|ONCE" and (outer == b"KV|ONCE" or inner not in CONDITION_ARGS)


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
# A key that is not found would bypass the ACL and its database. KV RANGE has bounds, not keys.
for _row in ROWS:
    if not (_row.name.encode() in _RULES or _row.name == "KV|RANGE" or shape_has_all_keys(_row)):
        raise ValueError(f"the keys of {_row.name} do not follow from its syntax; add it to _RULES")
