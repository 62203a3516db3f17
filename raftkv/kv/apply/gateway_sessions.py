"""Exactly-once execution for the clients of a resuming gateway, from cluster version 5.

These clients know nothing of sessions, so a session must not change what they see. Unlike KV ONCE,
it also keeps reads, and refuses no command for the size of its result: if there is no room for it,
only a repetition gets `RESULT_LOST` instead.

The opcode is ONCE, with a longer session field, so that all code that looks inside ONCE covers
both. The owner is a number that no user has, so no KV command can reach such a session.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.apply import transactions
from raftkv.kv.apply.exactly_once import (
    EXPIRED,
    ONCE_HEAD,
    execute_once,
    execute_wrapped,
    is_empty_attempt,
    opcode_error,
    result_in,
)
from raftkv.kv.apply.returned_pops import origin_of
from raftkv.kv.catalog.opcodes import (
    OK,
    ONCE_OPCODES,
    RESULT_LOST,
    WRITE_OPCODES,
    Command,
    Opcode,
)
from raftkv.kv.catalog.utf8 import utf8_result
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.guard import GUARD, uninterruptible
from raftkv.kv.state.history.history import CHUNK_CHANGES
from raftkv.kv.state.hot_loops import execute_sets
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.sessions import (
    FENCED,
    GATEWAY_OWNER,
    LARGE_RESULTS_BYTES_MAX,
    RESULT_BYTES_MAX,
    SESSION_BYTES_MAX,
    TOTAL_BYTES_MAX,
    WINDOW_NUMBERS_MAX,
    KeptPop,
    OnceSession,
    size_of,
)

# The session id, and whether the command is an attempt of a blocking command.
_FIELD: Final = struct.Struct("<q?")
_FIELD_BYTES: Final = _FIELD.size
_ONCE: Final = int(Opcode.ONCE)
_EXEC: Final = int(Opcode.EXEC)
_SET: Final = int(Opcode.SET)
_SET_FIELDS: Final = ONCE_HEAD + 3
_OK_BYTES: Final = size_of(OK)
# A result of up to this size takes no more room than the error that would replace it.
_ALWAYS_KEPT_BYTES: Final = 64
# Limit: the results of all gateways.
_TOTAL_BYTES_MAX: Final = TOTAL_BYTES_MAX // 2
# Above that, a result may take a 16th of what is left of this reserve. The log does not name a
# gateway's users, so smaller results are preferred instead.
_RESERVE_BYTES: Final = 16 * RESULT_BYTES_MAX
_INSIDE: Final = frozenset(
    opcode
    for opcode in transactions.WRAPPABLE
    if opcode in ONCE_OPCODES or opcode not in WRITE_OPCODES
)


def session_field(session_id: int, *, is_attempt: bool = False) -> bytes:
    return _FIELD.pack(session_id, is_attempt)


def is_from_gateway(command: Command) -> bool:
    return command[0] == _ONCE and type(command[1]) is bytes and len(command[1]) == _FIELD_BYTES


def only_reads(command: Command) -> bool:
    """Whether a command, or each command of a transaction, can be repeated without effect."""
    if command[0] == _EXEC:
        return all(one[0] not in WRITE_OPCODES for one in transactions.commands_inside(command))
    return command[0] not in WRITE_OPCODES


def execute_numbered(keyspace: Keyspace, command: Command) -> object:
    """Execute the wrapped command at most once per session and number.

    An attempt of a blocking command that finds nothing leaves its number unused. So does a read
    whose result finds no room.

    Operands: session id, write number, lowest unfinished write number, opcode, argument, ...
    """
    field = command[1]
    if type(field) is not bytes or len(field) != _FIELD_BYTES:
        return execute_once(keyspace, command)
    GUARD.may_stop = False
    number, inner = command[2], command[ONCE_HEAD:]
    if inner[0] not in _INSIDE:
        raise opcode_error(inner[0])
    session = _advance(keyspace, field, command[3], number)
    if number < session.lowest:
        raise CommandError(EXPIRED)
    kept = session.answers.get(number)
    if kept is not None:
        return result_in(kept[0])
    origin = origin_of(keyspace, inner) if field[-1] else None
    result, size_bytes = execute_wrapped(keyspace, inner, session, number)
    if field[-1] and is_empty_attempt(result):
        return result
    sessions = keyspace.system.sessions
    stored = result
    if size_bytes > _ALWAYS_KEPT_BYTES and not _has_room(keyspace, session, size_bytes):
        if keyspace.rules.keeps_large_results and only_reads(inner):
            return result
        stored = RESULT_LOST
    elif origin is not None:
        sessions.keep(session, number, KeptPop(result, origin), size_bytes)
        return result
    elif size_bytes and result is not OK:
        stored = utf8_result(result)  # As a snapshot will hold it.
    sessions.keep(session, number, stored, size_bytes if stored is result else size_of(stored))
    return result


def _has_room(keyspace: Keyspace, session: OnceSession, size_bytes: int) -> bool:
    total_bytes = keyspace.system.sessions.gateways_bytes(keyspace.rules)
    if size_bytes <= RESULT_BYTES_MAX and session.size_bytes <= SESSION_BYTES_MAX:
        left = _TOTAL_BYTES_MAX + _RESERVE_BYTES - total_bytes
        return total_bytes <= _TOTAL_BYTES_MAX or (
            keyspace.rules.shares_budgets and 16 * size_bytes <= left
        )
    return (
        keyspace.rules.keeps_large_results and total_bytes + size_bytes <= LARGE_RESULTS_BYTES_MAX
    )


def numbered_set_run(keyspace: Keyspace, commands: Sequence[Command], first: int) -> int:
    """Like `hot_loops.set_run`, for the plain SETs of any sessions that have unused numbers."""
    head = commands[first]
    if len(head) != _SET_FIELDS or head[ONCE_HEAD] != _SET or not is_from_gateway(head):
        return first
    return first + execute_sets(keyspace, _new_sets(keyspace, commands, first))


def _new_sets(keyspace: Keyspace, commands: Sequence[Command], first: int) -> Iterator[Command]:
    """Yield each SET without its number, and keep its result when the next is requested.

    Runs do not count written bytes, so every release must put the same commands into them. The
    entry's last command may only continue its own batch, and the limit on a run's length counts
    from the start of a batch.
    """
    sessions, count = keyspace.system.sessions, len(commands)
    batches_end = count - 1 if count - first <= CHUNK_CHANGES else first + 1
    session: OnceSession | None = None
    batch_field, batch_first, expected = b"", 0, 0
    for position in range(first, min(count, first + CHUNK_CHANGES)):
        command = commands[position]
        if len(command) != _SET_FIELDS:
            return
        wrapper, field, number, lowest, opcode, key, value = command
        if wrapper != _ONCE or opcode != _SET:
            return
        if session is None or number != expected or field != batch_field or lowest != batch_first:
            if position >= batches_end or type(field) is not bytes or len(field) != _FIELD_BYTES:
                return
            try:
                session = _advance(keyspace, field, lowest, number)
            except CommandError, TypeError:
                return
            batch_field, batch_first, expected = field, lowest, number
        if expected < session.lowest or number in session.answers:
            return
        yield opcode, key, value
        sessions.keep(session, expected, OK, _OK_BYTES)
        expected += 1


@uninterruptible
def fence(keyspace: Keyspace, command: Command) -> object:
    """Stop all copies of a batch, and return the positions of its commands that were executed.

    Operands: session, first number, count. With a count of 0, it only renews the session and
    drops the earlier results.
    """
    _, field, first, count = command
    session = _advance(keyspace, field, first, first + count)
    if count and first < session.lowest:
        raise CommandError(EXPIRED)
    executed = []
    for position in range(count):
        kept = session.answers.get(first + position)
        if kept is None:
            keyspace.system.sessions.keep(session, first + position, FENCED)
        elif kept[0] is not FENCED:
            executed.append(position)
    return executed


def _advance(keyspace: Keyspace, field: bytes, first: int, last: int) -> OnceSession:
    """Renew a session, and drop the results before the batch that begins at `first`.

    Raises:
        CommandError: The session has expired, or is no gateway's.
    """
    if (
        type(first) is not int
        or type(last) is not int
        or not 0 <= last - first < WINDOW_NUMBERS_MAX
    ):
        raise TypeError("a logged batch has numbers outside a session's window")
    session_id, _ = _FIELD.unpack(field)
    sessions = keyspace.system.sessions
    session = sessions.find(session_id, keyspace.lease_time_ms)
    if session is None or session.owner != GATEWAY_OWNER:
        raise CommandError(EXPIRED)
    sessions.renew(session, keyspace.lease_time_ms)
    if first > session.lowest:
        sessions.free_below(session, first)
    return session


OPERATIONS: Final = {
    Opcode.ONCE: Operation(execute_numbered, NO_KEYS),
    Opcode.SESSION_FENCE: Operation(fence, NO_KEYS, Cost.SMALL),
}
