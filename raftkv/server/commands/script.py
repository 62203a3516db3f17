"""The SCRIPT and FUNCTION subcommands handled locally. The others are in `kv.scripts`."""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.server.commands.context import CommandContext, help_handler

HELP: Final = """SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
DEBUG (YES|SYNC|NO)
    Only NO is accepted; script debugging is not supported.
EXISTS <sha1> [<sha1> ...]
    Return whether each script is in the script cache.
FLUSH [ASYNC|SYNC]
    Empty the script cache.
KILL
    Always returns NOTBUSY; send RAFT KILL to another node instead.
LOAD <script>
    Cache a script on all nodes and return its SHA1 digest.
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
    Always returns NOTBUSY; send RAFT KILL to another node instead.
LIST [LIBRARYNAME <pattern>] [WITHCODE]
    List the libraries and their functions.
LOAD [REPLACE] <code>
    Add a library on all nodes, and return its name.
RESTORE <payload> [FLUSH|APPEND|REPLACE]
    Load all libraries in a payload, or none if one already exists. FLUSH first deletes all
    libraries; REPLACE overwrites those with the same names.
STATS
    Return the number of libraries and functions.
HELP
    Print this help."""


def handle_kill(context: CommandContext, arguments: list[bytes]) -> object:
    """SCRIPT KILL, FUNCTION KILL"""
    raise CommandError("NOTBUSY No scripts in execution right now.")


def handle_debug(context: CommandContext, arguments: list[bytes]) -> object:
    """SCRIPT DEBUG YES | SYNC | NO"""
    if arguments[2].upper() == b"NO":
        return "OK"
    raise CommandError("ERR script debugging is not supported")


HANDLERS = {
    "function|kill": handle_kill,
    "function|help": help_handler(FUNCTION_HELP),
    "script|debug": handle_debug,
    "script|kill": handle_kill,
    "script|help": help_handler(HELP),
}
