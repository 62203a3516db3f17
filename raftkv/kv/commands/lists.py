"""The list type and its commands, with the semantics of Redis 7.

A variable named `end` is a side of the list: 0 for the left (head), 1 for the right (tail).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.interruptible import dict_from_keys
from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.catalog.arguments import (
    LOWEST_ERROR,
    NOT_POSITIVE,
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_value,
    integer_argument,
    many_keys_and_count,
    not_negative,
    parse_key,
    parse_pop_first,
    with_timeout_first,
    with_timeout_last,
)
from raftkv.kv.catalog.opcodes import OK, Command, ListFlag, Opcode
from raftkv.kv.commands.generic import NO_SUCH_KEY
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.collection import WRONG_TYPE, Collection, Part, change, charge, positions_of
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import NullArray

OUT_OF_RANGE: Final = "ERR index out of range"
ZERO_RANK: Final = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second "
    "... or use negative to start from the end of the list"
)
NEGATIVE_COUNT: Final = "ERR COUNT can't be negative"
NEGATIVE_LENGTH: Final = "ERR MAXLEN can't be negative"

LEFT: Final = 0
_ENDS: Final = {b"LEFT": 0, b"RIGHT": 1}
_XX: Final = int(ListFlag.XX)


class List(Collection):
    """A Redis list; `root` is a persistent sequence of its elements."""

    __slots__ = ()

    type_name = "list"
    type_code = 3
    width = 1
    overhead_bytes = 42

    @classmethod
    def empty(cls) -> List:
        return cls([], 0)

    @property
    def size(self) -> int:
        return persistent_list.size_of(self.root)

    @property
    def encoding(self) -> bytes:
        return b"quicklist"

    def elements(self) -> Iterator[Part]:
        return persistent_list.leaves(self.root)

    def extended(self, part: Part) -> List:
        if not all(type(item) is bytes for item in part):
            raise TypeError("a stored list has an element that is not bytes")
        return self.replaced(self.size, self.size, part)

    def part(self, first: int, end: int) -> list[bytes]:
        """Return the elements from `first` to `end - 1`."""
        return persistent_list.part(self.root, first, end) if first < end else []

    def replaced(self, first: int, end: int, elements: list[bytes]) -> List:
        """Return the list with positions `first` to `end - 1` replaced by `elements`."""
        change_bytes = sum(map(len, elements))
        if end > first:
            size = self.size
            kept = size - (end - first)
            # Measure the kept or the removed elements, whichever are fewer.
            if kept < end - first:
                kept_bytes = sum(map(len, self.part(0, first) + self.part(end, size)))
                change_bytes += kept_bytes - self.content_bytes
            else:
                change_bytes -= sum(map(len, self.part(first, end)))
        root = persistent_list.replaced(self.root, first, end, elements)
        return List(root, self.content_bytes + change_bytes)

    def without(self, positions: list[int]) -> List:
        """Return the list without the elements at `positions`, which must be ascending."""
        if len(positions) > self.size // 64:
            gone = dict_from_keys(positions)
            kept = [one for offset, one in enumerate(self.part(0, self.size)) if offset not in gone]
            return List(persistent_list.replaced([], 0, 0, kept), sum(map(len, kept)))
        value = self
        for position in reversed(positions):
            value = value.replaced(position, position + 1, [])
        return value

    def find(self, element: bytes) -> Iterator[int]:
        """Yield the positions of an element, ascending."""
        start = 0
        for leaf in persistent_list.leaves(self.root):
            if element in leaf:
                yield from (start + offset for offset, one in enumerate(leaf) if one == element)
            start += len(leaf)

    def find_last(self, element: bytes) -> Iterator[int]:
        """Yield the positions of an element, descending."""
        end = self.size
        for leaf in reversed(list(persistent_list.leaves(self.root))):
            end -= len(leaf)
            if element in leaf:
                for offset in range(len(leaf) - 1, -1, -1):
                    if leaf[offset] == element:
                        yield end + offset


_EMPTY: Final = List.empty()


def list_of(entry: Entry | None) -> List:
    """Return the list in `entry`; an empty list for a missing key.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return _EMPTY
    value = entry[VALUE]
    if type(value) is not List:
        raise CommandError(WRONG_TYPE)
    return value


def _pushed(value: List, elements: list[bytes], end: int) -> List:
    """Return the list with `elements` pushed one by one onto `end`."""
    if end == LEFT:
        return value.replaced(0, 0, elements[::-1])
    return value.replaced(value.size, value.size, elements)


def _popped(keyspace: Keyspace, value: List, count: int, end: int) -> tuple[list[bytes], List]:
    """Pop up to `count` elements from `end`; return them in pop order, and the remaining list."""
    size = value.size
    count = min(count, size)
    charge(keyspace, count)
    first, stop = (0, count) if end == LEFT else (size - count, size)
    elements = value.part(first, stop)
    rest = value.replaced(first, stop, [])
    return (elements if end == LEFT else elements[::-1]), rest


def _parse_push(end: int, flags: int) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        for element in arguments[2:]:
            check_value(element, limits)
        return (int(Opcode.LIST_PUSH), arguments[1], end, flags, *arguments[2:])

    return parse


# ---------------------------------------------------------------- writing


def push(keyspace: Keyspace, command: Command) -> object:
    """Execute LPUSH, RPUSH, LPUSHX or RPUSHX.

    Operands: key, side (0 for left, 1 for right), ListFlag bits, element, ...
    """
    _, key, end, flags, *elements = command
    entry = keyspace.find_for_write(key)
    before = list_of(entry)
    if entry is None and flags & ListFlag.XX:
        return 0
    value = _pushed(before, elements, end)
    change(keyspace, key, entry, value)
    return value.size


def _parse_pop(name: str, end: int) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        if len(arguments) > 3:
            raise CommandError(f"ERR wrong number of arguments for '{name}' command")
        count = not_negative(arguments[2], NOT_POSITIVE) if len(arguments) == 3 else None
        return (int(Opcode.LIST_POP), arguments[1], end, count)

    return parse


def _end(arg: bytes) -> int:
    """Parse LEFT or RIGHT."""
    end = _ENDS.get(arg.upper())
    if end is None:
        raise CommandError(SYNTAX_ERROR)
    return end


def pop(keyspace: Keyspace, command: Command) -> object:
    """Execute LPOP or RPOP. Operands: key, side (0 for left, 1 for right), count or nil."""
    _, key, end, count = command
    entry = keyspace.find_for_write(key)
    before = list_of(entry)
    if entry is None:
        return None if count is None else NullArray()
    if count == 0:
        return []
    elements, value = _popped(keyspace, before, 1 if count is None else count, end)
    change(keyspace, key, entry, value)
    return elements[0] if count is None else elements


def parse_lmpop(arguments: list[bytes], limits: Limits) -> Command:
    """LMPOP numkeys key ... LEFT | RIGHT [COUNT count]"""
    keys, position, count = many_keys_and_count(arguments, limits)
    return (int(Opcode.LMPOP), _end(arguments[position]), count, *keys)


def lmpop(keyspace: Keyspace, command: Command) -> list[Any]:
    """Execute LMPOP. Operands: side (0 for left, 1 for right), count, key, ..."""
    _, end, count, *keys = command
    for key in keys:
        entry = keyspace.find_for_write(key)
        before = list_of(entry)
        if entry is not None:
            elements, value = _popped(keyspace, before, count, end)
            change(keyspace, key, entry, value)
            return [key, elements]
    return NullArray()


def pop_first(keyspace: Keyspace, command: Command) -> object:
    """Pop from the first non-empty list, for BLPOP and BRPOP.

    Operands: side (0 for left, 1 for right), key, ...
    """
    _, end, *keys = command
    popped = lmpop(keyspace, (command[0], end, 1, *keys))
    return [popped[0], popped[1][0]] if popped else NullArray()


def parse_lmove(arguments: list[bytes], limits: Limits) -> Command:
    """LMOVE source destination LEFT | RIGHT LEFT | RIGHT"""
    _, source, target, source_end, target_end = arguments
    check_key(source, limits)
    check_key(target, limits)
    return (int(Opcode.LMOVE), source, target, _end(source_end), _end(target_end))


def parse_rpoplpush(arguments: list[bytes], limits: Limits) -> Command:
    """RPOPLPUSH source destination"""
    _, source, target = arguments
    check_key(source, limits)
    check_key(target, limits)
    return (int(Opcode.LMOVE), source, target, _ENDS[b"RIGHT"], _ENDS[b"LEFT"])


def _position(text: bytes) -> tuple[int | None, bytes | None]:
    """Parse a list index into (index, error text); the error applies only if the key exists."""
    try:
        return integer_argument(text), None
    except CommandError as error:
        return None, error.message.encode()


def lmove(keyspace: Keyspace, command: Command) -> object:
    """Execute LMOVE.

    Operands: source, target, source side, target side (0 for left, 1 for right).
    """
    _, source, target, source_end, target_end = command
    source_entry = keyspace.find_for_write(source)
    before = list_of(source_entry)
    if source_entry is None:
        return None
    target_entry = keyspace.find_for_write(target)
    destination = list_of(target_entry)
    elements, rest = _popped(keyspace, before, 1, source_end)
    if source == target:
        change(keyspace, source, source_entry, _pushed(rest, elements, target_end))
    else:
        change(keyspace, source, source_entry, rest)
        added = _pushed(destination, elements, target_end)
        change(keyspace, target, target_entry, added, keyspace.revision)
    return elements[0]


def parse_lset(arguments: list[bytes], limits: Limits) -> Command:
    """LSET key index element"""
    _, key, index, element = arguments
    check_key(key, limits)
    check_value(element, limits)
    position, error_text = _position(index)
    return (int(Opcode.LSET), key, position, element, error_text)


def lset(keyspace: Keyspace, command: Command) -> object:
    """Execute LSET. Operands: key, index or nil, element, error text or nil.

    The error text reports an invalid index, and is raised only if the key exists.
    """
    _, key, position, element, error_text = command
    entry = keyspace.find_for_write(key)
    before = list_of(entry)
    if entry is None:
        raise CommandError(NO_SUCH_KEY)
    if error_text is not None:
        raise CommandError(error_text.decode())
    if position < 0:
        position += before.size
    if not 0 <= position < before.size:
        raise CommandError(OUT_OF_RANGE)
    change(keyspace, key, entry, before.replaced(position, position + 1, [element]))
    return OK


def parse_linsert(arguments: list[bytes], limits: Limits) -> Command:
    """LINSERT key BEFORE | AFTER pivot element"""
    _, key, where, pivot, element = arguments
    check_key(key, limits)
    check_value(pivot, limits)
    check_value(element, limits)
    if where.upper() not in (b"BEFORE", b"AFTER"):
        raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.LINSERT), key, int(where.upper() == b"AFTER"), pivot, element)


def linsert(keyspace: Keyspace, command: Command) -> object:
    """Execute LINSERT. Operands: key, position (0 for BEFORE, 1 for AFTER), pivot, element."""
    _, key, distance, pivot, element = command
    entry = keyspace.find_for_write(key)
    before = list_of(entry)
    if entry is None:
        return 0
    position = next(before.find(pivot), None)
    if position is None:
        return -1
    position += distance
    value = before.replaced(position, position, [element])
    change(keyspace, key, entry, value)
    return value.size


def parse_lrem(arguments: list[bytes], limits: Limits) -> Command:
    """LREM key count element"""
    _, key, count, element = arguments
    check_key(key, limits)
    check_value(element, limits)
    number = integer_argument(count)
    if number < -INT64_MAX:
        raise CommandError(LOWEST_ERROR)
    return (int(Opcode.LREM), key, number, element)


def lrem(keyspace: Keyspace, command: Command) -> object:
    """Execute LREM.

    Operands: key, count, element. A negative count removes from the right; 0 removes all.
    """
    _, key, count, element = command
    entry = keyspace.find_for_write(key)
    before = list_of(entry)
    if count < 0:
        positions = list(islice(before.find_last(element), min(-count, before.size)))[::-1]
    else:
        positions = list(islice(before.find(element), min(count, before.size) or None))
    if positions:
        change(keyspace, key, entry, before.without(positions))
    return len(positions)


def _parse_range(opcode: Opcode) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        _, key, first, last = arguments
        check_key(key, limits)
        return (int(opcode), key, integer_argument(first), integer_argument(last))

    return parse


def ltrim(keyspace: Keyspace, command: Command) -> object:
    """Execute LTRIM. Operands: key, first index, last index.

    Negative indexes count from the end.
    """
    _, key, first, last = command
    entry = keyspace.find_for_write(key)
    before = list_of(entry)
    start, end = positions_of(first, last, before.size)
    if end - start < before.size:
        kept = before.replaced(end, before.size, []) if end < before.size else before
        change(keyspace, key, entry, kept.replaced(0, start, []) if start else kept)
    return OK


# ---------------------------------------------------------------- reading


def llen(keyspace: Keyspace, command: Command) -> object:
    """Execute LLEN. Operands: key."""
    return list_of(keyspace.find(command[1])).size


def lrange(keyspace: Keyspace, command: Command) -> object:
    """Execute LRANGE.

    Operands: key, first index, last index. Negative indexes count from the end.
    """
    _, key, first, last = command
    value = list_of(keyspace.find(key))
    start, end = positions_of(first, last, value.size)
    if start == end:
        return []
    charge(keyspace, end - start, (end - start) * (value.content_bytes // value.size))
    return value.part(start, end)


def parse_lindex(arguments: list[bytes], limits: Limits) -> Command:
    """LINDEX key index"""
    _, key, index = arguments
    check_key(key, limits)
    return (int(Opcode.LINDEX), key, *_position(index))


def lindex(keyspace: Keyspace, command: Command) -> object:
    """Execute LINDEX. Operands: key, index or nil, error text or nil.

    The error text reports an invalid index, and is raised only if the key exists.
    """
    _, key, position, error_text = command
    entry = keyspace.find(key)
    value = list_of(entry)
    if entry is None:
        return None
    if error_text is not None:
        raise CommandError(error_text.decode())
    if position < 0:
        position += value.size
    if not 0 <= position < value.size:
        return None
    return persistent_list.element_at(value.root, position)


def parse_lpos(arguments: list[bytes], limits: Limits) -> Command:
    """LPOS key element [RANK rank] [COUNT count] [MAXLEN length]"""
    key, element = arguments[1], arguments[2]
    check_key(key, limits)
    check_value(element, limits)
    rank, count, length = 1, None, 0
    options = arguments[3:]
    for option, value in zip(options[::2], options[1::2], strict=False):
        option = option.upper()
        if option == b"RANK":
            rank = integer_argument(value)
            if not rank:
                raise CommandError(ZERO_RANK)
        elif option == b"COUNT":
            count = not_negative(value, NEGATIVE_COUNT)
        elif option == b"MAXLEN":
            length = not_negative(value, NEGATIVE_LENGTH)
        else:
            raise CommandError(SYNTAX_ERROR)
    if len(options) % 2:
        raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.LPOS), key, element, rank, count, length)


def lpos(keyspace: Keyspace, command: Command) -> object:
    """Execute LPOS. Operands: key, element, rank, count or nil, MAXLEN or 0.

    Rank 1 is the first match, and rank -1 the last.
    """
    _, key, element, rank, count, max_length = command
    value = list_of(keyspace.find(key))
    size = value.size
    reach = min(max_length or size, size)
    find: Callable[[bytes], Iterator[int]] = value.find if rank > 0 else value.find_last
    wanted = 1 if count is None else count or size
    charge(keyspace, min(wanted, size))
    skipped = abs(rank) - 1
    found: list[int] = []
    for position in find(element):
        if (position if rank > 0 else size - 1 - position) >= reach:
            break
        if skipped:
            skipped -= 1
            continue
        found.append(position)
        if len(found) >= wanted:
            break
    if count is not None:
        return found
    return found[0] if found else None


HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.LIST_PUSH: push,
    Opcode.LIST_POP: pop,
    Opcode.LMPOP: lmpop,
    Opcode.LIST_POP_FIRST: pop_first,
    Opcode.LMOVE: lmove,
    Opcode.LSET: lset,
    Opcode.LINSERT: linsert,
    Opcode.LREM: lrem,
    Opcode.LTRIM: ltrim,
    Opcode.LLEN: llen,
    Opcode.LRANGE: lrange,
    Opcode.LINDEX: lindex,
    Opcode.LPOS: lpos,
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"LPUSH": _parse_push(_ENDS[b"LEFT"], 0),
    b"RPUSH": _parse_push(_ENDS[b"RIGHT"], 0),
    b"LPUSHX": _parse_push(_ENDS[b"LEFT"], _XX),
    b"RPUSHX": _parse_push(_ENDS[b"RIGHT"], _XX),
    b"LPOP": _parse_pop("lpop", _ENDS[b"LEFT"]),
    b"RPOP": _parse_pop("rpop", _ENDS[b"RIGHT"]),
    b"LMPOP": parse_lmpop,
    b"LMOVE": parse_lmove,
    b"RPOPLPUSH": parse_rpoplpush,
    b"LSET": parse_lset,
    b"LINSERT": parse_linsert,
    b"LREM": parse_lrem,
    b"LTRIM": _parse_range(Opcode.LTRIM),
    b"LLEN": parse_key(Opcode.LLEN),
    b"LRANGE": _parse_range(Opcode.LRANGE),
    b"LINDEX": parse_lindex,
    b"LPOS": parse_lpos,
    b"BLPOP": parse_pop_first(Opcode.LIST_POP_FIRST, _ENDS[b"LEFT"]),
    b"BRPOP": parse_pop_first(Opcode.LIST_POP_FIRST, _ENDS[b"RIGHT"]),
    b"BLMPOP": with_timeout_first(parse_lmpop),
    b"BLMOVE": with_timeout_last(parse_lmove),
    b"BRPOPLPUSH": with_timeout_last(parse_rpoplpush),
}
