"""ACL commands that read or change the replicated users.

The parser accepts ACL SETUSER only as a `PreparedRequest`, in which the server has replaced
passwords with their hashes (see `acl.setuser`). No password can therefore reach the log.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.acl.checker import (
    COMMAND,
    COMMAND_RULES,
    DATABASE,
    AclChecker,
    CommandRules,
)
from raftkv.kv.acl.equivalents import with_implied_denials, with_implied_grants
from raftkv.kv.acl.requests import requests_in
from raftkv.kv.acl.selectors import Selector
from raftkv.kv.acl.users import User
from raftkv.kv.catalog.arguments import Parser
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.catalog.syntax import shape_of
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.catalog.utf8 import quoted
from raftkv.kv.commands.indexes import dry_run_refusal
from raftkv.kv.commands.operation import NO_KEYS, Operation
from raftkv.kv.state.collection import charge
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.user_changes import change_user
from raftkv.types import Members, Pairs

# The arity of each command, in Redis' notation.
ARITIES: Final = {row.name.encode(): shape_of(row).arity for row in ROWS if not row.is_container}
# A read for those who need only its round. It costs nothing, and a witness answers it too.
ANY_READ: Final = (int(Opcode.ACL_GETUSER), b"no such user")


class PreparedRequest(list[bytes]):
    """The arguments of an ACL SETUSER whose rules are validated and contain no passwords."""

    __slots__ = ()


class UnpreparedError(CommandError):
    """Raised for an ACL SETUSER that has not been turned into a `PreparedRequest` yet."""


# ------------------------------------------------------------ handlers


def set_user(keyspace: Keyspace, command: Command) -> object:
    """Execute ACL SETUSER. Operands: name, rule, ..."""
    user = change_user(keyspace, command[1], command[2:])
    if not user.is_on:
        keyspace.local.disabled.add(user.number)
    return "OK"


def delete_users(keyspace: Keyspace, command: Command) -> object:
    """Execute ACL DELUSER. Operands: one or more user names.

    Returns:
        The number of users deleted.
    """
    before = len(keyspace.system.users.by_name)
    keyspace.system.users = keyspace.system.users.without(command[1:])
    return before - len(keyspace.system.users.by_name)


def get_user(keyspace: Keyspace, command: Command) -> object:
    """Execute ACL GETUSER. Operands: name."""
    user = keyspace.system.users.by_name.get(command[1])
    if user is None:
        return None
    charge(keyspace, len(user.selectors), len(user.rules()))
    own, *others = user.selectors
    is_bound = user.is_bound
    return Pairs(
        (
            *(b"flags", Members(user.flags())),
            *(b"passwords", [b"$" + record for record in user.passwords]),
            *_described(own, is_bound=is_bound),
            *(b"selectors", [Pairs(_described(one, is_bound=is_bound)) for one in others]),
        )
    )


def _described(selector: Selector, *, is_bound: bool) -> tuple[object, ...]:
    return (
        *(b"commands", b" ".join(selector.commands)),
        *(b"keys", selector.shown_keys()),
        *(b"channels", selector.shown_channels()),
        *((b"databases", selector.shown_databases()) if is_bound else ()),
    )


def list_users(keyspace: Keyspace, _command: Command) -> object:
    """Execute ACL LIST. Operands: none."""
    users = keyspace.system.users
    charge(keyspace, len(users.by_name), users.size)
    return [b"user %b %b" % (name, users.by_name[name].rules()) for name in sorted(users.by_name)]


def list_user_names(keyspace: Keyspace, _command: Command) -> object:
    """Execute ACL USERS. Operands: none."""
    charge(keyspace, len(keyspace.system.users.by_name))
    return sorted(keyspace.system.users.by_name)


def _checker_of(user: User, command_rules: CommandRules) -> AclChecker:
    return AclChecker(user, command_rules=command_rules)


def dry_run(
    keyspace: Keyspace,
    command: Command,
    *,
    command_rules: CommandRules = COMMAND_RULES,
    arities: Mapping[bytes, int] = ARITIES,
    unknown: frozenset[bytes] = frozenset(),
    with_denials: Callable[[User], User] = with_implied_denials,
    with_grants: Callable[[User], User] = with_implied_grants,
    checker_of: Callable[[User, CommandRules], AclChecker] = _checker_of,
) -> object:
    """Execute ACL DRYRUN. Operands: user name, then the request to check.

    Returns:
        "OK" if the user may send the request, otherwise the reason for the denial.
    """
    _, name, *args = command
    user, bytes_max = keyspace.system.users.by_name.get(name), keyspace.rules.quoted_bytes_max
    if user is None:
        raise CommandError(f"ERR User '{quoted(name, bytes_max)}' not found")
    asked = command_rules.name(name_of(args), args)
    arity = arities.get(asked)
    if arity is None or asked in unknown:
        raise CommandError(f"ERR Command '{quoted(args[0], bytes_max)}' not found")
    if len(args) != arity if arity > 0 else len(args) < -arity:
        known = asked.lower().decode()
        raise CommandError(f"ERR wrong number of arguments for '{known}' command")
    checker = checker_of(with_grants(with_denials(user)), command_rules)
    if unknown:
        checker.deny_commands(unknown)
    refusal = checker.refusal(args)
    if refusal is None:
        for request in requests_in(name_of(args), args):
            refusal = refusal or dry_run_refusal(keyspace, checker, *request)
    if refusal is None:
        return "OK"
    denied = refusal.subject.upper()
    typed = next((one[0] for its, one in requests_in(name_of(args), args) if its == denied), None)
    if typed is not None and refusal.reason == DATABASE:
        refusal = refusal._replace(subject=typed)
    elif typed is not None and refusal.reason == COMMAND and denied.partition(b"|")[0] in unknown:
        # A release that lacks a container takes its subcommand for an argument.
        refusal = refusal._replace(subject=typed.lower())
    return refusal.explanation(name)


OPERATIONS: Final = {
    Opcode.ACL_SETUSER: Operation(set_user, NO_KEYS),
    Opcode.ACL_DELUSER: Operation(delete_users, NO_KEYS),
    Opcode.ACL_GETUSER: Operation(get_user, NO_KEYS),
    Opcode.ACL_LIST: Operation(list_users, NO_KEYS),
    Opcode.ACL_USERS: Operation(list_user_names, NO_KEYS),
    Opcode.ACL_DRYRUN: Operation(dry_run, NO_KEYS),
}

# ------------------------------------------------------------ requests


def parse_acl(arguments: list[bytes], _limits: Limits) -> Command:
    """ACL SETUSER | DELUSER | GETUSER | LIST | USERS | DRYRUN

    Raises:
        UnpreparedError: The rules must be prepared first.
        CommandError: The user name is invalid.
    """
    subcommand = arguments[1].upper()
    if subcommand == b"SETUSER":
        if any(byte in arguments[2] for byte in b" \t\n\v\f\r\0"):
            raise CommandError("ERR Usernames can't contain spaces or null characters")
        if not isinstance(arguments, PreparedRequest):
            raise UnpreparedError("ERR the rules have to be prepared")
    return (int(Opcode[f"ACL_{subcommand.decode()}"]), *arguments[2:])


PARSERS: Final[dict[bytes, Parser]] = {b"ACL": parse_acl}
