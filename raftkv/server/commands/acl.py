"""The ACL subcommands that a node handles locally. The store handles those that manage users."""

from __future__ import annotations

import secrets
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.command_sets import CATEGORIES, CATEGORIES_OF
from raftkv.kv.catalog.arguments import integer_argument
from raftkv.server.commands.context import CommandContext, help_handler
from raftkv.types import Pairs

_BITS: Final = 256
_BITS_MAX: Final = 4096
_WRONG_BITS: Final = (
    "ERR ACL GENPASS argument must be the number of bits for the output password, a positive "
    f"number up to {_BITS_MAX}"
)
_SHOWN: Final = 10

HELP: Final = """ACL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
CAT [<category>]
    List the command categories, or the commands in <category>.
DELUSER <username> [<username> ...]
    Delete users and close their connections.
DRYRUN <username> <command> [<arg> ...]
    Check whether a user may run a command, without running it.
GETUSER <username>
    Return a user's flags, password hashes and permissions.
GENPASS [<bits>]
    Generate a random password of <bits> bits (default: 256).
LIST
    List the users with their rules.
LOAD
    Not supported: users are stored in the Raft log, not in an ACL file.
LOG [<count> | RESET]
    Return this node's recent denied commands and failed logins, or clear them.
SAVE
    Accepted for compatibility; users are already stored in the Raft log.
SETUSER <username> [<rule> ...]
    Create or modify a user on all nodes.
USERS
    List all usernames.
WHOAMI
    Return the user of this connection.
HELP
    Print this help."""


def handle_whoami(context: CommandContext, arguments: list[bytes]) -> object:
    """ACL WHOAMI"""
    return context.client.settings.user


def handle_cat(context: CommandContext, arguments: list[bytes]) -> object:
    """ACL CAT [category]"""
    if len(arguments) == 2:
        return [name.encode() for name in CATEGORIES]
    if len(arguments) > 3:
        raise CommandError(_wrong_number("CAT"))
    wanted = arguments[2].decode("utf-8", "surrogateescape")
    if wanted.lower() not in CATEGORIES:
        raise CommandError(f"ERR Unknown category '{wanted}'")
    return [name.encode() for name, found in CATEGORIES_OF.items() if wanted.lower() in found]


def _wrong_number(subcommand: str) -> str:
    return f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try ACL HELP."


def handle_genpass(context: CommandContext, arguments: list[bytes]) -> object:
    """ACL GENPASS [bits]"""
    if len(arguments) > 3:
        raise CommandError(_wrong_number("GENPASS"))
    bits = integer_argument(arguments[2]) if len(arguments) == 3 else _BITS
    if not 0 < bits <= _BITS_MAX:
        raise CommandError(_WRONG_BITS)
    digits = -(-bits // 4)
    return secrets.token_hex(digits)[:digits].encode()


def handle_log(context: CommandContext, arguments: list[bytes]) -> object:
    """ACL LOG [count | RESET]"""
    denials = context.node.denials
    if len(arguments) > 3:
        raise CommandError(_wrong_number("LOG"))
    if len(arguments) == 3 and arguments[2].upper() == b"RESET":
        denials.clear()
        return "OK"
    count = integer_argument(arguments[2]) if len(arguments) == 3 else _SHOWN
    now_ms = context.node.clock.now_ms()
    return [
        Pairs(
            (
                *(b"count", entry.count),
                *(b"reason", entry.reason.encode()),
                *(b"context", entry.context.encode()),
                *(b"object", entry.subject),
                *(b"username", entry.user),
                *(b"age-seconds", (now_ms - entry.updated_ms) / 1000),
                *(b"client-info", context.shown_clients(entry.client)),
                *(b"entry-id", entry.number),
                *(b"timestamp-created", entry.created_wall_ms),
                *(b"timestamp-last-updated", entry.updated_wall_ms),
            )
        )
        for entry in denials.entries[: max(count, 0)]
    ]


def handle_save(context: CommandContext, arguments: list[bytes]) -> object:
    """ACL SAVE"""
    return "OK"


def handle_load(context: CommandContext, arguments: list[bytes]) -> object:
    """ACL LOAD"""
    raise CommandError("ERR ACL LOAD is not supported: users are stored in the Raft log")


HANDLERS = {
    "acl|whoami": handle_whoami,
    "acl|cat": handle_cat,
    "acl|genpass": handle_genpass,
    "acl|log": handle_log,
    "acl|save": handle_save,
    "acl|load": handle_load,
    "acl|help": help_handler(HELP),
}
