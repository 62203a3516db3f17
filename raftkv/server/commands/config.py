"""CONFIG: get and set parameters by their Redis names, which `config_parameters` defines.

CONFIG SET applies either all values of a request or none.
"""

from __future__ import annotations

from raftkv.errors import CommandError
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.server.commands.config_parameters import SETTINGS, Change
from raftkv.server.commands.context import CommandContext

HELP = """CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
GET <pattern> [<pattern> ...]
    Return parameters matching the glob-like <pattern> and their values.
SET <directive> <value> [<directive> <value> ...]
    Set the configuration <directive> to <value> until the node stops.
RESETSTAT
    Reset statistics reported by the INFO command.
HELP
    Print this help."""


def handle_get(context: CommandContext, arguments: list[bytes]) -> object:
    """CONFIG GET pattern [pattern ...]"""
    matchers = [compile_pattern(pattern.lower()) for pattern in arguments[2:]]
    return {
        name.encode(): context.node.parameters.get(name).encode()
        for name in SETTINGS
        if any(matches(name.encode()) for matches in matchers)
    }


def handle_set(context: CommandContext, arguments: list[bytes]) -> object:
    """CONFIG SET name value [name value ...]"""
    if len(arguments) % 2:
        raise CommandError("ERR wrong number of arguments for 'config|set' command")
    changes: dict[str, Change] = {}
    for position in range(2, len(arguments), 2):
        shown = arguments[position].decode("utf-8", "surrogateescape")
        name, value = shown.lower(), arguments[position + 1].decode("utf-8", "surrogateescape")
        if name not in SETTINGS:
            raise CommandError(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{shown}'"
            )
        try:
            if name in changes:
                raise ValueError("duplicate parameter")
            changes[name] = context.node.parameters.prepare(name, value)
        except ValueError as error:
            raise CommandError(
                f"ERR CONFIG SET failed (possibly related to argument '{name}') - {error}"
            ) from None
    for change in changes.values():
        change()
    return "OK"


def handle_resetstat(context: CommandContext, arguments: list[bytes]) -> object:
    """CONFIG RESETSTAT"""
    node = context.node
    node.info.reset(node.replica.status())
    node.table.reset_counters()
    return "OK"


def handle_help(context: CommandContext, arguments: list[bytes]) -> object:
    """CONFIG HELP"""
    return HELP.split("\n")


HANDLERS = {
    "config|get": handle_get,
    "config|set": handle_set,
    "config|resetstat": handle_resetstat,
    "config|help": handle_help,
}
