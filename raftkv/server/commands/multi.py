"""Handlers for MULTI, EXEC, DISCARD and UNWATCH, and the parser of WATCH.

Queuing and executing a transaction is in `server.clients.multi` and `server.dispatch`.
"""

from __future__ import annotations

from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import Parser, parse_keys
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.server.commands.context import CommandContext


def handle_multi(context: CommandContext, arguments: list[bytes]) -> object:
    """MULTI"""
    context.client.transaction.begin()
    return "OK"


def handle_exec(context: CommandContext, arguments: list[bytes]) -> object:
    """Handle an EXEC without a preceding MULTI; the dispatcher handles any other EXEC."""
    raise CommandError("ERR EXEC without MULTI")


def handle_discard(context: CommandContext, arguments: list[bytes]) -> object:
    """DISCARD"""
    if context.client.transaction.queue is None:
        raise CommandError("ERR DISCARD without MULTI")
    context.client.transaction.discard()
    return "OK"


def handle_unwatch(context: CommandContext, arguments: list[bytes]) -> object:
    """UNWATCH"""
    context.client.transaction.discard()
    return "OK"


PARSERS: dict[bytes, Parser] = {b"WATCH": parse_keys(Opcode.WATCH_TOKENS)}

HANDLERS = {
    "multi": handle_multi,
    "exec": handle_exec,
    "discard": handle_discard,
    "unwatch": handle_unwatch,
}
