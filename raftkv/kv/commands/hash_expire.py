"""Hash field expiration commands (HEXPIRE, HTTL, ...), with the semantics of Redis 7.4 and 8.0.

`hash_value` describes how other commands treat expired fields.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.interruptible import dict_from_keys, dict_from_pairs
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import (
    NO_EXPIRY,
    Expiry,
    Parser,
    check_key,
    check_values,
    expire_time_error,
    integer_argument,
)
from raftkv.kv.catalog.opcodes import Command, ExpireFlag, FieldFlag, Opcode
from raftkv.kv.commands.events import Effect, Events, emits, key_events, size_of
from raftkv.kv.commands.expire import is_allowed
from raftkv.kv.commands.hash_value import Hash, change_expiring, joined, with_times
from raftkv.kv.commands.hashes import hash_of
from raftkv.kv.commands.operation import ONE_KEY, Operation
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.history.edits import UNCHANGED, Edit
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.wall_time import to_log_time, to_wall_time

# Source: t_hash.c of Redis 7.4 and 8.0.
NO_FIELDS: Final = "ERR Mandatory argument FIELDS is missing or not at the right position"
BAD_COUNT: Final = "ERR Number of fields must be a positive integer"
BAD_COUNT_OF_HEXPIRE: Final = "ERR Parameter `numFields` should be greater than 0"
BAD_COUNT_OF_HSETEX: Final = "ERR invalid number of fields"
OTHER_COUNT: Final = "ERR The `numfields` parameter must match the number of arguments"
NEGATIVE_TIME: Final = "ERR invalid expire time, must be >= 0"
NO_TIME: Final = "ERR missing expire time"
TWO_CONDITIONS: Final = "ERR Only one of FXX or FNX arguments can be specified"
TWO_TIMES: Final = "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
# Limit: the same as in Redis.
DEADLINE_MAX_MS: Final = (1 << 46) - 1

NO_FIELD: Final = -2
NO_DEADLINE: Final = -1
REFUSED: Final = 0
DONE: Final = 1
DELETED: Final = 2

# In a map of new deadlines: delete the field now.
_DELETE: Final = -1
_UNITS_MS: Final = {b"EX": 1000, b"PX": 1, b"EXAT": 1000, b"PXAT": 1}
_OPTIONS: Final = frozenset(b"EX PX EXAT PXAT KEEPTTL PERSIST FNX FXX NX XX GT LT".split())
# As in `FNX EX 10`.
_OPTION_WORDS_MAX: Final = 3


# ---------------------------------------------------------------- requests


def with_options_first(request: list[bytes]) -> list[bytes]:
    """Move the options that follow the fields of a request, as Redis 8.8 allows, before FIELDS."""
    head = [word.upper() for word in request[2 : 3 + _OPTION_WORDS_MAX]]
    if b"FIELDS" not in head:
        return request
    start = 2 + head.index(b"FIELDS")
    count = parse_integer(request[start + 1]) if start + 1 < len(request) else None
    if count is None or not 0 < count < len(request):
        return request
    end = start + 2 + count * (2 if request[0].upper() == b"HSETEX" else 1)
    if not 0 < len(request) - end <= _OPTION_WORDS_MAX:
        return request
    options = [word.upper() for word in request[end:]]
    if options[0] not in _OPTIONS or b"FIELDS" in options:
        return request
    return request[:start] + request[end:] + request[start:end]


def _expiry(text: bytes, unit_ms: int, *, absolute: bool, name: bytes) -> Expiry:
    """Parse a TTL or a timestamp. The handler rechecks a TTL's range against the present."""
    time = integer_argument(text)
    if time < 0:
        raise CommandError(NEGATIVE_TIME)
    time_ms = time * unit_ms
    if time_ms > DEADLINE_MAX_MS:
        raise expire_time_error(name)
    return Expiry(None, time_ms) if absolute else Expiry(time_ms, None)


def _fields(args: list[bytes], limits: Limits, bad_count: str = BAD_COUNT) -> list[bytes]:
    """Parse `FIELDS numfields field ...`, which must end the request."""
    if args[0].upper() != b"FIELDS":
        raise CommandError(NO_FIELDS)
    count = parse_integer(args[1]) if len(args) > 1 else None
    if count is None or count <= 0:
        raise CommandError(bad_count)
    fields = args[2:]
    if count != len(fields):
        raise CommandError(OTHER_COUNT)
    check_values(fields, limits)
    return fields


def _parse_fields(opcode: Opcode) -> Parser:
    """Return a parser for `key FIELDS numfields field ...`."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        return (int(opcode), arguments[1], *_fields(arguments[2:], limits))

    return parse


def _parse_hexpire(name: bytes, *, unit_ms: int, absolute: bool) -> Parser:
    def parse(arguments: list[bytes], limits: Limits) -> Command:
        _, key, time, *args = with_options_first(arguments)
        check_key(key, limits)
        expiry = _expiry(time, unit_ms, absolute=absolute, name=name)
        flags = ExpireFlag(0)
        condition = args[0].upper()
        if condition in (b"NX", b"XX", b"GT", b"LT"):
            flags = ExpireFlag[condition.decode()]
            del args[0]
        fields = _fields(args, limits, BAD_COUNT_OF_HEXPIRE)
        return (int(Opcode.HEXPIRE), key, *expiry, int(flags), name, *fields)

    return parse


def parse_hgetex(arguments: list[bytes], limits: Limits) -> Command:
    """HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS n field ...

    Without options it is an HMGET.
    """
    _, key, *args = with_options_first(arguments)
    check_key(key, limits)
    option = args[0].upper()
    expiry, flags = NO_EXPIRY, 0
    if option in _UNITS_MS:
        absolute = option.endswith(b"AT")
        expiry = _expiry(args[1], _UNITS_MS[option], absolute=absolute, name=b"hgetex")
        del args[:2]
    elif option == b"PERSIST":
        flags = int(FieldFlag.PERSIST)
        del args[0]
    else:
        return (int(Opcode.HMGET), key, *_fields(args, limits))
    return (int(Opcode.HGETEX), key, flags, *expiry, *_fields(args, limits))


class _Options(NamedTuple):
    """The options before FIELDS in HSETEX."""

    flags: FieldFlag
    expiry: Expiry
    end: int


def _hsetex_options(args: list[bytes]) -> _Options:
    flags, expiry = FieldFlag(0), NO_EXPIRY
    position = 0
    while position < len(args):
        option = args[position].upper()
        if option == b"FIELDS":
            return _Options(flags, expiry, position)
        if option in (b"FNX", b"FXX"):
            if flags & (FieldFlag.FNX | FieldFlag.FXX):
                raise CommandError(TWO_CONDITIONS)
            flags |= FieldFlag[option.decode()]
        elif option in _UNITS_MS or option == b"KEEPTTL":
            if flags & FieldFlag.KEEPTTL or expiry != NO_EXPIRY:
                raise CommandError(TWO_TIMES)
            if option == b"KEEPTTL":
                flags |= FieldFlag.KEEPTTL
            else:
                position += 1
                if position == len(args):
                    raise CommandError(NO_TIME)
                absolute, unit_ms = option.endswith(b"AT"), _UNITS_MS[option]
                expiry = _expiry(args[position], unit_ms, absolute=absolute, name=b"hsetex")
        else:
            text = args[position].split(b"\0", 1)[0].decode(errors="surrogateescape")
            raise CommandError(f"ERR unknown argument: {text}")
        position += 1
    raise CommandError(NO_FIELDS)


def parse_hsetex(arguments: list[bytes], limits: Limits) -> Command:
    """HSETEX key [FNX|FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS n field value ..."""
    _, key, *args = with_options_first(arguments)
    check_key(key, limits)
    flags, expiry, end = _hsetex_options(args)
    pairs = args[end + 2 :]
    count = parse_integer(args[end + 1]) if pairs[1:] else 1
    if count is None or count <= 0:
        raise CommandError(BAD_COUNT_OF_HSETEX)
    if len(pairs) != 2 * count:
        raise CommandError("ERR wrong number of arguments for 'hsetex' command")
    check_values(pairs, limits)
    return (int(Opcode.HSETEX), key, int(flags), *expiry, *pairs)


# ---------------------------------------------------------------- writing


def _deadline(keyspace: Keyspace, ttl_ms: int | None, deadline_ms: int | None, name: bytes) -> int:
    """Return the requested deadline in log time, or `_DELETE` if it is not in the future.

    Raises:
        CommandError: The deadline exceeds `DEADLINE_MAX_MS`.
    """
    now_ms, offset_ms = keyspace.log_time_ms, keyspace.wall_offset_ms
    if ttl_ms is not None:
        if ttl_ms > DEADLINE_MAX_MS - to_wall_time(now_ms, offset_ms):
            raise expire_time_error(name)
        deadline_ms = now_ms + ttl_ms
    elif deadline_ms is not None:
        deadline_ms = to_log_time(deadline_ms, offset_ms)
    return deadline_ms if deadline_ms is not None and deadline_ms > now_ms else _DELETE


def _store(
    keyspace: Keyspace,
    key: bytes,
    entry: Entry | None,
    value: Hash,
    deadlines: dict[bytes, int],
    edit: Edit | None = UNCHANGED,
) -> None:
    """Store a hash with new `deadlines` for existing fields; `_DELETE` deletes a field.

    `edit` leads from `value` back to the value in `entry`.
    """
    gone = [field for field, deadline_ms in deadlines.items() if deadline_ms == _DELETE]
    if gone:
        value, removal = value.without({field: value.get(field) or b"" for field in gone})
        edit = joined(edit, removal)
        deadlines = {field: one for field, one in deadlines.items() if one != _DELETE}
    value, last = with_times(value, deadlines)
    change_expiring(keyspace, key, entry, value, edit=joined(edit, last))


def hexpire(keyspace: Keyspace, command: Command) -> object:
    """Set the deadline of some fields.

    Operands: key, TTL in ms or nil, deadline in ms or nil, ExpireFlag bits, command name, fields.
    """
    _, key, ttl_ms, deadline_ms, flags, name, *fields = command
    wanted_ms = _deadline(keyspace, ttl_ms, deadline_ms, name)
    entry = keyspace.find_for_write(key)
    value = hash_of(keyspace, entry)
    new: dict[bytes, int] = {}
    results = []
    for field in fields:
        current_ms = new.get(field, value.deadline_of(field))
        if current_ms == _DELETE or value.get(field) is None:
            results.append(NO_FIELD)
        elif flags and not is_allowed(flags, current_ms, wanted_ms):
            results.append(REFUSED)
        else:
            if wanted_ms != current_ms:
                new[field] = wanted_ms
            results.append(DELETED if wanted_ms == _DELETE else DONE)
    if new:
        _store(keyspace, key, entry, value, new)
    return results


def hpersist(keyspace: Keyspace, command: Command) -> object:
    """Execute HPERSIST. Operands: key, field, ..."""
    _, key, *fields = command
    entry = keyspace.find_for_write(key)
    value = hash_of(keyspace, entry)
    new: dict[bytes, int] = {}
    results = []
    for field in fields:
        if value.get(field) is None:
            results.append(NO_FIELD)
        elif field in new or not value.deadline_of(field):
            results.append(NO_DEADLINE)
        else:
            new[field] = 0
            results.append(DONE)
    if new:
        _store(keyspace, key, entry, value, new)
    return results


def hgetex(keyspace: Keyspace, command: Command) -> object:
    """Execute HGETEX.

    Operands: key, FieldFlag bits, TTL in ms or nil, deadline in ms or nil, fields.
    """
    _, key, flags, ttl_ms, deadline_ms, *fields = command
    is_kept = flags & FieldFlag.PERSIST
    wanted_ms = 0 if is_kept else _deadline(keyspace, ttl_ms, deadline_ms, b"hgetex")
    entry = keyspace.find_for_write(key)
    value = hash_of(keyspace, entry)
    found = [value.get(field) for field in fields]
    new = {
        field: wanted_ms
        for field, text in zip(fields, found, strict=True)
        if text is not None and value.deadline_of(field) != wanted_ms
    }
    if new:
        _store(keyspace, key, entry, value, new)
    if wanted_ms == _DELETE:
        # A field that is named again is already gone.
        return [
            text if new.pop(field, 0) else None for field, text in zip(fields, found, strict=True)
        ]
    return found


def hsetex(keyspace: Keyspace, command: Command) -> object:
    """Execute HSETEX.

    Operands: key, FieldFlag bits, TTL in ms or nil, deadline in ms or nil, field/value pairs.
    """
    _, key, flags, ttl_ms, deadline_ms, *args = command
    has_time = ttl_ms is not None or deadline_ms is not None
    wanted_ms = _deadline(keyspace, ttl_ms, deadline_ms, b"hsetex") if has_time else 0
    entry = keyspace.find_for_write(key)
    before = hash_of(keyspace, entry)
    fields = dict_from_pairs(args[::2], args[1::2])
    if flags & FieldFlag.FNX and any(before.get(field) is not None for field in fields):
        return 0
    if flags & FieldFlag.FXX and any(before.get(field) is None for field in fields):
        return 0
    value, edit = (
        before.updated_keeping_ttl(fields) if flags & FieldFlag.KEEPTTL else before.updated(fields)
    )
    _store(keyspace, key, entry, value, dict_from_keys(fields, wanted_ms) if has_time else {}, edit)
    return 1


def hgetdel(keyspace: Keyspace, command: Command) -> object:
    """Execute HGETDEL. Operands: key, field, ..."""
    _, key, *fields = command
    entry = keyspace.find_for_write(key)
    value = hash_of(keyspace, entry)
    gone: dict[bytes, bytes] = {}
    results: list[bytes | None] = []
    for field in fields:
        text = None if field in gone else value.get(field)
        if text is not None:
            gone[field] = text
        results.append(text)
    if gone:
        smaller, edit = value.without(gone)
        value.change(keyspace, key, entry, smaller, edit=edit)
    return results


# ---------------------------------------------------------------- reading


def _times(keyspace: Keyspace, command: Command, since_ms: int, unit_ms: int) -> list[int]:
    """Return the time from `since_ms` to each field's expiry, rounded up to units of `unit_ms`.

    `since_ms` is a log time, or 0 for the Unix epoch.
    """
    _, key, *fields = command
    offset_ms = keyspace.wall_offset_ms
    since_ms = to_wall_time(since_ms, offset_ms)
    value = hash_of(keyspace, keyspace.find(key))
    results = []
    for field in fields:
        deadline_ms = to_wall_time(value.deadline_of(field), offset_ms)
        if value.get(field) is None:
            results.append(NO_FIELD)
        elif not deadline_ms:
            results.append(NO_DEADLINE)
        else:
            results.append(-((since_ms - deadline_ms) // unit_ms))
    return results


def httl(keyspace: Keyspace, command: Command) -> object:
    """Execute HTTL. Operands: key, field, ..."""
    return _times(keyspace, command, keyspace.read_time_ms, 1000)


def hpttl(keyspace: Keyspace, command: Command) -> object:
    """Execute HPTTL. Operands: key, field, ..."""
    return _times(keyspace, command, keyspace.read_time_ms, 1)


def hexpiretime(keyspace: Keyspace, command: Command) -> object:
    """Execute HEXPIRETIME. Operands: key, field, ..."""
    return _times(keyspace, command, 0, 1000)


def hpexpiretime(keyspace: Keyspace, command: Command) -> object:
    """Execute HPEXPIRETIME. Operands: key, field, ..."""
    return _times(keyspace, command, 0, 1)


def _hexpire_events(_command: Command, result: Any, effects: list[Effect]) -> Events:
    if DELETED in result or DONE in result:
        yield from key_events(effects[0], "h", b"hdel" if DELETED in result else b"hexpire")


def _hgetex_events(command: Command, result: Any, effects: list[Effect]) -> Events:
    (effect,) = effects
    if command[2] & FieldFlag.PERSIST:
        if effect.is_written:
            yield "h", b"hpersist", effect.key
    elif any(value is not None for value in result):
        is_deleted = size_of(effect.after) < size_of(effect.before)
        yield from key_events(effect, "h", b"hdel" if is_deleted else b"hexpire")


def _hsetex_events(command: Command, result: Any, effects: list[Effect]) -> Events:
    (effect,) = effects
    if not result:
        return
    if command[3:5] == (None, None):
        yield from key_events(effect, "h", b"hset")
        return
    is_kept = effect.after is not None and effect.after[VALUE].get(command[5]) is not None
    yield from key_events(effect, "h", b"hset", b"hexpire" if is_kept else b"hdel")


OPERATIONS: Final = {
    Opcode.HEXPIRE: Operation(hexpire, ONE_KEY, events=_hexpire_events),
    Opcode.HPERSIST: Operation(hpersist, ONE_KEY, events=emits("h", b"hpersist")),
    Opcode.HTTL: Operation(httl, ONE_KEY),
    Opcode.HPTTL: Operation(hpttl, ONE_KEY),
    Opcode.HEXPIRETIME: Operation(hexpiretime, ONE_KEY),
    Opcode.HPEXPIRETIME: Operation(hpexpiretime, ONE_KEY),
    Opcode.HGETEX: Operation(hgetex, ONE_KEY, events=_hgetex_events),
    Opcode.HSETEX: Operation(hsetex, ONE_KEY, events=_hsetex_events),
    Opcode.HGETDEL: Operation(hgetdel, ONE_KEY, events=emits("h", b"hdel")),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"HEXPIRE": _parse_hexpire(b"hexpire", unit_ms=1000, absolute=False),
    b"HPEXPIRE": _parse_hexpire(b"hpexpire", unit_ms=1, absolute=False),
    b"HEXPIREAT": _parse_hexpire(b"hexpireat", unit_ms=1000, absolute=True),
    b"HPEXPIREAT": _parse_hexpire(b"hpexpireat", unit_ms=1, absolute=True),
    b"HPERSIST": _parse_fields(Opcode.HPERSIST),
    b"HTTL": _parse_fields(Opcode.HTTL),
    b"HPTTL": _parse_fields(Opcode.HPTTL),
    b"HEXPIRETIME": _parse_fields(Opcode.HEXPIRETIME),
    b"HPEXPIRETIME": _parse_fields(Opcode.HPEXPIRETIME),
    b"HGETEX": parse_hgetex,
    b"HSETEX": parse_hsetex,
    b"HGETDEL": _parse_fields(Opcode.HGETDEL),
}
