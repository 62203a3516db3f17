"""Adds the user to commands whose permission depends on the state at their log position.

A session belongs to the user who opened it, and revoking a lease requires write permission on the
keys attached to it at that moment. From cluster version 4 on, the store checks both; the leader
only names the user. The layouts are in `kv.apply.exactly_once` and `kv.commands.leases`.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.apply.exactly_once import ONCE_HEAD, session_of_user
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.server.clients.session import ClientSession

_ONCE: Final = int(Opcode.ONCE)
_OUTCOME: Final = int(Opcode.OUTCOME)
_OPEN: Final = int(Opcode.SESSION_OPEN)
_INFO: Final = int(Opcode.SESSION_INFO)
_LIST: Final = int(Opcode.SESSION_LIST)
_REVOKE: Final = int(Opcode.LEASE_REVOKE)
_FOR_THE_OWNER: Final = frozenset(
    map(int, (Opcode.ONCE, Opcode.OUTCOME, Opcode.SESSION_KEEPALIVE, Opcode.SESSION_CLOSE))
)
# Number of fields per condition, by transaction opcode.
_CONDITION_FIELDS: Final = {int(Opcode.EXEC): 2, int(Opcode.TXN): 4}


def on_behalf_of(session: ClientSession, command: Command) -> Command:
    """Return a client's command in the form in which it is logged."""
    opcode, user = command[0], session.user_number
    if opcode == _OPEN:
        return (*command, user)
    if opcode == _OUTCOME and session.database:
        command = (*command, session.database)
    if opcode in _FOR_THE_OWNER and user:
        command = (opcode, session_of_user(command[1], user), *command[2:])
    if session.acl_checker is None:
        # A user with all permissions sees every session, and may revoke every lease.
        return command
    if opcode == _INFO:
        return (opcode, session_of_user(command[1], user))
    if opcode == _LIST:
        return (opcode, user)
    if opcode == _ONCE:
        return command[:ONCE_HEAD] + _with_revoker(command[ONCE_HEAD:], session.user)
    return _with_revoker(command, session.user)


def _with_revoker(command: Command, user: bytes) -> Command:
    """Add a user's name to a LEASE_REVOKE, or to each one in a transaction."""
    if command[0] == _REVOKE:
        return (*command, user)
    width = _CONDITION_FIELDS.get(command[0])
    if width is None or _REVOKE not in command:
        return command
    position = 2 + width * command[1]
    fields = list(command[:position])
    while position < len(command):
        fields.append(count := command[position])
        position += 1
        for _ in range(count):
            end = position + 1 + command[position]
            inner = _with_revoker(command[position + 1 : end], user)
            fields += (len(inner), *inner)
            position = end
    return tuple(fields)
