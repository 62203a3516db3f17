"""MONITOR, CLIENT PAUSE, CLIENT UNPAUSE and CLIENT REPLY."""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, parse_timeout_ms
from raftkv.server.clients.client_reply import MutedReplies, SkippedReply
from raftkv.server.clients.reply_queue import ReplyQueue
from raftkv.server.commands.context import CommandContext

_REPLIES: Final = {b"on": ReplyQueue, b"off": MutedReplies, b"skip": SkippedReply}


def handle_monitor(context: CommandContext, arguments: list[bytes]) -> object:
    """MONITOR"""
    context.client.start_monitor()
    return "OK"


def handle_pause(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT PAUSE milliseconds [WRITE | ALL]"""
    mode = arguments[3].lower() if len(arguments) > 3 else b"all"
    if len(arguments) > 4 or mode not in (b"write", b"all"):
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    timeout_ms = parse_timeout_ms(arguments[2])
    node = context.node
    until_ms = node.clock.now_ms() + timeout_ms
    node.clients.pause(until_ms, all_requests=mode == b"all")
    return "OK"


def handle_unpause(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT UNPAUSE"""
    context.node.clients.unpause()
    return "OK"


def handle_reply(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT REPLY ON | OFF | SKIP; runs only after all earlier requests have their replies."""
    kind = _REPLIES.get(arguments[2].lower())
    if kind is None:
        raise CommandError(SYNTAX_ERROR)
    if kind is not SkippedReply or context.client.reply_mode is not MutedReplies:
        context.client.set_reply_mode(kind)
    return "OK"


HANDLERS = {
    "monitor": handle_monitor,
    "client|pause": handle_pause,
    "client|unpause": handle_unpause,
    "client|reply": handle_reply,
}
