"""Adds the user to commands whose ACL check can only be made when they are applied.

A session belongs to the user who opened it, and revoking a lease requires write permission on the
keys attached to it at that moment. KEYS and SCAN in a transaction list only the keys that the user
may read, and changing an index requires access to its prefixes. The store checks all this; the
leader only names the user. For a user that is bound to databases, it also adds those to the
commands that renew or extend a lease. A new lease counts towards its user's share of all leases.
The handlers' docstrings give the layouts.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.apply.exactly_once import ONCE_HEAD, session_of_user
from raftkv.kv.catalog.opcodes import INDEX_OPCODES, Command, Opcode
from raftkv.kv.commands.exec_reads import LISTING_OPCODES
from raftkv.kv.commands.leases import lease_in_databases
from raftkv.kv.lua.dry_run import SCRIPTING_OPCODES, as_user, has_script
from raftkv.replica import previous_release
from raftkv.server.clients.settings import ConnectionSettings

_ONCE: Final = int(Opcode.ONCE)
_GRANT: Final = int(Opcode.LEASE_GRANT)
_OUTCOME: Final = int(Opcode.OUTCOME)
_OPEN: Final = int(Opcode.SESSION_OPEN)
_INFO: Final = int(Opcode.SESSION_INFO)
_LIST: Final = int(Opcode.SESSION_LIST)
_WITH_USER_NAME: Final = LISTING_OPCODES | frozenset(
    map(int, (Opcode.LEASE_REVOKE, *INDEX_OPCODES - {Opcode.FT_DELETE}))
)
_WITH_DATABASES: Final = frozenset(
    map(int, (Opcode.LEASE_KEEPALIVE, Opcode.LEASE_ATTACH, Opcode.LEASE_SET))
)
_FOR_THE_OWNER: Final = frozenset(
    map(int, (Opcode.ONCE, Opcode.OUTCOME, Opcode.SESSION_KEEPALIVE, Opcode.SESSION_CLOSE))
) | {int(Opcode.SESSION_RETURN)}
# Number of fields per condition, by transaction opcode.
_CONDITION_FIELDS: Final = {int(Opcode.EXEC): 2, int(Opcode.TXN): 4}
_RESTRICTED_OR_NESTED: Final = _WITH_USER_NAME | _WITH_DATABASES | {_GRANT, *_CONDITION_FIELDS}


def restrict_scripts(commands: list[Command], user: int) -> None:
    """Limit every script in `commands` to the permissions of the user with this number."""
    for position, command in enumerate(commands):
        if command[0] in SCRIPTING_OPCODES and has_script(command):
            commands[position] = as_user(command, user)


def on_behalf_of(settings: ConnectionSettings, command: Command, version: int) -> Command:
    """Return a command as it is logged, with the client's user added where the store needs it."""
    opcode, user = command[0], settings.user_number
    if opcode == _OPEN:
        return (*command, user)
    if opcode == _OUTCOME and settings.database:
        command = (*command, settings.database)
    if opcode in _FOR_THE_OWNER and user:
        command = (opcode, session_of_user(command[1], user), *command[2:])
    if settings.acl_checker is None:
        # A user with all permissions sees every session, and may revoke every lease.
        return command
    if opcode == _INFO:
        return (opcode, session_of_user(command[1], user))
    if opcode == _LIST:
        return (opcode, user)
    if opcode == _ONCE:
        return command[:ONCE_HEAD] + _restricted(command[ONCE_HEAD:], settings, version)
    return _restricted(command, settings, version)


def _has_restricted(transaction: Command, position: int) -> bool:
    """Whether `_restricted` may change a command in the branches, which begin at `position`."""
    while position < len(transaction):
        count: int = transaction[position]
        position += 1
        for _ in range(count):
            if transaction[position + 1] in _RESTRICTED_OR_NESTED:
                return True
            length: int = transaction[position]
            position += 1 + length
    return False


def _restricted(command: Command, settings: ConnectionSettings, version: int) -> Command:
    """Add a user or its databases to a command that takes them, also inside a transaction."""
    if command[0] in _WITH_USER_NAME:
        return (*command, settings.user)
    if command[0] == _GRANT and previous_release.has_owners(version):
        return (*command, settings.user_number)
    databases = None if settings.acl_checker is None else settings.acl_checker.databases
    if databases is not None and command[0] in _WITH_DATABASES:
        return (command[0], lease_in_databases(command[1], databases), *command[2:])
    width = _CONDITION_FIELDS.get(command[0])
    if width is None:
        return command
    position = 2 + width * command[1]
    if not _has_restricted(command, position):
        return command
    fields = list(command[:position])
    while position < len(command):
        fields.append(count := command[position])
        position += 1
        for _ in range(count):
            end = position + 1 + command[position]
            inner = _restricted(command[position + 1 : end], settings, version)
            fields += (len(inner), *inner)
            position = end
    return tuple(fields)
