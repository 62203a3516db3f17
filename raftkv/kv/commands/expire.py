"""Key expiration commands (EXPIRE, TTL, PERSIST, ...).

Only log time is used: a key is expired, for every command on every node, exactly when its deadline
is at or before the log time of the batch. Absolute times in operands and results are wall times.
"""

from __future__ import annotations

from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import INT64_MAX, INT64_MIN
from raftkv.kv.catalog.arguments import (
    Parser,
    check_key,
    expire_time_error,
    integer_argument,
    parse_key,
)
from raftkv.kv.catalog.opcodes import Command, ExpireFlag, Extension, Opcode
from raftkv.kv.commands.events import Effect, Events, deadline_events, emits
from raftkv.kv.commands.operation import ONE_KEY, Cost, Operation
from raftkv.kv.commands.strings import deadline_after, string_of
from raftkv.kv.state.entries import DEADLINE, VALUE, Entry, own_deadline, with_deadline
from raftkv.kv.state.history.edits import UNCHANGED
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.wall_time import FAR_MS, to_log_time, to_wall_time

EXPIRE_NX_CONFLICT: Final = "ERR NX and XX, GT or LT options at the same time are not compatible"
EXPIRE_GT_CONFLICT: Final = "ERR GT and LT options at the same time are not compatible"

NO_KEY: Final = -2
NO_DEADLINE: Final = -1


def _parse_expire(name: bytes, *, unit_ms: int, absolute: bool) -> Parser:
    """Return a parser for EXPIRE, PEXPIRE, EXPIREAT or PEXPIREAT.

    Source: expireGenericCommand() of Redis 7.
    """

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        check_key(arguments[1], limits)
        flags = _expire_flags(arguments[3:])
        time = integer_argument(arguments[2])
        time_ms = time * unit_ms
        if not INT64_MIN <= time_ms <= INT64_MAX:
            raise expire_time_error(name)
        ttl_ms, deadline_ms = (None, time_ms) if absolute else (time_ms, None)
        return (int(Opcode.EXPIRE), arguments[1], ttl_ms, deadline_ms, flags, name)

    return parse


def _expire_flags(options: list[bytes]) -> int:
    """Parse NX, XX, GT and LT into `ExpireFlag` bits."""
    if not options:
        return 0
    flags = ExpireFlag(0)
    for option in options:
        try:
            flags |= ExpireFlag[option.upper().decode()]
        except KeyError, UnicodeDecodeError:
            text = option.split(b"\0", 1)[0].decode(errors="surrogateescape")
            raise CommandError(f"ERR Unsupported option {text}") from None
    others = ExpireFlag.XX | ExpireFlag.GT | ExpireFlag.LT
    if flags & ExpireFlag.NX and flags & others:
        raise CommandError(EXPIRE_NX_CONFLICT)
    if flags & ExpireFlag.GT and flags & ExpireFlag.LT:
        raise CommandError(EXPIRE_GT_CONFLICT)
    return int(flags)


def expire(keyspace: Keyspace, command: Command) -> object:
    """Execute EXPIRE or one of its variants.

    Operands: key, TTL in ms or nil, deadline in ms or nil, ExpireFlag bits, command name.
    """
    _, key, ttl_ms, deadline_ms, flags, name = command
    if ttl_ms is not None:
        deadline_ms = deadline_after(keyspace, ttl_ms, name)
    else:
        deadline_ms = to_log_time(deadline_ms, keyspace.wall_offset_ms)
    entry = keyspace.find_for_write(key)
    if entry is None:
        return 0
    current_ms = own_deadline(entry)
    if flags and not is_allowed(flags, current_ms, deadline_ms):
        return 0
    revision = keyspace.revision + 1
    # Check this first: a requested deadline of 0 is in the past, but a stored 0 means no deadline.
    if deadline_ms <= keyspace.log_time_ms:
        keyspace.remove(key)
    elif deadline_ms == current_ms:
        return 1
    else:
        value, deadline_ms = with_deadline(entry[VALUE], deadline_ms)
        keyspace.put(key, value, deadline_ms, revision, shares=True, edit=UNCHANGED)
    keyspace.revision = revision
    return 1


def is_allowed(flags: int, current_ms: int, deadline_ms: int) -> bool:
    """Whether NX, XX, GT and LT allow `deadline_ms` to replace the current deadline (0: none)."""
    if flags & ExpireFlag.NX and current_ms:
        return False
    if flags & ExpireFlag.XX and not current_ms:
        return False
    # A key without a deadline is treated as having an infinite one.
    if flags & ExpireFlag.GT and (not current_ms or deadline_ms <= current_ms):
        return False
    return not (flags & ExpireFlag.LT and current_ms and deadline_ms >= current_ms)


def expire_if(keyspace: Keyspace, command: Command) -> object:
    """Change a key's TTL if it holds the given value.

    Operands: key, value to compare with, TTL in ms, Extension.
    """
    _, key, compared, ttl_ms, extension = command
    entry = keyspace.find_for_write(key)
    if entry is None or string_of(entry) != compared:
        return 0
    if extension != Extension.REPLACE and not entry[DEADLINE]:
        return 0
    if extension == Extension.ADD:
        ttl_ms += _left_ms(keyspace, entry[DEADLINE], keyspace.log_time_ms)
    deadline_ms = deadline_after(keyspace, ttl_ms, b"pexpire")
    revision = keyspace.revision + 1
    if deadline_ms <= keyspace.log_time_ms:
        keyspace.remove(key)
    else:
        keyspace.put(key, entry[VALUE], deadline_ms, revision, edit=UNCHANGED)
    keyspace.revision = revision
    return 1


def persist(keyspace: Keyspace, command: Command) -> object:
    """Execute PERSIST. Operands: key."""
    key = command[1]
    entry = keyspace.find_for_write(key)
    if entry is None or not own_deadline(entry):
        return 0
    revision = keyspace.revision + 1
    keyspace.put(key, *with_deadline(entry[VALUE], 0), revision, shares=True, edit=UNCHANGED)
    keyspace.revision = revision
    return 1


def _left_ms(keyspace: Keyspace, deadline_ms: int, now_ms: int) -> int:
    """Return the time from a log time to a deadline, which is in wall time if it is far ahead."""
    return deadline_ms - now_ms - (0 if deadline_ms < FAR_MS else keyspace.wall_offset_ms)


def _deadline_of(entry: Entry | None) -> int:
    """Return the key's deadline, `NO_KEY` or `NO_DEADLINE`."""
    if entry is None:
        return NO_KEY
    return (entry[DEADLINE] and own_deadline(entry)) or NO_DEADLINE


def ttl(keyspace: Keyspace, command: Command) -> object:
    """Execute TTL. Operands: key."""
    deadline_ms = _deadline_of(keyspace.inspect(command[1]))
    if deadline_ms < 0:
        return deadline_ms
    # Redis rounds to the nearest second.
    return (_left_ms(keyspace, deadline_ms, keyspace.read_time_ms) + 500) // 1000


def pttl(keyspace: Keyspace, command: Command) -> object:
    """Execute PTTL. Operands: key."""
    deadline_ms = _deadline_of(keyspace.inspect(command[1]))
    if deadline_ms < 0:
        return deadline_ms
    return _left_ms(keyspace, deadline_ms, keyspace.read_time_ms)


def expiretime(keyspace: Keyspace, command: Command) -> object:
    """Execute EXPIRETIME. Operands: key."""
    deadline_ms = _deadline_of(keyspace.inspect(command[1]))
    if deadline_ms < 0:
        return deadline_ms
    return (to_wall_time(deadline_ms, keyspace.wall_offset_ms) + 500) // 1000


def pexpiretime(keyspace: Keyspace, command: Command) -> object:
    """Execute PEXPIRETIME. Operands: key."""
    return to_wall_time(_deadline_of(keyspace.inspect(command[1])), keyspace.wall_offset_ms)


def _expire_events(_command: Command, result: Any, effects: list[Effect]) -> Events:
    return deadline_events(effects[0], is_set=result == 1)


OPERATIONS: Final = {
    Opcode.EXPIRE: Operation(expire, ONE_KEY, Cost.PLAIN, _expire_events),
    Opcode.EXPIRE_IF: Operation(expire_if, ONE_KEY, events=_expire_events),
    Opcode.PERSIST: Operation(persist, ONE_KEY, Cost.PLAIN, emits("g", b"persist")),
    Opcode.TTL: Operation(ttl, ONE_KEY, Cost.SMALL),
    Opcode.PTTL: Operation(pttl, ONE_KEY, Cost.SMALL),
    Opcode.EXPIRETIME: Operation(expiretime, ONE_KEY, Cost.SMALL),
    Opcode.PEXPIRETIME: Operation(pexpiretime, ONE_KEY, Cost.SMALL),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"EXPIRE": _parse_expire(b"expire", unit_ms=1000, absolute=False),
    b"PEXPIRE": _parse_expire(b"pexpire", unit_ms=1, absolute=False),
    b"EXPIREAT": _parse_expire(b"expireat", unit_ms=1000, absolute=True),
    b"PEXPIREAT": _parse_expire(b"pexpireat", unit_ms=1, absolute=True),
    b"PERSIST": parse_key(Opcode.PERSIST),
    b"TTL": parse_key(Opcode.TTL),
    b"PTTL": parse_key(Opcode.PTTL),
    b"EXPIRETIME": parse_key(Opcode.EXPIRETIME),
    b"PEXPIRETIME": parse_key(Opcode.PEXPIRETIME),
}
