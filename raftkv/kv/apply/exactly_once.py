"""Session commands: exactly-once writes, and queries for their outcome.

`execute_once` executes a new write, and answers a retry from the session. The result, even an
error, is stored by the same command that makes the change, so a crash cannot separate them. If the
result is too large to store, the write is rolled back and that error is stored instead.

From cluster version 4, a session belongs to the user who opened it. The *session* field is the
plain id for user 0, and otherwise the value of `session_of_user`. Such a session stores results
without database prefixes, for OUTCOME; ONCE always returns stored key names, like any command.

From cluster version 9, the value of `attempt_of_user` in that field marks an attempt of a blocking
command. The session's owner may undo such a pop with SESSION_RETURN; see `returned_pops`.

The layouts in the handlers' docstrings are part of the log format.
"""

from __future__ import annotations

import struct
from functools import partial
from typing import Any, Final

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.acl.checker import SESSION, AclRefusal
from raftkv.kv.apply import transactions
from raftkv.kv.apply.event_recording import RECORDING
from raftkv.kv.apply.growth import execute_within_limits
from raftkv.kv.apply.returned_pops import origin_of, return_kept
from raftkv.kv.catalog.databases import client_name, prefix_of
from raftkv.kv.catalog.opcodes import (
    INTERNAL_ERROR,
    MACHINE_ERRORS,
    OK,
    ONCE_OPCODES,
    Command,
    ErrorReply,
    Opcode,
)
from raftkv.kv.catalog.result_keys import (
    may_hold_keys,
    of_transaction,
    of_unknown_command,
    popped,
    streams_read,
)
from raftkv.kv.catalog.utf8 import utf8_result
from raftkv.kv.commands.exec_reads import LISTING_OPCODES, rename_listed
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.guard import GUARD, uninterruptible
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.sessions import (
    FENCED,
    RESULT_BYTES_MAX,
    KeptPop,
    OnceSession,
    size_of,
)
from raftkv.types import NullArray, Pairs

EXPIRED: Final = "UNKNOWN session expired"
NOT_THE_OWNER: Final = "NOPERM this session belongs to another user"
FENCED_REPLY: Final = ErrorReply("NOTAPPLIED fenced")
WINDOW_FULL: Final = "NOTAPPLIED session window full"
TOO_MANY_SESSIONS: Final = "NOTAPPLIED too many sessions"
RESULT_TOO_LARGE: Final = ErrorReply(
    f"NOTAPPLIED result exceeds what a session keeps ({RESULT_BYTES_MAX} bytes)"
)

# Number of fields before the wrapped command in ONCE.
ONCE_HEAD: Final = 4

_SESSION_OF_USER: Final = struct.Struct("<qQ")
_ATTEMPT_BYTES: Final = _SESSION_OF_USER.size + 1
_POPS: Final = frozenset(
    map(int, (Opcode.LIST_POP_FIRST, Opcode.ZPOP_FIRST, Opcode.LMPOP, Opcode.ZMPOP))
)
_STREAM_READS: Final = frozenset(
    map(int, (Opcode.XREAD, Opcode.XREAD_LAST, Opcode.XREADGROUP, Opcode.XREADGROUP_CLAIM))
)
_TRANSACTIONS: Final = frozenset(map(int, (Opcode.EXEC, Opcode.TXN)))
_RANDOM_KEY: Final = int(Opcode.RANDOMKEY)
_KNOWN_OPCODES: Final = frozenset(map(int, Opcode))
_INSIDE: Final = transactions.WRAPPABLE & frozenset(map(int, ONCE_OPCODES))


def session_of_user(session_id: int, user: int) -> bytes:
    """Pack a session id and the requesting user's number into one command field."""
    return _SESSION_OF_USER.pack(session_id, user)


def attempt_of_user(session_id: int, user: int) -> bytes:
    """Return the session field for the attempts of a blocking command, from cluster version 9."""
    return _SESSION_OF_USER.pack(session_id, user) + b"\x01"


def is_empty_attempt(result: object) -> bool:
    """Whether an attempt of a blocking command has taken nothing, so its number stays unused."""
    return result is None or isinstance(result, (NullArray, ErrorReply))


def result_in(kept: object) -> object:
    """Return the reply to a repeated write, for which a session has kept this."""
    return FENCED_REPLY if kept is FENCED else kept.result if isinstance(kept, KeptPop) else kept


def execute_once(keyspace: Keyspace, command: Command) -> object:
    """Execute the wrapped write at most once per session and write number (KV ONCE).

    Operands: session id, write number, lowest unfinished write number, opcode, argument, ...
    """
    GUARD.may_stop = False
    number, lowest = command[2:4]
    inner = command[ONCE_HEAD:]
    if inner[0] not in _INSIDE:
        raise opcode_error(inner[0])
    if not 0 < lowest <= number:
        raise TypeError(
            "a logged ONCE has a lowest unfinished number below 1 or above its write number"
        )
    sessions = keyspace.system.sessions
    session = _renewed(keyspace, command[1])
    sessions.free_below(session, lowest)
    kept = _answer_of(session, number)
    if kept is not None:
        answer = result_in(kept[0])
        return answer if session.owner is None else _rename_keys(inner, answer, to_stored=True)
    if not sessions.has_room(session, number, keyspace.rules):
        raise CommandError(WINDOW_FULL)
    revision = keyspace.revision
    is_attempt = type(command[1]) is bytes and len(command[1]) == _ATTEMPT_BYTES
    origin = origin_of(keyspace, inner) if is_attempt else None
    result, size_bytes = execute_wrapped(keyspace, inner, session, number)
    if is_attempt and is_empty_attempt(result):
        return result
    if size_bytes > RESULT_BYTES_MAX and not (
        is_attempt and sessions.has_room_for_large(session, size_bytes, keyspace.rules)
    ):
        keyspace.roll_back(revision)
        result, size_bytes, origin = (
            RESULT_TOO_LARGE,
            _undone_bytes(keyspace, RESULT_TOO_LARGE),
            None,
        )
    elif size_bytes and result is not OK and (stored := utf8_result(result)) != result:
        # Keep what a snapshot will hold, or a node that loads one would count another size and
        # answer a retry differently. The limit above applies to the original, as in 0.2.0.
        result, size_bytes = stored, size_of(stored)
    kept_result = result
    if session.owner is not None and isinstance(result, list):
        # OUTCOME does not know the command, so it could not tell keys from values.
        kept_result = _rename_keys(inner, result, to_stored=False)
        if kept_result is not result:
            size_bytes = size_of(kept_result)
    if origin is not None:
        kept_result = KeptPop(kept_result, origin)
    sessions.keep(session, number, kept_result, size_bytes)
    return result


def execute_wrapped(
    keyspace: Keyspace, inner: Command, session: OnceSession, number: int
) -> tuple[object, int]:
    """Execute the command inside ONCE; return its result, which may be an error, and its size."""
    handlers = keyspace.handlers if keyspace.local.events is None else RECORDING
    try:
        result = execute_within_limits(keyspace, handlers[inner[0]], inner)
        return result, size_of(result)
    except MACHINE_ERRORS:
        raise
    except Exception:
        # The store rolls the command back and returns this error; a retry must get the same.
        size_bytes = _undone_bytes(keyspace, INTERNAL_ERROR)
        keyspace.system.sessions.keep(session, number, INTERNAL_ERROR, size_bytes)
        raise


def _undone_bytes(keyspace: Keyspace, error: ErrorReply) -> int:
    """Return the accounted size of the error that a session keeps for an undone write."""
    return size_of(error) if keyspace.rules.counts_errors_of_undone_writes else 0


def _rename_keys(command: Command, result: Any, *, to_stored: bool) -> Any:
    """Remove the database prefix from the keys in a result, or add it back."""
    opcode = command[0]
    if opcode == _RANDOM_KEY and type(result) is bytes and len(command) > 2:
        return prefix_of(command[2]) + result if to_stored else client_name(result)
    if not isinstance(result, list) or not result:
        return result
    if opcode in LISTING_OPCODES:
        return rename_listed(command, result, to_stored=to_stored)
    if opcode in _POPS or opcode in _STREAM_READS:
        # Keys come last in these commands, so they override a consumer group of the same name.
        stored = {client_name(field): field for field in command if type(field) is bytes}
        names = stored if to_stored else {name: own for own, name in stored.items()}
        return popped(result, names) if opcode in _POPS else streams_read(result, names)
    if opcode not in _TRANSACTIONS or not (to_stored or may_hold_keys(result)):
        return result
    commands = transactions.commands_inside(command)
    branches = [commands]
    if opcode == Opcode.TXN:
        count = len(result[1]) if len(result) == 3 and isinstance(result[1], list) else 0
        branches = [commands[:count], commands[len(commands) - count :]]
    return of_transaction(result, branches, partial(_rename_keys, to_stored=to_stored))


@uninterruptible
def outcome(keyspace: Keyspace, command: Command) -> object:
    """Report whether the write with the given number in a session was executed.

    Operands: session id, write number; from cluster version 4, the client's database unless it is
    0.
    """
    number = command[2]
    if number < 1:
        raise TypeError("a logged OUTCOME has a write number below 1")
    sessions = keyspace.system.sessions
    session = _renewed(keyspace, command[1])
    kept = _answer_of(session, number)
    if kept is None:
        if not sessions.has_room_for_fence(session, number, keyspace.rules):
            raise CommandError(WINDOW_FULL)
        sessions.keep(session, number, FENCED)
        return ["fenced"]
    if kept[0] is FENCED:
        return ["fenced"]
    if session.owner is None and len(command) > 3:
        return ["applied", of_unknown_command(result_in(kept[0]), command[3])]
    return ["applied", result_in(kept[0])]


@uninterruptible
def return_pop(keyspace: Keyspace, command: Command) -> object:
    """Make sure that a numbered blocking pop has no effect, by fencing it or by undoing it.

    Return the number of elements that came back, or -1 if the number belongs to a write that cannot
    be undone. A repetition finds the number fenced, and returns 0.

    Operands: session id, write number.
    """
    number = command[2]
    if number < 1:
        raise TypeError("a logged SESSION_RETURN has a write number below 1")
    sessions = keyspace.system.sessions
    session = _renewed(keyspace, command[1])
    kept = _answer_of(session, number)
    if kept is None and not sessions.has_room_for_fence(session, number, keyspace.rules):
        raise CommandError(WINDOW_FULL)
    result = FENCED if kept is None else kept[0]
    if not (result is FENCED or isinstance(result, KeptPop)):
        return -1
    count = return_kept(keyspace, result) if isinstance(result, KeptPop) else 0
    sessions.fence(session, number)
    return count


def _own_session(keyspace: Keyspace, field: object) -> OnceSession | None:
    """Return the live session that a command names, if any.

    A session whose owner was deleted counts as expired, so that a client logged in as a new user of
    the same name opens another.

    Raises:
        CommandError: It belongs to another user.
    """
    session_id, user = field, 0
    if type(field) is bytes and len(field) in (_SESSION_OF_USER.size, _ATTEMPT_BYTES):
        session_id, user = _SESSION_OF_USER.unpack_from(field)
    session = keyspace.system.sessions.find(session_id, keyspace.lease_time_ms)
    if session is None or session.owner is None or session.owner == user:
        return session
    names = keyspace.system.users.names
    if session.owner in names:
        keyspace.local.note_denied(names.get(user, b""), AclRefusal(SESSION, b"%d" % session.id))
        raise CommandError(NOT_THE_OWNER)
    return None


def _renewed(keyspace: Keyspace, field: object) -> OnceSession:
    """Return a live session after restarting its TTL.

    Raises:
        CommandError: It is expired or unknown, or belongs to another user.
    """
    lease_time_ms = keyspace.lease_time_ms
    session = _own_session(keyspace, field)
    if session is None:
        raise CommandError(EXPIRED)
    keyspace.system.sessions.renew(session, lease_time_ms)
    return session


def _answer_of(session: OnceSession, number: int) -> tuple[object, int] | None:
    """Return the stored result and size for a write number, or None if the number is new.

    Raises:
        CommandError: The result has already been dropped.
    """
    if number < session.lowest:
        raise CommandError(EXPIRED)
    return session.answers.get(number)


def opcode_error(opcode: object) -> Exception:
    """Return the exception for an opcode that ONCE may not wrap."""
    if isinstance(opcode, int) and opcode in _KNOWN_OPCODES:
        return TypeError("this command is not allowed in ONCE")
    return ProtocolError(f"opcode {opcode!r} is not known to this version")


@uninterruptible
def open_session(keyspace: Keyspace, command: Command) -> object:
    """Open an exactly-once session.

    Operands: ttl in ms; from cluster version 4, the owner's user number.
    """
    ttl_ms, owner = command[1], command[2] if len(command) > 2 else None
    if type(ttl_ms) is not int or ttl_ms < 1:
        raise TypeError("a logged session TTL is not a positive integer")
    sessions = keyspace.system.sessions
    if not sessions.may_open(owner, keyspace.rules):
        raise CommandError(TOO_MANY_SESSIONS)
    return sessions.open(ttl_ms, keyspace.lease_time_ms, owner).id


@uninterruptible
def keep_alive(keyspace: Keyspace, command: Command) -> object:
    """Restart the TTL of an exactly-once session. Operands: session id."""
    session = _own_session(keyspace, command[1])
    if session is None:
        return 0
    keyspace.system.sessions.renew(session, keyspace.lease_time_ms)
    return 1


@uninterruptible
def close_session(keyspace: Keyspace, command: Command) -> object:
    """Close an exactly-once session. Operands: session id."""
    session = _own_session(keyspace, command[1])
    if session is None:
        return 0
    keyspace.system.sessions.drop(session)
    return 1


def session_info(keyspace: Keyspace, command: Command) -> object:
    """Describe an exactly-once session.

    Operands: session id; a plain id means that the user may see all sessions.
    """
    field = command[1]
    if type(field) is bytes:
        session = _own_session(keyspace, field)
    else:
        session = keyspace.system.sessions.find(field, keyspace.lease_time_ms)
    if session is None:
        return NullArray()
    answers = session.answers.values()
    fenced = sum(kept[0] is FENCED for kept in answers)
    return Pairs(
        (
            *(b"id", session.id),
            *(b"ttl_ms", session.ttl_ms),
            *(b"remaining_ms", session.deadline_ms - keyspace.lease_time_ms),
            *(b"lowest", session.lowest),
            *(b"results", len(answers) - fenced),
            *(b"fenced", fenced),
            *(b"bytes", session.size_bytes),
        )
    )


def session_list(keyspace: Keyspace, command: Command) -> object:
    """List the exactly-once sessions.

    Operands: from cluster version 4, the user's number if other users' sessions must be hidden.
    """
    sessions, lease_time_ms = keyspace.system.sessions, keyspace.lease_time_ms
    return [
        session.id
        for session in sessions.by_id.values()
        if session.deadline_ms > lease_time_ms
        and (len(command) == 1 or session.owner in (None, command[1]))
    ]


# `gateway_sessions` has the handler of ONCE, which calls `execute_once`.
OPERATIONS: Final = {
    Opcode.OUTCOME: Operation(outcome, NO_KEYS, Cost.SMALL),
    Opcode.SESSION_RETURN: Operation(return_pop, NO_KEYS, Cost.SMALL | Cost.MAP),
    Opcode.SESSION_OPEN: Operation(open_session, NO_KEYS, Cost.SMALL),
    Opcode.SESSION_KEEPALIVE: Operation(keep_alive, NO_KEYS, Cost.SMALL),
    Opcode.SESSION_CLOSE: Operation(close_session, NO_KEYS, Cost.SMALL),
    Opcode.SESSION_INFO: Operation(session_info, NO_KEYS),
    Opcode.SESSION_LIST: Operation(session_list, NO_KEYS),
}
