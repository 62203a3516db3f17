"""SAVE, BGSAVE, LASTSAVE and WAIT, which Redis clients use to make writes durable.

None is needed here: a write is in a majority's logs before it is acknowledged. A snapshot only
shortens log replay on this node, and WAIT has nothing to wait for.
"""

from __future__ import annotations

from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, integer_argument, parse_timeout_ms
from raftkv.server.clients.runs import DeferredResult
from raftkv.server.commands.context import CommandContext


def handle_save(context: CommandContext, arguments: list[bytes]) -> object:
    """SAVE"""
    return DeferredResult(context.node.saves.begin)


def handle_bgsave(context: CommandContext, arguments: list[bytes]) -> object:
    """BGSAVE [SCHEDULE]"""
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
    return context.node.saves.last_ms // 1000


def handle_wait(context: CommandContext, arguments: list[bytes]) -> object:
    """WAIT replicas timeout"""
    integer_argument(arguments[1])
    parse_timeout_ms(arguments[2])
    return context.node.replica.configuration.quorum - 1


HANDLERS = {
    "save": handle_save,
    "bgsave": handle_bgsave,
    "lastsave": handle_lastsave,
    "wait": handle_wait,
}
