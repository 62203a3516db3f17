"""SAVE, BGSAVE, LASTSAVE, WAIT and WAITAOF, which Redis clients use to make writes durable.

None is needed here: a write is in a majority's logs before it is acknowledged. A snapshot only
shortens log replay on this node, and WAIT and WAITAOF have nothing to wait for.
"""

from __future__ import annotations

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, integer_argument, parse_timeout_ms
from raftkv.server.clients.runs import DeferredResult
from raftkv.server.commands.context import CommandContext


def handle_save(context: CommandContext, arguments: list[bytes]) -> object:
    """SAVE"""
    context.require_data()
    return DeferredResult(context.node.saves.begin)


def handle_bgsave(context: CommandContext, arguments: list[bytes]) -> object:
    """BGSAVE [SCHEDULE]"""
    context.require_data()
    is_scheduled = len(arguments) == 2 and arguments[1].lower() == b"schedule"
    if len(arguments) > 1 and not is_scheduled:
        raise CommandError(SYNTAX_ERROR)
    node = context.node
    is_busy = node.replica.status().saving.in_progress
    if is_busy and not is_scheduled:
        raise CommandError("ERR Background save already in progress")
    node.saves.begin()
    return "Background saving scheduled" if is_busy else "Background saving started"


def handle_lastsave(context: CommandContext, arguments: list[bytes]) -> object:
    """LASTSAVE"""
    context.require_data()
    return context.node.saves.last_ms // 1000


def handle_wait(context: CommandContext, arguments: list[bytes]) -> object:
    """WAIT replicas timeout"""
    integer_argument(arguments[1])
    parse_timeout_ms(arguments[2])
    return context.node.replica.configuration.quorum - 1


def handle_waitaof(context: CommandContext, arguments: list[bytes]) -> object:
    """WAITAOF local replicas timeout

    Replies at once, counting one node of the majority as local and the others as replicas.
    """
    local, replicas = integer_argument(arguments[1]), parse_integer(arguments[2])
    if local not in (0, 1):
        raise CommandError("ERR value is out of range, value must between 0 and 1")
    if replicas is None or replicas < 0:
        raise CommandError("ERR value is out of range, must be positive")
    parse_timeout_ms(arguments[3])
    sync = context.node.config.durability.sync
    if sync == "always":
        return [1, context.node.replica.configuration.quorum - 1]
    if local:
        raise CommandError(
            f"ERR WAITAOF cannot be used when numlocal is set but durability.sync is '{sync}'; "
            "it must be 'always'"
        )
    return [0, 0]


HANDLERS = {
    "save": handle_save,
    "bgsave": handle_bgsave,
    "lastsave": handle_lastsave,
    "wait": handle_wait,
    "waitaof": handle_waitaof,
}
