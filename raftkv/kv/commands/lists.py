"""The list type and its commands, with the semantics of Redis 7.

A variable named `end` is a side of the list: 0 for the left (head), 1 for the right (tail).
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from operator import length_hint
from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import packed_items, persistent_list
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
from raftkv.kv.commands.events import (
    Effect,
    Events,
    always_emits,
    emits,
    key_events,
    named_by_operand,
)
from raftkv.kv.commands.generic import NO_SUCH_KEY
from raftkv.kv.commands.operation import ONE_KEY, TWO_KEYS, Cost, Keys, Operation
from raftkv.kv.state.collection import WRONG_TYPE, Collection, Part, change, charge, positions_of
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.history.edits import Edit, is_worth_an_edit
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

# Changing one element costs about as much as copying this many.
_REBUILD_RATIO: Final = 64

# The kinds of edits; part of the snapshot format.
_SPLICE: Final = 0  # then, once or more: first position, end position, the elements to put there
_REINSERT: Final = 1  # then an element, and the ascending positions that it had


class List(Collection):
    """A Redis list; `root` holds its elements as `packed_items` or as a persistent sequence."""

    __slots__ = ("size",)

    type_name = "list"
    type_code = 3
    width = 1
    overhead_bytes = 42

    def __init__(self, root: Any, content_bytes: int, size: int) -> None:
        self.root = root
        self.content_bytes = content_bytes
        self.size = size

    @classmethod
    def empty(cls) -> List:
        return cls(packed_items.EMPTY, 0, 0)

    @classmethod
    def of(cls, elements: list[bytes]) -> List:
        return cls.empty().inserted(0, elements)

    @property
    def encoding(self) -> bytes:
        return b"quicklist"

    def elements(self) -> Iterator[Part]:
        return persistent_list.leaves(self.as_sequence())

    def as_sequence(self) -> persistent_list.Node:
        """Return the elements as a persistent sequence."""
        root = self.root
        return packed_items.unpack(root) if type(root) is bytes else root

    def extended(self, part: Part) -> List:
        if not all(type(item) is bytes for item in part):
            raise TypeError("a stored list has an element that is not bytes")
        return self.inserted(self.size, part)

    def reverted(self, edit: Edit) -> List:
        if edit[0] == _REINSERT:
            return self._reinserted(edit[1], edit[2])
        value = self
        for first, end, elements in zip(edit[1::3], edit[2::3], edit[3::3], strict=True):
            value = value.replaced(first, end, elements)
        return value

    def _reinserted(self, element: bytes, positions: list[int]) -> List:
        """Return the list with `element` inserted so that it is at `positions`."""
        first, end = positions[0], positions[-1] + 1 - len(positions)
        if len(positions) > (end - first) // _REBUILD_RATIO:
            others = iter(self.part(first, end))
            merged: list[bytes] = []
            for position in positions:
                merged += islice(others, position - first - len(merged))
                merged.append(element)
            return self.replaced(first, end, merged)
        value = self
        for position in positions:
            value = value.inserted(position, [element])
        return value

    def part(self, first: int, end: int) -> list[bytes]:
        """Return the elements from `first` to `end - 1`."""
        if first >= end:
            return []
        root = self.root
        if type(root) is bytes:
            return packed_items.part(root, self.size, first, end)
        return persistent_list.part(root, first, end)

    def inserted(self, position: int, elements: list[bytes]) -> List:
        """Return the list with `elements` inserted at a position."""
        root, size = self.root, self.size + len(elements)
        content_bytes = self.content_bytes + _bytes_of(elements)
        if type(root) is bytes:
            if packed_items.fits(size, content_bytes) and (
                packed := packed_items.inserted(root, self.size, position, elements)
            ):
                return List(packed, content_bytes, size)
            root = packed_items.unpack(root)
        root = persistent_list.replaced(root, position, position, elements)
        return List(root, content_bytes, size)

    def without_part(self, first: int, end: int) -> tuple[List, list[bytes]]:
        """Return the list without positions `first` to `end - 1`, and what they held."""
        root = self.root
        if type(root) is bytes:
            root, gone = packed_items.without_part(root, self.size, first, end)
        else:
            gone = persistent_list.part(root, first, end)
            root = persistent_list.replaced(root, first, end, [])
        return List(root, self.content_bytes - _bytes_of(gone), self.size - (end - first)), gone

    def replaced(self, first: int, end: int, elements: list[bytes]) -> List:
        """Return the list with positions `first` to `end - 1` replaced by `elements`."""
        if type(self.root) is bytes:
            rest = self.without_part(first, end)[0] if first < end else self
            return rest.inserted(first, elements) if elements else rest
        content_bytes = self.content_bytes + sum(map(len, elements))
        kept = self.size - (end - first)
        # Measure the kept or the removed elements, whichever are fewer.
        if kept < end - first:
            others = self.part(0, first) + self.part(end, self.size)
            content_bytes += sum(map(len, others)) - self.content_bytes
        elif first < end:
            content_bytes -= sum(map(len, self.part(first, end)))
        root = persistent_list.replaced(self.root, first, end, elements)
        return List(root, content_bytes, kept + len(elements))

    def without(self, element: bytes, positions: list[int]) -> List:
        """Return the list without `positions`, which must be ascending and hold `element`."""
        count, root, size = len(positions), self.root, self.size
        if count > 1 + size // _REBUILD_RATIO:
            gone = dict_from_keys(positions)
            return List.of(
                [one for at, one in enumerate(self.part(0, self.size)) if at not in gone]
            )
        for position in reversed(positions):
            if type(root) is bytes:
                root = packed_items.without_part(root, size, position, position + 1)[0]
            else:
                root = persistent_list.replaced(root, position, position + 1, [])
            size -= 1
        return List(root, self.content_bytes - count * len(element), size)

    def find(self, element: bytes, count: int, reach: int) -> list[int]:
        """Return positions of an element, in the order in which a search from one end meets them.

        Args:
            element: What to look for.
            count: The most positions to return; negative to search from the right.
            reach: How many elements to examine.
        """
        found: list[int] = []
        is_forward, passed = count > 0, 0
        leaves = persistent_list.leaves if is_forward else persistent_list.leaves_backward
        root = self.as_sequence()
        for leaf in (root,) if type(root) is list else leaves(root):
            passed += len(leaf)
            rest = iter(leaf) if is_forward else reversed(leaf)
            # `in` consumes the iterator up to the match.
            while element in rest and (distance := passed - length_hint(rest)) <= reach:
                found.append(distance - 1 if is_forward else self.size - distance)
                if len(found) == abs(count):
                    return found
            if passed >= reach:
                break
        return found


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


def _bytes_of(elements: list[bytes]) -> int:
    return len(elements[0]) if len(elements) == 1 else sum(map(len, elements))


def _pushed(value: List, elements: list[bytes], end: int) -> tuple[List, Edit]:
    """Return the list with `elements` pushed one by one onto `end`, and the inverse edit."""
    position, count = value.size, len(elements)
    if end == LEFT:
        position, elements = 0, elements[::-1]
    return value.inserted(position, elements), (_SPLICE, position, position + count, ())


def _popped(
    keyspace: Keyspace, value: List, count: int, end: int
) -> tuple[list[bytes], List, Edit]:
    """Pop up to `count` elements from `end`.

    Returns:
        The elements in pop order, the remaining list, and the inverse edit.
    """
    size = value.size
    if count > size:
        count = size
    charge(keyspace, count)
    first = 0 if end == LEFT else size - count
    rest, gone = value.without_part(first, first + count)
    return (gone if end == LEFT else gone[::-1]), rest, (_SPLICE, first, first, gone)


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
    if entry is None and flags & _XX:
        return 0
    value, edit = _pushed(before, elements, end)
    change(keyspace, key, entry, value, edit=edit)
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
    elements, value, edit = _popped(keyspace, before, 1 if count is None else count, end)
    is_small = count is None or is_worth_an_edit(len(elements), before.size)
    change(keyspace, key, entry, value, edit=edit if is_small else None)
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
            elements, value, edit = _popped(keyspace, before, count, end)
            is_small = is_worth_an_edit(len(elements), before.size)
            change(keyspace, key, entry, value, edit=edit if is_small else None)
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
    elements, rest, put_back = _popped(keyspace, before, 1, source_end)
    if source == target:
        rotated, take_off = _pushed(rest, elements, target_end)
        change(keyspace, source, source_entry, rotated, edit=(*take_off, *put_back[1:]))
    else:
        change(keyspace, source, source_entry, rest, edit=put_back)
        longer, take_off = _pushed(destination, elements, target_end)
        change(keyspace, target, target_entry, longer, keyspace.revision, edit=take_off)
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
    edit = (_SPLICE, position, position + 1, before.part(position, position + 1))
    change(keyspace, key, entry, before.replaced(position, position + 1, [element]), edit=edit)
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
    found = before.find(pivot, 1, before.size)
    if not found:
        return -1
    position = found[0] + distance
    value = before.inserted(position, [element])
    change(keyspace, key, entry, value, edit=(_SPLICE, position, position + 1, ()))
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
    positions = before.find(element, count or before.size, before.size)
    if positions:
        if count < 0:
            positions.reverse()
        is_small = is_worth_an_edit(len(positions), before.size)
        edit = (_REINSERT, element, positions) if is_small else None
        change(keyspace, key, entry, before.without(element, positions), edit=edit)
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
    size = before.size
    start, end = positions_of(first, last, size)
    if end - start < size:
        kept = before.replaced(end, size, []) if end < size else before
        edit = None
        if is_worth_an_edit(size - (end - start), size):
            edit = (_SPLICE, 0, 0, before.part(0, start), end, end, before.part(end, size))
        change(keyspace, key, entry, kept.replaced(0, start, []) if start else kept, edit=edit)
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
    return value.part(position, position + 1)[0]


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
    wanted = 1 if count is None else count or size
    charge(keyspace, min(wanted, size))
    skipped = abs(rank) - 1
    matches = skipped + wanted
    found = value.find(element, matches if rank > 0 else -matches, max_length or size)[skipped:]
    if count is not None:
        return found
    return found[0] if found else None


_PUSH_EVENTS: Final = (b"lpush", b"rpush")
_POP_EVENTS: Final = (b"lpop", b"rpop")


def _lmove_events(command: Command, result: Any, effects: list[Effect]) -> Events:
    if result is not None:
        source, target = effects
        yield from key_events(target, "l", _PUSH_EVENTS[command[4]])
        yield from key_events(source, "l", _POP_EVENTS[command[3]])


OPERATIONS: Final = {
    Opcode.LIST_PUSH: Operation(
        push, ONE_KEY, Cost.PLAIN, emits("l", named_by_operand(_PUSH_EVENTS, 2))
    ),
    Opcode.LIST_POP: Operation(
        pop, ONE_KEY, events=emits("l", named_by_operand(_POP_EVENTS, 2)), limit_at=3
    ),
    Opcode.LMPOP: Operation(
        lmpop, Keys(3, -1), events=emits("l", named_by_operand(_POP_EVENTS, 1)), limit_at=2
    ),
    Opcode.LIST_POP_FIRST: Operation(
        pop_first, Keys(2, -1), Cost.SMALL, emits("l", named_by_operand(_POP_EVENTS, 1))
    ),
    Opcode.LMOVE: Operation(lmove, TWO_KEYS, Cost.LINEAR_IN_BYTES | Cost.MOVE, _lmove_events),
    Opcode.LSET: Operation(lset, ONE_KEY, events=always_emits("l", b"lset")),
    Opcode.LINSERT: Operation(linsert, ONE_KEY, events=emits("l", b"linsert")),
    Opcode.LREM: Operation(lrem, ONE_KEY, Cost.LINEAR, emits("l", b"lrem")),
    Opcode.LTRIM: Operation(ltrim, ONE_KEY, Cost.PLAIN | Cost.TRIM, always_emits("l", b"ltrim")),
    Opcode.LLEN: Operation(llen, ONE_KEY, Cost.SMALL),
    Opcode.LRANGE: Operation(lrange, ONE_KEY, Cost.LINEAR),
    Opcode.LINDEX: Operation(lindex, ONE_KEY, Cost.SMALL),
    Opcode.LPOS: Operation(lpos, ONE_KEY),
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
