"""What a node answers by itself about scripts; the rest is in `kv.scripts.eval`."""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.server.commands.context import CommandContext

HELP: Final = """SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
DEBUG (YES|SYNC|NO)
    NO is accepted. There is no debugger.
EXISTS <sha1> [<sha1> ...]
    Tell which of the scripts are known.
FLUSH [ASYNC|SYNC]
    Forget all scripts.
KILL
    End the script that runs. There never is one that lasts: each has a short limit.
LOAD <script>
    Remember a script on all nodes, and return its digest.
HELP
    Print this help."""

FUNCTION_HELP: Final = """FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
DELETE <library>
    Remove a library.
DUMP
    Return all libraries as one payload, for RESTORE here or in Redis.
FLUSH [ASYNC|SYNC]
    Remove all libraries.
KILL
    End the function that runs. There never is one that lasts: each has a short limit.
LIST [LIBRARYNAME <pattern>] [WITHCODE]
    Tell which libraries and functions there are.
LOAD [REPLACE] <code>
    Add a library on all nodes, and return its name.
RESTORE <payload> [FLUSH|APPEND|REPLACE]
    Add the libraries of a payload: all of them or, if one is there already, none.
    FLUSH removes the others before, REPLACE those of the same names.
STATS
    Tell how many libraries and functions there are.
HELP
    Print this help."""


def handle_kill(context: CommandContext, arguments: list[bytes]) -> object:
    """SCRIPT KILL, FUNCTION KILL"""
    raise CommandError("NOTBUSY No scripts in execution right now.")


def handle_debug(context: CommandContext, arguments: list[bytes]) -> object:
    """SCRIPT DEBUG YES | SYNC | NO"""
    if arguments[2].upper() == b"NO":
        return "OK"
    raise CommandError("ERR there is no debugger for scripts")


def handle_help(context: CommandContext, arguments: list[bytes]) -> object:
    """SCRIPT HELP"""
    return HELP.split("\n")


def handle_functions_help(context: CommandContext, arguments: list[bytes]) -> object:
    """FUNCTION HELP"""
    return FUNCTION_HELP.split("\n")


HANDLERS = {
    "function|kill": handle_kill,
    "function|help": handle_functions_help,
    "script|debug": handle_debug,
    "script|kill": handle_kill,
    "script|help": handle_help,
}
