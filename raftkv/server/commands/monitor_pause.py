"""MONITOR, CLIENT PAUSE, UNPAUSE and REPLY: what goes in and out on this node's connections."""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, parse_timeout_ms
from raftkv.server.clients.client_reply import MutedReplies, SkippedReply
from raftkv.server.clients.reply_queue import Replies
from raftkv.server.net.connection import ClientConnection

_REPLIES: Final = {b"on": Replies, b"off": MutedReplies, b"skip": SkippedReply}


def handle_monitor(connection: ClientConnection, arguments: list[bytes]) -> object:
    """MONITOR"""
    service = connection.service
    service.monitors.add(connection, [*service.clients.all()])
    return "OK"


def handle_pause(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT PAUSE milliseconds [WRITE | ALL]"""
    mode = arguments[3].lower() if len(arguments) > 3 else b"all"
    if len(arguments) > 4 or mode not in (b"write", b"all"):
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    timeout_ms = parse_timeout_ms(arguments[2])
    service = connection.service
    until_ms = service.clock.now_ms() + timeout_ms
    service.pauses.begin([*service.clients.all()], until_ms, all_requests=mode == b"all")
    return "OK"


def handle_unpause(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT UNPAUSE"""
    connection.service.pauses.end()
    return "OK"


def handle_reply(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT REPLY ON | OFF | SKIP; nothing before it is unanswered"""
    kind = _REPLIES.get(arguments[2].lower())
    if kind is None:
        raise CommandError(SYNTAX_ERROR)
    if kind is not SkippedReply or type(connection.stream.replies) is not MutedReplies:
        choose_replies(connection, kind)
    return "OK"


def choose_replies(connection: ClientConnection, kind: type[Replies]) -> None:
    """Let what a client is answered from now on be of another kind."""
    stream = connection.stream
    before = stream.replies
    if type(before) is kind is Replies:
        return
    if before.ready:
        connection.send(before.take_ready())
    stream.replies = before.empty_copy(kind)
    stream.replies.has_messages = before.has_messages


HANDLERS = {
    "monitor": handle_monitor,
    "client|pause": handle_pause,
    "client|unpause": handle_unpause,
    "client|reply": handle_reply,
}
