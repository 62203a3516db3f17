"""Holds every command that the node answers itself to the limits on time and memory.

The guard cannot undo such a command. So each is priced by its size before it begins, which is
enough if its cost is in proportion to that size; `tests/support/growth/` checks the price. Only the
commands that change nothing may also run under the guard.
"""

from __future__ import annotations

from functools import wraps
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.guard import GUARD, NO_MEMORY, guarded
from raftkv.server.command_table import Handler
from raftkv.server.commands.context import CommandContext

# Their arguments multiply their work, or no limit bounds the state that they read.
GUARDED: Final = frozenset(
    (
        *("command|info", "command|docs", "command|getkeys", "command|getkeysandflags"),
        *("config|get", "raft|settings", "slowlog|get"),
        *("pubsub|channels", "pubsub|shardchannels"),
    )
)
# The memory that a command may need for each argument, and for each byte of one.
_ARGUMENT_BYTES: Final = 1408
_COPIES: Final = 6
# Below every limit, so that a usual command is not compared with any.
_FREE_BYTES: Final = 32 * 1024
# The size of a subscription's confirmation, apart from the name.
_CONFIRMATION_BYTES: Final = 48


def price_of(arguments: list[bytes]) -> int:
    """Return the most memory that a local command and its reply need, unless it is `GUARDED`."""
    return _ARGUMENT_BYTES * len(arguments) + _COPIES * sum(map(len, arguments))


def bounded(name: str, handler: Handler) -> Handler:
    """Return the handler of a command, with the limits around it."""
    if name == "select":
        # It costs nothing, and each of its errors must close the connection.
        return handler
    is_guarded, confirms = name in GUARDED, name.endswith("subscribe")

    @wraps(handler)
    def handle(context: CommandContext, arguments: list[bytes]) -> object:
        if (price := price_of(arguments)) > _FREE_BYTES:
            limits = context.node.config.limits
            if price > min(limits.command_memory_bytes_max, GUARD.meter.allowed_bytes(0)):
                raise CommandError(NO_MEMORY)
            if confirms:
                # Any other long reply is sent in pieces, but these must not wait behind messages.
                size = _CONFIRMATION_BYTES * len(arguments) + sum(map(len, arguments))
                check_reply_size(context, size)
        return (
            _under_guard(handler, context, arguments) if is_guarded else handler(context, arguments)
        )

    return handle


def check_reply_size(context: CommandContext, size: int) -> None:
    """Refuse a reply that is written at once, and for which its client would be disconnected."""
    bytes_max = context.node.config.limits.output_buffer_bytes_max
    if size > bytes_max:
        raise CommandError(
            f"ERR the reply exceeds limits.output_buffer_bytes_max ({bytes_max} bytes)"
        )
    if size > _FREE_BYTES and _COPIES * size > GUARD.meter.allowed_bytes(0):
        raise CommandError(NO_MEMORY)


def _under_guard(handler: Handler, context: CommandContext, arguments: list[bytes]) -> object:
    if GUARD.is_active:
        # A script has called it.
        return GUARD.run(handler, context, arguments)
    GUARD.baseline, GUARD.origin = None, (context.client, arguments)
    try:
        return guarded(handler, context, arguments)
    finally:
        GUARD.origin = None
