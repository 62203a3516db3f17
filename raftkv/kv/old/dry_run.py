"""Earlier forms of the steps of ACL DRYRUN."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Final

from raftkv.kv.acl.checker import AclChecker, CommandRules
from raftkv.kv.acl.users import User
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.commands.acl import ARITIES
from raftkv.kv.old.legacy_checker import LegacyAclChecker
from raftkv.kv.state.keyspace import Keyspace

_FIRST_WITH_DRYRUN: Final = 3
# The command table of 0.2.0 lacks WITHSCORE.
OLD_ARITIES: Final = ARITIES | {b"ZRANK": 3, b"ZREVRANK": 3}


def without_later_commands(
    newer: Callable[..., object], keyspace: Keyspace, command: Command, **steps: object
) -> object:
    """Execute ACL DRYRUN as a release that knows only the commands of the store's version."""
    return newer(keyspace, command, unknown=_commands_after(keyspace.cluster_version), **steps)


@cache
def _commands_after(version: int) -> frozenset[bytes]:
    known = max(version, _FIRST_WITH_DRYRUN)
    return frozenset(row.name.encode() for row in ROWS if row.cluster_version > known)


def unchanged(user: User) -> User:
    return user


def old_checker(user: User, _command_rules: CommandRules) -> AclChecker:
    return LegacyAclChecker(user)
