"""Commands on sessions: a write that is executed once, and what became of it.

`execute_once` answers a copy from the session, and executes what was not seen yet. Its
result is kept, an error too, in the same moment in which it takes effect: both are one
command of a batch, so no crash comes between. A result that is too large to be kept is
worth nothing as a promise: what it came from is undone, and that is the result.

From level 4 on, a session belongs to the user who opened it. The field *session* is its id if
user 0 asks, and otherwise what `session_of_user` returns. Such a session keeps results without
database prefixes, for OUTCOME; ONCE always returns stored names, as any command does.

The layouts in the docstrings are part of the log format. Called by `store` only.
Tests: tests/unit/kv/apply/test_exactly_once.py.
"""

from __future__ import annotations

import struct
from functools import partial
from typing import Any, Final

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.acl.checker import SESSION, Refusal
from raftkv.kv.apply import transactions
from raftkv.kv.apply.registry import HANDLERS as FAMILIES
from raftkv.kv.catalog.databases import client_name, prefix_of
from raftkv.kv.catalog.opcodes import (
    GROWING_OPCODES,
    INTERNAL_ERROR,
    MACHINE_ERRORS,
    OK,
    ONCE_OPCODES,
    OUT_OF_MEMORY,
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
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.entry_memory import WRITTEN_BYTES_FREE, AbortError
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.sessions import FENCED, RESULT_BYTES_MAX, Session, size_of
from raftkv.types import NoList, Pairs

EXPIRED: Final = "UNKNOWN session expired"
NOT_THE_OWNER: Final = "NOPERM this session belongs to another user"
FENCED_REPLY: Final = ErrorReply("NOTAPPLIED fenced")
WINDOW_FULL: Final = "NOTAPPLIED session window full"
TOO_MANY_SESSIONS: Final = "NOTAPPLIED too many sessions"
RESULT_TOO_LARGE: Final = ErrorReply(
    f"NOTAPPLIED result exceeds what a session keeps ({RESULT_BYTES_MAX} bytes)"
)

# Fields in front of the command that ONCE holds.
ONCE_HEAD: Final = 4

_SESSION_OF_USER: Final = struct.Struct("<qQ")
_POPS: Final = frozenset(
    map(int, (Opcode.LIST_POP_FIRST, Opcode.ZPOP_FIRST, Opcode.LMPOP, Opcode.ZMPOP))
)
_STREAM_READS: Final = frozenset(map(int, (Opcode.XREAD, Opcode.XREADGROUP)))
_TRANSACTIONS: Final = frozenset(map(int, (Opcode.EXEC, Opcode.TXN)))
_RANDOM_KEY: Final = int(Opcode.RANDOMKEY)
_KNOWN_OPCODES: Final = frozenset(map(int, Opcode))
_INSIDE: Final[dict[int, Handler]] = {
    int(opcode): handler
    for opcode, handler in {**FAMILIES, **transactions.HANDLERS}.items()
    if opcode in ONCE_OPCODES
}


def session_of_user(session_id: int, user: int) -> bytes:
    """Return the field that names a session, and the number of the user who asks."""
    return _SESSION_OF_USER.pack(session_id, user)


def execute_once(keyspace: Keyspace, command: Command) -> object:
    """(session, number, lowest unfinished number, opcode, argument, ...)"""
    number, lowest = command[2:4]
    inner = command[ONCE_HEAD:]
    handler = _INSIDE.get(inner[0])
    if handler is None:
        raise _refusal(inner[0])
    if not 0 < lowest <= number:
        raise TypeError("a number below the lowest unfinished one")
    sessions = keyspace.sessions
    session = _renewed(keyspace, command[1])
    sessions.free_below(session, lowest)
    kept = _answer_of(session, number)
    if kept is not None:
        answer = FENCED_REPLY if kept[0] is FENCED else kept[0]
        return answer if session.owner is None else _renamed(inner, answer, to_stored=True)
    if not sessions.has_room(session, number):
        raise CommandError(WINDOW_FULL)
    result: object
    revision = keyspace.revision
    try:
        try:
            if keyspace.dataset_bytes > keyspace.dataset_bound and inner[0] in GROWING_OPCODES:
                raise CommandError(OUT_OF_MEMORY)
            result = handler(keyspace, inner)
            if keyspace.usage.written > WRITTEN_BYTES_FREE:
                transactions.charge_result(keyspace, inner, result)
        except AbortError as error:
            keyspace.roll_back(revision)
            result = ErrorReply(error.message)
        except CommandError as error:
            result = ErrorReply(error.message)
        size_bytes = size_of(result)
    except MACHINE_ERRORS:
        raise
    except Exception:
        # The store undoes the command and answers so; a copy is to be answered alike.
        sessions.keep(session, number, INTERNAL_ERROR)
        raise
    if size_bytes > RESULT_BYTES_MAX:
        keyspace.roll_back(revision)
        result, size_bytes = RESULT_TOO_LARGE, 0
    elif size_bytes and result is not OK and (stored := utf8_result(result)) != result:
        # Keep what a snapshot will hold, or a node that loads one would count another size and
        # answer a retry differently. The limit above applies to the original, as in 0.2.0.
        result, size_bytes = stored, size_of(stored)
    kept_result = result
    if session.owner is not None and isinstance(result, list):
        # OUTCOME does not know the command, so it could not tell keys from values.
        kept_result = _renamed(inner, result, to_stored=False)
        if kept_result is not result:
            size_bytes = size_of(kept_result)
    sessions.keep(session, number, kept_result, size_bytes)
    return result


def _renamed(command: Command, result: Any, *, to_stored: bool) -> Any:
    """Give the keys in a result their clients' names, or their stored names again."""
    opcode = command[0]
    if opcode == _RANDOM_KEY and type(result) is bytes and len(command) > 2:
        return prefix_of(command[2]) + result if to_stored else client_name(result)
    if not isinstance(result, list) or not result:
        return result
    if opcode in _POPS or opcode in _STREAM_READS:
        # Keys are the last names in these commands, so they win over a group of the same name.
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
    return of_transaction(result, branches, partial(_renamed, to_stored=to_stored))


def outcome(keyspace: Keyspace, command: Command) -> object:
    """(session, number; from level 4, the client's database unless it is 0)"""
    number = command[2]
    if number < 1:
        raise TypeError("no number of a write")
    sessions = keyspace.sessions
    session = _renewed(keyspace, command[1])
    kept = _answer_of(session, number)
    if kept is None:
        if not sessions.is_in_window(session, number):
            raise CommandError(WINDOW_FULL)
        sessions.keep(session, number, FENCED)
        return ["fenced"]
    if kept[0] is FENCED:
        return ["fenced"]
    if session.owner is None and len(command) > 3:
        return ["applied", of_unknown_command(kept[0], command[3])]
    return ["applied", kept[0]]


def _own_session(keyspace: Keyspace, field: object) -> Session | None:
    """Return the live session that a command names, if there is one.

    One whose owner was deleted counts as ended, so that a client which logs in as a new user of
    the same name opens another.

    Raises:
        CommandError: It belongs to another user.
    """
    session_id, user = field, 0
    if type(field) is bytes and len(field) == _SESSION_OF_USER.size:
        session_id, user = _SESSION_OF_USER.unpack(field)
    session = keyspace.sessions.find(session_id, keyspace.lease_time_ms)
    if session is None or session.owner is None or session.owner == user:
        return session
    names = {one.number: name for name, one in keyspace.users.by_name.items()}
    if session.owner in names:
        keyspace.note_denied(names.get(user, b""), Refusal(SESSION, b"%d" % session.id))
        raise CommandError(NOT_THE_OWNER)
    return None


def _renewed(keyspace: Keyspace, field: object) -> Session:
    """Return a live session, which lives for its whole time from now on.

    Raises:
        CommandError: It is dead, there never was one, or it belongs to another user.
    """
    lease_time_ms = keyspace.lease_time_ms
    session = _own_session(keyspace, field)
    if session is None:
        raise CommandError(EXPIRED)
    keyspace.sessions.renew(session, lease_time_ms)
    return session


def _answer_of(session: Session, number: int) -> tuple[object, int] | None:
    """Return what is kept of a number, or None if it was not seen yet.

    Raises:
        CommandError: It is forgotten.
    """
    if number < session.lowest:
        raise CommandError(EXPIRED)
    return session.answers.get(number)


def _refusal(opcode: object) -> Exception:
    """Return what a command that is not executed once raises, on every node alike."""
    if isinstance(opcode, int) and opcode in _KNOWN_OPCODES:
        return TypeError("a command that is not executed once")
    return ProtocolError(f"opcode {opcode!r} is not known to this version")


def open_session(keyspace: Keyspace, command: Command) -> object:
    """(ttl in ms; from level 4, the number of its owner)"""
    ttl_ms, owner = command[1], command[2] if len(command) > 2 else None
    if type(ttl_ms) is not int or ttl_ms < 1:
        raise TypeError("no time to live")
    session = keyspace.sessions.open(ttl_ms, keyspace.lease_time_ms, owner)
    if session is None:
        raise CommandError(TOO_MANY_SESSIONS)
    return session.id


def keep_alive(keyspace: Keyspace, command: Command) -> object:
    """(session)"""
    session = _own_session(keyspace, command[1])
    if session is None:
        return 0
    keyspace.sessions.renew(session, keyspace.lease_time_ms)
    return 1


def close_session(keyspace: Keyspace, command: Command) -> object:
    """(session)"""
    session = _own_session(keyspace, command[1])
    if session is None:
        return 0
    keyspace.sessions.drop(session)
    return 1


def session_info(keyspace: Keyspace, command: Command) -> object:
    """(session; a plain id is of a user who may see all)"""
    field = command[1]
    if type(field) is bytes:
        session = _own_session(keyspace, field)
    else:
        session = keyspace.sessions.find(field, keyspace.lease_time_ms)
    if session is None:
        return NoList()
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
    """(from level 4, the number of a user who may not see the sessions of others)"""
    sessions, lease_time_ms = keyspace.sessions, keyspace.lease_time_ms
    return [
        session.id
        for session in sessions.by_id.values()
        if session.deadline_ms > lease_time_ms
        and (len(command) == 1 or session.owner in (None, command[1]))
    ]


HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.ONCE: execute_once,
    Opcode.OUTCOME: outcome,
    Opcode.SESSION_OPEN: open_session,
    Opcode.SESSION_KEEPALIVE: keep_alive,
    Opcode.SESSION_CLOSE: close_session,
    Opcode.SESSION_INFO: session_info,
    Opcode.SESSION_LIST: session_list,
}
