"""SORT and SORT_RO, for lists, sets and sorted sets.

The order is total, so that all nodes agree: elements of equal weight are ordered bytewise. BY and
GET read other keys, whose names are built from a pattern and an element. Each is looked up
separately; a missing one yields weight 0 or nil.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.algorithms.numbers import parse_double
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_value,
    integer_argument,
)
from raftkv.kv.catalog.databases import prefix_in
from raftkv.kv.catalog.opcodes import Command, Opcode, SortFlag
from raftkv.kv.commands.events import emits_for_target
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.commands.lists import List
from raftkv.kv.commands.operation import ONE_KEY, TWO_KEYS, Operation
from raftkv.kv.commands.sets import Set
from raftkv.kv.commands.sorted_set_value import SortedSet
from raftkv.kv.state.collection import WRONG_TYPE, charge, store_result
from raftkv.kv.state.entries import VALUE, Entry, is_string
from raftkv.kv.state.keyspace import Keyspace

NOT_A_SCORE: Final = "ERR One or more scores can't be converted into double"
# The pattern that stands for the element itself.
_ITSELF: Final = b"#"
# The leading whitespace that strtod() skips.
_BLANKS: Final = b" \t\n\v\f\r"
# Number of arguments of each option, including its name.
_OPTION_LENGTHS: Final = {
    b"ASC": 1, b"DESC": 1, b"ALPHA": 1, b"LIMIT": 3, b"BY": 2, b"GET": 2, b"STORE": 2,
}  # fmt: skip

# Takes the part of a pattern before its `*`, and a key that the pattern has formed.
type MayRead = Callable[[bytes, bytes], bool]


def _parse_sort(*, may_store: bool) -> Parser:
    """Return a parser for SORT, or for SORT_RO, which cannot store.

    `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]
    [STORE destination]`. Source: sortCommandGeneric() of Redis 7.
    """

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        flags = SortFlag(0)
        by: bytes | None = None
        target: bytes | None = None
        first, count = 0, -1
        patterns: list[bytes] = []
        check_key(arguments[1], limits)
        position = 2
        while position < len(arguments):
            option = arguments[position].upper()
            end = position + _OPTION_LENGTHS.get(option, len(arguments))
            if end > len(arguments) or (option == b"STORE" and not may_store):
                raise CommandError(SYNTAX_ERROR)
            args = arguments[position + 1 : end]
            if option == b"ASC":
                flags &= ~SortFlag.DESCENDING
            elif option == b"DESC":
                flags |= SortFlag.DESCENDING
            elif option == b"ALPHA":
                flags |= SortFlag.ALPHA
            elif option == b"LIMIT":
                first, count = map(integer_argument, args)
            elif option == b"STORE":
                check_key(args[0], limits)
                target = args[0]
            else:
                check_value(args[0], limits)
                if option == b"BY":
                    by = args[0]
                else:
                    patterns.append(args[0])
            position = end
        rest = (arguments[1], int(flags), by, first, count, *patterns)
        if target is None:
            return (int(Opcode.SORT), *rest)
        return (int(Opcode.SORT_STORE), target, *rest)

    return parse


def _in_same_database(prefix: bytes, key: bytes) -> bool:
    """In database 0, an element could supply the prefix of another database."""
    return prefix_in(key) == prefix_in(prefix)


def sort(keyspace: Keyspace, command: Command, may_read: MayRead = _in_same_database) -> object:
    """Execute SORT.

    Operands: key, SortFlag bits, BY pattern or nil, offset, count or -1, GET patterns.
    """
    return _rows(keyspace, command[1:], may_read, needs_order=False)


def sort_for_script(keyspace: Keyspace, command: Command) -> object:
    """Like `sort`, but always sort a set, as Redis does in scripts. This is never logged."""
    return _rows(keyspace, command[1:], _in_same_database, needs_order=True)


def sort_store(
    keyspace: Keyspace, command: Command, may_read: MayRead = _in_same_database
) -> object:
    """Execute SORT with STORE. Operands: target, then the operands of SORT."""
    rows = _rows(keyspace, command[2:], may_read, needs_order=True)
    found = [b"" if row is None else row for row in rows]
    return store_result(keyspace, command[1], List.of(found))


def _rows(
    keyspace: Keyspace, args: Command, may_read: MayRead, *, needs_order: bool
) -> list[bytes | None]:
    """Return the sorted elements or, with GET, the values that the patterns select for each.

    Source: sortCommandGeneric() of Redis 7.
    """
    key, flags, by, first, count, *patterns = args
    entry = keyspace.find(key)
    elements = _elements_of(entry)
    size = len(elements)
    charge(keyspace, size)
    is_set = entry is not None and type(entry[VALUE]) is Set
    if by is None or b"*" in by:
        elements = _sorted(keyspace, may_read, elements, by, flags)
    elif is_set and needs_order:
        # A set has no defined order, but a stored result or a script needs one.
        elements = _sorted(keyspace, may_read, elements, None, flags | SortFlag.ALPHA)
    elif flags & SortFlag.DESCENDING and not is_set:
        elements.reverse()
    start = max(first, 0)
    chosen = elements[start:] if count < 0 else elements[start : start + count]
    if not patterns:
        return list(chosen)
    charge(keyspace, len(chosen) * len(patterns))
    return [
        look_up(keyspace, pattern, element, may_read) for element in chosen for pattern in patterns
    ]


def _elements_of(entry: Entry | None) -> list[bytes]:
    if entry is None:
        return []
    value = entry[VALUE]
    if type(value) is List:
        return value.part(0, value.size)
    if type(value) is Set:
        return value.members()
    if type(value) is SortedSet:
        return value.members(0, value.size)
    raise CommandError(WRONG_TYPE)


def _sorted(
    keyspace: Keyspace, may_read: MayRead, elements: list[bytes], by: bytes | None, flags: int
) -> list[bytes]:
    """Sort elements by their own value, or by the values that the `by` pattern selects."""
    weights: list[bytes | None] = list(elements)
    if by is not None:
        weights = [look_up(keyspace, by, element, may_read) for element in elements]
    if not flags & SortFlag.ALPHA:
        scores = [0.0 if weight is None else _score(weight) for weight in weights]
        ordered = [element for _, element in in_order(zip(scores, elements, strict=True))]
    elif by is None:
        ordered = in_order(elements)
    else:
        # Elements with a missing weight sort first.
        rows = (
            (weight is not None, weight or b"", element)
            for weight, element in zip(weights, elements, strict=True)
        )
        ordered = [row[2] for row in in_order(rows)]
    if flags & SortFlag.DESCENDING:
        ordered.reverse()
    return ordered


def _score(weight: bytes) -> float:
    """Parse a number as strtod() does, up to the first NUL; an empty string is 0."""
    text = weight.split(b"\0", 1)[0]
    if not text:
        return 0.0
    score = parse_double(text.lstrip(_BLANKS))
    if score is None:
        raise CommandError(NOT_A_SCORE)
    return score


def look_up(
    keyspace: Keyspace, pattern: bytes, element: bytes, may_read: MayRead = _in_same_database
) -> bytes | None:
    """Return the string or hash field that `pattern` selects for `element`.

    The first `*` in the pattern stands for the element. A trailing `->field` selects a hash field.
    """
    if pattern == _ITSELF:
        return element
    prefix, star, rest = pattern.partition(b"*")
    if not star:
        return None
    postfix, _, field = rest.partition(b"->")
    key = prefix + element + (postfix if field else rest)
    entry = keyspace.find(key) if may_read(prefix, key) else None
    if entry is None:
        return None
    value = entry[VALUE]
    if not field:
        return bytes(value) if is_string(value) else None
    return value.at(keyspace.log_time_ms).get(field) if isinstance(value, Hash) else None


OPERATIONS: Final = {
    Opcode.SORT: Operation(sort, ONE_KEY),
    Opcode.SORT_STORE: Operation(sort_store, TWO_KEYS, events=emits_for_target("l", b"sortstore")),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"SORT": _parse_sort(may_store=True),
    b"SORT_RO": _parse_sort(may_store=False),
}
