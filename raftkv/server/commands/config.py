"""CONFIG: get and set parameters by their Redis names, which `config_parameters` defines.

CONFIG SET applies either all values of a request or none.
"""

from __future__ import annotations

from typing import cast

from raftkv.errors import CommandError
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.kv.state.settings import KEYSPACE_EVENTS
from raftkv.server.clients.runs import DeferredResult, Run
from raftkv.server.commands.config_parameters import SETTINGS, Change
from raftkv.server.commands.context import CommandContext

HELP = """CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
GET <pattern> [<pattern> ...]
    Return parameters matching the glob-like <pattern> and their values.
SET <directive> <value> [<directive> <value> ...]
    Set the configuration <directive> to <value> until the node stops.
    notify-keyspace-events holds for the whole cluster, until RAFT CONFIG RESET.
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

    def apply(is_logged: bool) -> None:
        for name, change in changes.items():
            if not is_logged or name != KEYSPACE_EVENTS.decode():
                change()

    shared, origin = context.node.shared_settings, context.client.address
    values = dict(zip(map(bytes.lower, arguments[2::2]), arguments[3::2], strict=True))
    flags = values.get(KEYSPACE_EVENTS)
    if flags is None or not shared.is_available:
        apply(is_logged=False)
        return "OK"
    return DeferredResult(
        lambda run: shared.change(KEYSPACE_EVENTS, flags, origin, cast(Run, run), apply)
    )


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
