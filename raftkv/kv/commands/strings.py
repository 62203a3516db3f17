"""String commands (GET, SET, APPEND, ...), with the semantics of Redis 7.

INCR and its variants are in `counters`. Consecutive plain SETs and GETs use the fast path in
`state.hot_loops`.
"""

from __future__ import annotations

from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.lcs import common_length, common_pieces
from raftkv.kv.algorithms.long_string import LongString, String, inverse_edit, overwritten
from raftkv.kv.algorithms.numbers import INT64_MAX, parse_integer
from raftkv.kv.catalog.arguments import (
    NO_EXPIRY,
    STRING_TOO_LONG,
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_keys,
    check_value,
    integer_argument,
    parse_key,
    parse_keys,
    positive_expiry,
    takes_expiry,
)
from raftkv.kv.catalog.opcodes import OK, Command, GetexFlag, Opcode, SetFlag, ValueCondition
from raftkv.kv.commands.events import (
    Effect,
    EventRule,
    Events,
    always_emits,
    deadline_events,
    deletion_events,
    emits,
    key_events,
)
from raftkv.kv.commands.operation import ALL_KEYS, ONE_KEY, TWO_KEYS, Cost, Keys, Operation
from raftkv.kv.state.entries import DEADLINE, VALUE, Entry, Shared, own_deadline
from raftkv.kv.state.entries import WRONG_TYPE as WRONG_TYPE
from raftkv.kv.state.history.edits import UNCHANGED, Edit
from raftkv.kv.state.hot_loops import get, mget
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.wall_time import FAR_MS, to_log_time
from raftkv.types import Pairs

NOT_A_FLOAT: Final = "ERR value is not a valid float"
OFFSET_ERROR: Final = "ERR offset is out of range"
LENGTH_OR_RANGES: Final = "ERR If you want both the length and indexes, please just use IDX."
NOT_TWO_STRINGS: Final = "ERR The specified keys must contain string values"
TOO_MUCH_COPIED: Final = "ERR pieces of values asked for in one pipeline exceed 64 MiB"

# Limit: bytes copied into the results of one batch or group of pipelined reads. The first substring
# may have any size. Whole values are not copied and do not count.
COPIED_BYTES_MAX: Final = 64 * 1024 * 1024

# Plain ints: an enum member costs more to encode.
_SET: Final = int(Opcode.SET)
_SET_WITH: Final = int(Opcode.SET_WITH)
_SET_IF: Final = int(Opcode.SET_IF)
_GET: Final = int(Opcode.GET)
_GETEX: Final = int(Opcode.GETEX)
_NX: Final = int(SetFlag.NX)
_XX: Final = int(SetFlag.XX)
_GET_OLD: Final = int(SetFlag.GET)
_KEEPTTL: Final = int(SetFlag.KEEPTTL)
_INTEGER: Final = int(SetFlag.INTEGER)
_CONDITIONS: Final = {b"IFEQ": ValueCondition.EQUAL, b"IFNE": ValueCondition.NOT_EQUAL}


def string_of(entry: Entry | None) -> bytes | None:
    """Return the string stored in `entry`, or None if the key does not exist.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return None
    value = entry[VALUE]
    if type(value) is bytes:
        return value
    if type(value) is LongString:
        return bytes(value)
    raise CommandError(WRONG_TYPE)


def stored_string(entry: Entry | None) -> String:
    """Like `string_of`, but leave a long string in pieces, and return b"" for a missing key."""
    if entry is None:
        return b""
    value = entry[VALUE]
    if type(value) is bytes or type(value) is LongString:
        return value
    raise CommandError(WRONG_TYPE)


def deadline_after(keyspace: Keyspace, ttl_ms: int, command_name: bytes) -> int:
    """Convert a TTL into a deadline.

    Raises:
        CommandError: The deadline does not fit in 64 bits.
    """
    deadline_ms = keyspace.log_time_ms + ttl_ms
    if deadline_ms < FAR_MS:
        return deadline_ms
    # So far ahead, deadlines are stored in wall time.
    deadline_ms += keyspace.wall_offset_ms
    if deadline_ms > INT64_MAX:
        raise CommandError(f"ERR invalid expire time in '{command_name.decode()}' command")
    return deadline_ms


def parse_set(arguments: list[bytes], limits: Limits) -> Command:
    """SET key value [NX|XX|IFEQ v|IFNE v] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]"""
    key, value = arguments[1], arguments[2]
    if len(key) > limits.key_bytes_max:
        check_key(key, limits)
    if len(value) > limits.value_bytes_max:
        check_value(value, limits)
    if len(arguments) == 3:
        return (_SET, key, value)
    flags = 0
    expiry_option = expiry_text = b""
    condition: tuple[int, bytes] | None = None
    position = 3
    while position < len(arguments):
        option = arguments[position].upper()
        if option == b"NX" and not flags & _XX and condition is None:
            flags |= _NX
        elif option == b"XX" and not flags & _NX and condition is None:
            flags |= _XX
        elif option in _CONDITIONS and condition is None and not flags & (_NX | _XX):
            condition = _condition(option, arguments[position + 1 : position + 2], limits)
            position += 1
        elif option == b"GET":
            flags |= _GET_OLD
        elif option == b"KEEPTTL" and not expiry_option:
            flags |= _KEEPTTL
        elif takes_expiry(option, expiry_option, arguments, position) and not (flags & _KEEPTTL):
            expiry_option, expiry_text = option, arguments[position + 1]
            position += 1
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    expiry = positive_expiry(expiry_option, expiry_text, b"set") if expiry_option else NO_EXPIRY
    if condition is not None:
        return (_SET_IF, *condition, key, value, flags, *expiry, b"set")
    return (_SET_WITH, key, value, flags, *expiry, b"set")


def _condition(option: bytes, operand: list[bytes], limits: Limits) -> tuple[int, bytes]:
    """Parse the value that follows IFEQ or IFNE."""
    if not operand:
        raise CommandError(SYNTAX_ERROR)
    check_value(operand[0], limits)
    return int(_CONDITIONS[option]), operand[0]


def set_plain(keyspace: Keyspace, command: Command) -> object:
    """Execute a SET without options. Operands: key, value."""
    _, key, value = command
    if type(value) is not bytes:
        raise TypeError("the value of a SET is not bytes")
    keyspace.find_for_write(key)
    if keyspace.leases.bound:
        keyspace.release(key)
    put_string(keyspace, key, value, 0)
    return OK


def parse_setnx(arguments: list[bytes], limits: Limits) -> Command:
    """SETNX key value"""
    _, key, value = arguments
    check_key(key, limits)
    check_value(value, limits)
    return (_SET_WITH, key, value, int(SetFlag.NX | SetFlag.INTEGER), None, None, b"setnx")


def _parse_set_with_ttl(option: bytes, name: bytes) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        _, key, ttl, value = arguments
        check_key(key, limits)
        check_value(value, limits)
        return (_SET_WITH, key, value, 0, *positive_expiry(option, ttl, name), name)

    return parse


def set_with(keyspace: Keyspace, command: Command) -> object:
    """Execute a SET with options.

    Operands: key, value, SetFlag bits, TTL in ms or nil, deadline in ms or nil, command name.
    """
    _, key, value, flags, ttl_ms, deadline_ms, name = command
    entry = keyspace.find_for_write(key)
    if ttl_ms is not None:
        deadline_ms = deadline_after(keyspace, ttl_ms, name)
    elif deadline_ms is None:
        deadline_ms = own_deadline(entry) if flags & _KEEPTTL and entry is not None else 0
    else:
        deadline_ms = to_log_time(deadline_ms, keyspace.wall_offset_ms)
    before = string_of(entry) if flags & _GET_OLD else None
    if (flags & _NX and entry is not None) or (flags & _XX and entry is None):
        if flags & _INTEGER:
            return 0
        return before
    if 0 < deadline_ms <= keyspace.log_time_ms:
        # The new value would expire immediately.
        if entry is not None:
            _remove(keyspace, key)
    else:
        if keyspace.leases.bound and not flags & _KEEPTTL:
            keyspace.release(key)
        put_string(keyspace, key, value, deadline_ms)
    if flags & _GET_OLD:
        return before
    return 1 if flags & _INTEGER else OK


def _parse_pairs(opcode: Opcode, name: str) -> Parser:
    number = int(opcode)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        if len(arguments) % 2 == 0:
            raise CommandError(f"ERR wrong number of arguments for '{name}' command")
        check_keys(arguments[1::2], limits)
        check_value(max(arguments[2::2], key=len), limits)
        return (number, *arguments[1:])

    return parse


def mset(keyspace: Keyspace, command: Command) -> object:
    """Execute MSET. Operands: key, value, key, value, ..."""
    keys = command[1::2]
    if keyspace.has_due():
        for key in keys:
            keyspace.find_for_write(key)
    revision: Shared = keyspace.revision + 1
    for key, value in zip(keys, command[2::2], strict=True):
        if keyspace.leases.bound:
            keyspace.release(key)
        keyspace.put(key, value, 0, revision)
    keyspace.revision = revision
    return OK


def msetnx(keyspace: Keyspace, command: Command) -> object:
    """Execute MSETNX. Operands: key, value, key, value, ..."""
    for key in command[1::2]:
        if keyspace.find_for_write(key) is not None:
            return 0
    mset(keyspace, command)
    return 1


def parse_msetex(arguments: list[bytes], limits: Limits) -> Command:
    """MSETEX numkeys key value ... [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]"""
    count = parse_integer(arguments[1])
    if count is None or not 0 < count < 2**31:
        raise CommandError("ERR invalid numkeys value")
    position = 2 + 2 * count
    if position > len(arguments):
        raise CommandError("ERR wrong number of key-value pairs")
    pairs = arguments[2:position]
    check_keys(pairs[::2], limits)
    check_value(max(pairs[1::2], key=len), limits)
    flags = 0
    expiry_option = expiry_text = b""
    while position < len(arguments):
        option = arguments[position].upper()
        if option == b"NX" and not flags & _XX:
            flags |= _NX
        elif option == b"XX" and not flags & _NX:
            flags |= _XX
        elif option == b"KEEPTTL" and not expiry_option:
            flags |= _KEEPTTL
        elif takes_expiry(option, expiry_option, arguments, position) and not flags & _KEEPTTL:
            expiry_option, expiry_text = option, arguments[position + 1]
            position += 1
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    expiry = positive_expiry(expiry_option, expiry_text, b"msetex") if expiry_option else NO_EXPIRY
    return (int(Opcode.MSETEX), flags, *expiry, *pairs)


def msetex(keyspace: Keyspace, command: Command) -> object:
    """Execute MSETEX.

    Operands: SetFlag bits, TTL in ms or nil, deadline in ms or nil, key, value, key, value, ...
    """
    _, flags, ttl_ms, deadline_ms, *pairs = command
    if ttl_ms is not None:
        deadline_ms = deadline_after(keyspace, ttl_ms, b"msetex")
    elif deadline_ms is not None:
        deadline_ms = to_log_time(deadline_ms, keyspace.wall_offset_ms)
    values = dict(zip(pairs[::2], pairs[1::2], strict=True))
    found = {key: entry for key in values if (entry := keyspace.find_for_write(key)) is not None}
    if (flags & _NX and found) or (flags & _XX and len(found) < len(values)):
        return 0
    revision: Shared = keyspace.revision + 1
    if deadline_ms is not None and deadline_ms <= keyspace.log_time_ms:
        # The new values would expire immediately.
        for key in found:
            keyspace.remove(key)
        if found:
            keyspace.revision = revision
        return 1
    for key, value in values.items():
        if flags & _KEEPTTL and key in found:
            keyspace.put(key, value, own_deadline(found[key]), revision)
        else:
            keyspace.release(key)
            keyspace.put(key, value, deadline_ms or 0, revision)
    keyspace.revision = revision
    return 1


def parse_getset(arguments: list[bytes], limits: Limits) -> Command:
    """GETSET key value"""
    _, key, value = arguments
    check_key(key, limits)
    check_value(value, limits)
    return (int(Opcode.GETSET), key, value)


def getset(keyspace: Keyspace, command: Command) -> object:
    """Execute GETSET. Operands: key, value."""
    _, key, value = command
    before = string_of(keyspace.find_for_write(key))
    keyspace.release(key)
    put_string(keyspace, key, value, 0)
    return before


def getdel(keyspace: Keyspace, command: Command) -> object:
    """Execute GETDEL. Operands: key."""
    key = command[1]
    before = string_of(keyspace.find_for_write(key))
    if before is not None:
        _remove(keyspace, key)
    return before


def parse_getex(arguments: list[bytes], limits: Limits) -> Command:
    """GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]; without options it is a GET."""
    key = arguments[1]
    check_key(key, limits)
    if len(arguments) == 2:
        return (_GET, key)
    flags = 0
    expiry_option = expiry_text = b""
    position = 2
    while position < len(arguments):
        option = arguments[position].upper()
        if option == b"PERSIST" and not expiry_option:
            flags |= GetexFlag.PERSIST
        elif not flags and takes_expiry(option, expiry_option, arguments, position):
            expiry_option, expiry_text = option, arguments[position + 1]
            position += 1
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    if not expiry_option:
        return (_GETEX, key, int(flags), *NO_EXPIRY, None)
    try:
        expiry = positive_expiry(expiry_option, expiry_text, b"getex")
    except CommandError as error:
        # Redis validates the time only if the key exists.
        return (_GETEX, key, 0, *NO_EXPIRY, error.message.encode())
    return (_GETEX, key, 0, *expiry, None)


def getex(keyspace: Keyspace, command: Command) -> object:
    """Execute GETEX.

    Operands: key, GetexFlag bits, TTL in ms or nil, deadline in ms or nil, error text or nil.

    The error text reports an invalid time, and is raised only if the key exists.
    """
    _, key, flags, ttl_ms, deadline_ms, error_text = command
    entry = keyspace.find_for_write(key)
    value = string_of(entry)
    if entry is None or value is None:
        return None
    if error_text is not None:
        raise CommandError(error_text.decode())
    if ttl_ms is not None:
        deadline_ms = deadline_after(keyspace, ttl_ms, b"getex")
    elif flags & GetexFlag.PERSIST:
        deadline_ms = 0
    elif deadline_ms is not None:
        deadline_ms = to_log_time(deadline_ms, keyspace.wall_offset_ms)
    if deadline_ms is None or deadline_ms == entry[DEADLINE]:
        return value
    if 0 < deadline_ms <= keyspace.log_time_ms:
        _remove(keyspace, key)
    else:
        put_string(keyspace, key, entry[VALUE], deadline_ms, UNCHANGED)
    return value


def set_if(keyspace: Keyspace, command: Command) -> object:
    """Execute a SET with IFEQ or IFNE.

    Operands: ValueCondition, value to compare with, then the operands of SET_WITH.
    """
    _, condition, compared, *rest = command
    before = string_of(keyspace.find_for_write(rest[0]))
    if not meets(before, condition, compared):
        return before if rest[2] & _GET_OLD else None
    return set_with(keyspace, (command[0], *rest))


def meets(value: bytes | None, condition: int, compared: bytes | None) -> bool:
    """Whether `value` (None for a missing key) satisfies an IFEQ or IFNE condition."""
    if condition == ValueCondition.ALWAYS:
        return True
    return (value == compared) == (condition == ValueCondition.EQUAL)


def parse_delex(arguments: list[bytes], limits: Limits) -> Command:
    """DELEX key [IFEQ value | IFNE value]"""
    key = arguments[1]
    check_key(key, limits)
    if len(arguments) == 2:
        return (int(Opcode.DELEX), key, int(ValueCondition.ALWAYS), None)
    option = arguments[2].upper()
    if len(arguments) != 4 or option not in _CONDITIONS:
        raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.DELEX), key, *_condition(option, arguments[3:], limits))


def parse_delifeq(arguments: list[bytes], limits: Limits) -> Command:
    """DELIFEQ key value"""
    name, key, value = arguments
    return parse_delex([name, key, b"IFEQ", value], limits)


def delex(keyspace: Keyspace, command: Command) -> object:
    """Execute DELEX. Operands: key, ValueCondition, value to compare with or nil."""
    _, key, condition, compared = command
    entry = keyspace.find_for_write(key)
    if entry is None:
        return 0
    if condition != ValueCondition.ALWAYS and not meets(string_of(entry), condition, compared):
        return 0
    _remove(keyspace, key)
    return 1


def strlen(keyspace: Keyspace, command: Command) -> object:
    """Execute STRLEN. Operands: key."""
    return len(stored_string(keyspace.find(command[1])))


def parse_append(arguments: list[bytes], limits: Limits) -> Command:
    """APPEND key value"""
    _, key, tail = arguments
    check_key(key, limits)
    check_value(tail, limits)
    return (int(Opcode.APPEND), key, tail, limits.value_bytes_max)


def parse_lcs(arguments: list[bytes], limits: Limits) -> Command:
    """LCS key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]"""
    keys = arguments[1:3]
    check_keys(keys, limits)
    given: set[bytes] = set()
    min_length = 0
    try:
        remaining = iter(arguments[3:])
        for option in map(bytes.upper, remaining):
            size = next(remaining, None) if option == b"MINMATCHLEN" else None
            if size is not None:
                min_length = integer_argument(size)
            elif option not in (b"LEN", b"IDX", b"WITHMATCHLEN"):
                raise CommandError(SYNTAX_ERROR)
            given.add(option)
        if {b"LEN", b"IDX"} <= given:
            raise CommandError(LENGTH_OR_RANGES)
    except CommandError as error:
        # Redis validates the options only if the keys hold strings.
        return (int(Opcode.LCS), *keys, 0, 0, 0, 0, error.message.encode())
    flags = [int(option in given) for option in (b"LEN", b"IDX", b"WITHMATCHLEN")]
    return (int(Opcode.LCS), *keys, *flags, max(min_length, 0), None)


def lcs(keyspace: Keyspace, command: Command) -> object:
    """Execute LCS.

    Operands: first key, second key, the flags LEN, IDX and WITHMATCHLEN (each 0 or 1), MINMATCHLEN,
    error text or nil.
    """
    _, first_key, second_key, wants_length, wants_ranges, with_lengths, min_length, error_text = (
        command
    )
    try:
        first, second = [string_of(keyspace.find(key)) or b"" for key in (first_key, second_key)]
    except CommandError:
        raise CommandError(NOT_TWO_STRINGS) from None
    if error_text is not None:
        raise CommandError(error_text.decode())
    if wants_length:
        return common_length(first, second)
    pieces = common_pieces(first, second)
    if not wants_ranges:
        return b"".join(first[start : start + size] for start, _, size in reversed(pieces))
    matches = [
        [[start, start + size - 1], [other, other + size - 1], *([size] if with_lengths else [])]
        for start, other, size in pieces
        if size >= min_length
    ]
    return Pairs((b"matches", matches, b"len", sum(size for _, _, size in pieces)))


def append(keyspace: Keyspace, command: Command) -> object:
    """Execute APPEND. Operands: key, suffix, maximum length of the value."""
    _, key, tail, bytes_max = command
    entry = keyspace.find_for_write(key)
    if entry is None:
        put_string(keyspace, key, tail, 0)
        return len(tail)
    before = stored_string(entry)
    length = len(before)
    if not tail:
        return length
    if length + len(tail) > bytes_max:
        raise CommandError(STRING_TOO_LONG)
    put_string(keyspace, key, overwritten(before, length, tail), entry[DEADLINE], (length,))
    return length + len(tail)


def parse_getrange(arguments: list[bytes], limits: Limits) -> Command:
    """GETRANGE key start end"""
    _, key, first, last = arguments
    check_key(key, limits)
    return (int(Opcode.GETRANGE), key, integer_argument(first), integer_argument(last))


def getrange(keyspace: Keyspace, command: Command) -> object:
    """Execute GETRANGE.

    Operands: key, first offset, last offset. Negative offsets count from the end.
    """
    _, key, first, last = command
    value = stored_string(keyspace.find(key))
    size = len(value)
    if first < 0 and last < 0 and first > last:
        return b""
    first = max(first + size, 0) if first < 0 else first
    last = max(last + size, 0) if last < 0 else last
    length = min(last + 1, size) - first
    if 0 < length < size:
        copied = keyspace.batch.copied_bytes
        if copied and copied + length > COPIED_BYTES_MAX:
            raise CommandError(TOO_MUCH_COPIED)
        keyspace.batch.copied_bytes = copied + length
    return value[first : last + 1]


def parse_setrange(arguments: list[bytes], limits: Limits) -> Command:
    """SETRANGE key offset value"""
    _, key, offset, piece = arguments
    check_key(key, limits)
    position = integer_argument(offset)
    if position < 0:
        raise CommandError(OFFSET_ERROR)
    return (int(Opcode.SETRANGE), key, position, piece, limits.value_bytes_max)


def setrange(keyspace: Keyspace, command: Command) -> object:
    """Execute SETRANGE. Operands: key, offset, bytes to write, maximum length of the value."""
    _, key, position, piece, bytes_max = command
    entry = keyspace.find_for_write(key)
    before = stored_string(entry)
    if not piece:
        return len(before)
    end = position + len(piece)
    if end > bytes_max:
        raise CommandError(STRING_TOO_LONG)
    value = overwritten(before, position, piece)
    replaces_most = 2 * (min(end, len(before)) - position) > len(before)
    edit = None if replaces_most else inverse_edit(before, [(position, end)])
    put_string(keyspace, key, value, 0 if entry is None else entry[DEADLINE], edit)
    return len(value)


def put_string(
    keyspace: Keyspace, key: bytes, value: String, deadline_ms: int, edit: Edit | None = None
) -> None:
    """Store a string under a new revision. Must be the command's only change.

    A command that changes only a part passes the `edit` that `long_string.reverted` takes.
    """
    revision = keyspace.revision + 1
    keyspace.put(key, value, deadline_ms, revision, edit=edit)
    keyspace.revision = revision


def _remove(keyspace: Keyspace, key: bytes) -> None:
    """Remove a key under a new revision. Must be the command's only change."""
    keyspace.remove(key)
    keyspace.revision += 1


def set_events(position: int) -> EventRule:
    """Return the keyspace event rule for a SET variant whose key is at index `position`."""

    def describe(command: Command, _result: Any, effects: list[Effect]) -> Events:
        (effect,) = effects
        if effect.is_written and effect.after is None:
            yield "g", b"del", effect.key
        elif effect.is_written:
            yield from key_events(effect, "$", b"set")
            if command[position + 3 : position + 5] != (None, None):
                yield "g", b"expire", effect.key

    return describe


def _mset_events(_command: Command, _result: Any, effects: list[Effect]) -> Events:
    seen: set[bytes] = set()
    for effect in effects:
        if effect.key in seen:
            yield "$", b"set", effect.key
        elif effect.is_written:
            seen.add(effect.key)
            yield from key_events(effect, "$", b"set")


def _msetex_events(command: Command, result: Any, effects: list[Effect]) -> Events:
    if effects[0].after is None:
        yield from deletion_events(command, result, effects)
        return
    _, _, ttl_ms, deadline_ms = command[:4]
    for event_class, name, key in _mset_events(command, result, effects):
        if name == b"set" and (ttl_ms or deadline_ms):
            yield "g", b"expire", key
        yield event_class, name, key


def _getex_events(command: Command, _result: Any, effects: list[Effect]) -> Events:
    return deadline_events(effects[0], is_set=command[3:5] != (None, None))


OPERATIONS: Final = {
    Opcode.SET: Operation(set_plain, ONE_KEY, Cost.PLAIN, emits("$", b"set")),
    Opcode.SET_WITH: Operation(set_with, ONE_KEY, Cost.SMALL, set_events(1)),
    Opcode.GET: Operation(get, ONE_KEY, Cost.SMALL),
    Opcode.MGET: Operation(mget, ALL_KEYS, Cost.SMALL),
    Opcode.MSET: Operation(mset, Keys(1, -1, 2), Cost.PLAIN, _mset_events),
    Opcode.MSETNX: Operation(msetnx, Keys(1, -1, 2), Cost.PLAIN, _mset_events),
    Opcode.MSETEX: Operation(msetex, Keys(4, -1, 2), Cost.PLAIN, _msetex_events),
    Opcode.GETSET: Operation(getset, ONE_KEY, Cost.SMALL, emits("$", b"set")),
    Opcode.GETDEL: Operation(getdel, ONE_KEY, Cost.SMALL, deletion_events),
    Opcode.GETEX: Operation(getex, ONE_KEY, Cost.SMALL, _getex_events),
    Opcode.STRLEN: Operation(strlen, ONE_KEY, Cost.SMALL),
    Opcode.LCS: Operation(lcs, TWO_KEYS),
    Opcode.APPEND: Operation(append, ONE_KEY, Cost.LINEAR, always_emits("$", b"append")),
    Opcode.GETRANGE: Operation(getrange, ONE_KEY, Cost.LINEAR),
    Opcode.SETRANGE: Operation(setrange, ONE_KEY, events=emits("$", b"setrange")),
    Opcode.SET_IF: Operation(set_if, Keys(3, 3), Cost.LINEAR, set_events(3)),
    Opcode.DELEX: Operation(delex, ONE_KEY, Cost.LINEAR, deletion_events),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"SET": parse_set,
    b"SETNX": parse_setnx,
    b"SETEX": _parse_set_with_ttl(b"EX", b"setex"),
    b"PSETEX": _parse_set_with_ttl(b"PX", b"psetex"),
    b"GET": parse_key(Opcode.GET),
    b"MGET": parse_keys(Opcode.MGET),
    b"MSET": _parse_pairs(Opcode.MSET, "mset"),
    b"MSETNX": _parse_pairs(Opcode.MSETNX, "msetnx"),
    b"MSETEX": parse_msetex,
    b"GETSET": parse_getset,
    b"GETDEL": parse_key(Opcode.GETDEL),
    b"DELEX": parse_delex,
    b"DELIFEQ": parse_delifeq,
    b"GETEX": parse_getex,
    b"STRLEN": parse_key(Opcode.STRLEN),
    b"LCS": parse_lcs,
    b"APPEND": parse_append,
    b"GETRANGE": parse_getrange,
    b"SUBSTR": parse_getrange,
    b"SETRANGE": parse_setrange,
}
