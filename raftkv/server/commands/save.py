"""SAVE, BGSAVE, LASTSAVE, WAIT: what clients do to be sure of their writes.

None needs it: a write is in the log of a majority before it is answered. So snapshots of the node
that is asked only save work, and WAIT has nothing to wait for.
"""

from __future__ import annotations

from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, integer_argument, parse_timeout_ms
from raftkv.server.clients.runs import Later
from raftkv.server.net.connection import ClientConnection


def handle_save(connection: ClientConnection, arguments: list[bytes]) -> object:
    """SAVE"""
    return Later(connection.service.saves.begin)


def handle_bgsave(connection: ClientConnection, arguments: list[bytes]) -> object:
    """BGSAVE [SCHEDULE]"""
    is_scheduled = len(arguments) == 2 and arguments[1].lower() == b"schedule"
    if len(arguments) > 1 and not is_scheduled:
        raise CommandError(SYNTAX_ERROR)
    service = connection.service
    is_busy = service.replica.status().saving.in_progress
    if is_busy and not is_scheduled:
        raise CommandError("ERR Background save already in progress")
    service.saves.begin()
    return "Background saving scheduled" if is_busy else "Background saving started"


def handle_lastsave(connection: ClientConnection, arguments: list[bytes]) -> object:
    """LASTSAVE"""
    return connection.service.saves.last_ms // 1000


def handle_wait(connection: ClientConnection, arguments: list[bytes]) -> object:
    """WAIT replicas timeout"""
    integer_argument(arguments[1])
    parse_timeout_ms(arguments[2])
    return connection.service.replica.configuration.quorum - 1


HANDLERS = {
    "save": handle_save,
    "bgsave": handle_bgsave,
    "lastsave": handle_lastsave,
    "wait": handle_wait,
}
