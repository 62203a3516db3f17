"""The commands that may enter the log without a dry run. The leader tries any other first.

tests/unit/kv/apply/test_small_commands.py holds every declared `Cost` against huge values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from operator import itemgetter
from typing import Final

from raftkv.kv.algorithms.persistent_map import IRREGULAR
from raftkv.kv.apply.dispatch import OPERATIONS, opcodes_with
from raftkv.kv.apply.exactly_once import ONCE_HEAD
from raftkv.kv.apply.transactions import commands_inside, compared_keys
from raftkv.kv.catalog.opcodes import Command, Opcode, TrimKind
from raftkv.kv.commands.operation import Cost
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.state.entries import VALUE, Entry

# The limits of a log entry bound a batch of `SMALL` commands. For `LINEAR`, `are_light` decides.
SMALL: Final = 0
LINEAR: Final = 1
UNKNOWN: Final = 2

# Limits of one untried command or transaction.
OPERANDS_MAX: Final = 16_384
COMMANDS_MAX: Final = 1024
COUNT_MAX: Final = 256
# Limit: elements that the linear commands of one batch may visit.
WEIGHT_MAX: Final = 65_536
# Copying this many bytes costs about as much as visiting an element.
_BYTES_PER_ELEMENT: Final = 1024

SMALL_OPCODES: Final = opcodes_with(Cost.SMALL)
LIMIT_POSITIONS: Final = {code: one.limit_at for code, one in OPERATIONS.items() if one.limit_at}
_LINEAR_KEYS: Final = {opcode: OPERATIONS[opcode].keys for opcode in opcodes_with(Cost.LINEAR)}
# The linear commands, with the position of their first key.
KEY_POSITIONS: Final = {
    opcode: keys.first if keys.last else keys.count_at + 1 for opcode, keys in _LINEAR_KEYS.items()
}
_TRIMS: Final = opcodes_with(Cost.TRIM)
# These are tried once `IRREGULAR.exist`.
_MAP_WRITES: Final = opcodes_with(Cost.MAP)
_ALWAYS_SMALL: Final = SMALL_OPCODES - _MAP_WRITES
_LINEAR_IN_BYTES: Final = opcodes_with(Cost.LINEAR_IN_BYTES)
_MOVES: Final = opcodes_with(Cost.MOVE)
_TRANSACTIONS: Final = frozenset(map(int, (Opcode.EXEC, Opcode.TXN)))
_DELEX: Final = int(Opcode.DELEX)
_EVAL: Final = int(Opcode.EVAL)
_LEASE_REVOKE: Final = int(Opcode.LEASE_REVOKE)
_ONCE: Final = int(Opcode.ONCE)
_POP_TRACED: Final = int(Opcode.POP_TRACED)
_RESTORE: Final = int(Opcode.RESTORE)
_SETBIT: Final = int(Opcode.SETBIT)
_TXN: Final = int(Opcode.TXN)
_XADD: Final = int(Opcode.XADD)
_opcode_of: Final = itemgetter(0)


def cost_of(commands: Iterable[Command]) -> int:
    """Return `SMALL`, `LINEAR` or `UNKNOWN`, for the most expensive of the commands."""
    cost, small = SMALL, _ALWAYS_SMALL if IRREGULAR.exist else SMALL_OPCODES
    for command in commands:
        if len(command) > OPERANDS_MAX:
            return UNKNOWN
        if command[0] not in small:
            own = _cost_by_operands(command)
            if own == UNKNOWN:
                return UNKNOWN
            cost = cost or own
    return cost


def _cost_by_operands(command: Command) -> int:
    opcode = command[0]
    if opcode == _ONCE:
        if command[ONCE_HEAD] in _ALWAYS_SMALL:
            return SMALL
        return UNKNOWN if command[ONCE_HEAD] == _EVAL else cost_of((command[ONCE_HEAD:],))
    if opcode == _POP_TRACED:
        return cost_of((command[1:],))
    if opcode in _TRANSACTIONS:
        inner = commands_inside(command)
        cost = cost_of(inner) if len(inner) <= COMMANDS_MAX else UNKNOWN
        if cost == SMALL and (opcode == _TXN or not _TRIMS.isdisjoint(map(_opcode_of, inner))):
            return LINEAR
        return cost
    if IRREGULAR.exist and opcode in _MAP_WRITES:
        return UNKNOWN
    if opcode == _RESTORE:
        # It does what a write with as many operands as the value has bytes would do to a new key.
        is_small = len(command[-1]) <= OPERANDS_MAX and command[-2] != Stream.type_code
        return SMALL if is_small and not IRREGULAR.exist else UNKNOWN
    if opcode in LIMIT_POSITIONS:
        count = command[LIMIT_POSITIONS[opcode]] or 0
        if opcode not in KEY_POSITIONS:
            return SMALL if count <= COUNT_MAX else UNKNOWN
        # In a read of streams, the count holds for each key, and 0 is no limit.
        if not 0 < count <= COUNT_MAX or len(_LINEAR_KEYS[opcode].of(command)) != 1:
            return UNKNOWN
    if opcode == _LEASE_REVOKE and len(command) == 2:
        # With a user, it checks every key and may remove none.
        return SMALL
    return LINEAR if opcode in KEY_POSITIONS else UNKNOWN


def stay_small(commands: list[Command]) -> bool:
    """Whether commands with megabytes of arguments need no dry run to reveal an irregular map."""
    opcodes = [one[ONCE_HEAD if one[0] == _ONCE else 0] for one in commands]
    return _ALWAYS_SMALL.issuperset(opcodes) and cost_of(commands) == SMALL


def are_light(
    queued: Iterable[Command], in_flight: list[Command], held: Callable[[bytes], Entry | None]
) -> bool:
    """Whether linear commands stay within `WEIGHT_MAX`, however those before them grow a value.

    Args:
        queued: The next commands for the log, none of unknown cost.
        in_flight: All commands in the log that the store has not applied.
        held: Returns a key's entry in the store.
    """
    if cost_of(in_flight) == UNKNOWN:
        return False
    growth = weight = longest = 0
    for commands in (in_flight, queued):
        weight = 0
        for outer in commands:
            growth += len(outer)
            longest = max(longest, len(outer))
            if outer[0] in SMALL_OPCODES:
                continue
            for command in _linear_in(outer):
                opcode = command[0]
                if opcode == _RESTORE:
                    growth += len(command[-1])
                    continue
                count = command[LIMIT_POSITIONS[opcode]] if opcode in LIMIT_POSITIONS else 0
                own = _weight_of(opcode, held(command[KEY_POSITIONS[opcode]]), count)
                if opcode == _SETBIT:
                    growth += command[2] // (8 * _BYTES_PER_ELEMENT)
                # One command has added each of the `count` entries that a stream delivers.
                weight += own + count + (min(growth, count * longest) if count else growth)
                if opcode in _MOVES:
                    growth += own
    return weight <= WEIGHT_MAX


def _linear_in(command: Command) -> Iterator[Command]:
    """Yield the linear commands, and each RESTORE, whose one operand holds many elements."""
    if command[0] == _ONCE:
        command = command[ONCE_HEAD:]
    if command[0] in SMALL_OPCODES:
        return
    if command[0] == _TXN:
        # A comparison costs what that of DELEX does.
        for key in compared_keys(command):
            yield _DELEX, key
    for inner in commands_inside(command) if command[0] in _TRANSACTIONS else (command,):
        if inner[0] == _RESTORE or (
            inner[0] in KEY_POSITIONS and (inner[0] != _XADD or inner[3] != TrimKind.NONE)
        ):
            yield inner


def _weight_of(opcode: int, entry: Entry | None, count: int) -> int:
    value = b"" if entry is None else entry[VALUE]
    if isinstance(value, bytes):
        return len(value) // _BYTES_PER_ELEMENT
    elements = 0 if opcode in _LINEAR_IN_BYTES else value.size
    size = value.bytes_of_any(count) if count else value.content_bytes
    return int(elements + size // _BYTES_PER_ELEMENT)
