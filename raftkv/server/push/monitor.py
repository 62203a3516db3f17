"""MONITOR: streams the requests of this node's clients to monitoring clients.

Requests are shown on arrival, so those of a transaction appear between MULTI and EXEC. As in Redis,
unknown commands, requests with the wrong arity and admin commands are omitted, and passwords are
redacted. `visibility` decides who may see a request. Without monitors, nothing here is called.
The commands of a script are shown by the node that runs it.

A monitor that reads too slowly is disconnected like a subscriber (`mailbox`).
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final, Protocol

from raftkv.resp.parser import Request
from raftkv.seams import Clock
from raftkv.server.clients.redaction import cut, inside, without_secrets
from raftkv.server.clients.request_hooks import HookOrder, RequestHook
from raftkv.server.clients.select_db import database_chosen_by
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.clients.visibility import may_see
from raftkv.server.command_table import CommandTable
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.push.mailbox import Mailbox

# Limits on what is shown of a request; formatting megabytes would stall all clients.
_ARGUMENTS_MAX: Final = 1024
_ARGUMENT_BYTES_MAX: Final = 4096
_SPECIAL: Final = re.compile(rb'[^ -~]|["\\]')
_ESCAPES: Final = {
    b"\\": b"\\\\",
    b'"': b'\\"',
    b"\n": b"\\n",
    b"\r": b"\\r",
    b"\t": b"\\t",
    b"\a": b"\\a",
    b"\b": b"\\b",
}


class Monitored(Protocol):
    """The connection interface that MONITOR needs.

    Attributes:
        client_address: Shown with the client's requests.
        mailbox: Receives the output if the client is itself a monitor.
        settings: Determines what it may see as a monitor.
        pipeline: Holds requests that were read but have not started.
    """

    client_address: str
    mailbox: Mailbox
    settings: ConnectionSettings
    pipeline: RequestPipeline

    def set_hook(self, place: HookOrder, stage: RequestHook | None) -> None:
        """Install a request hook, or remove it if `stage` is None."""
        ...


class MonitorLine:
    """A pre-encoded message, the same in RESP2 and RESP3."""

    __slots__ = ("_data",)
    long_text = b""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def encoded(self, _protocol: int) -> bytes:
        return self._data


class Monitors:
    """All MONITOR clients of one node; truthy while there are any."""

    def __init__(self, table: CommandTable, clock: Clock) -> None:
        self._table = table
        self._clock = clock
        self._readers: dict[Monitored, None] = {}

    def __len__(self) -> int:
        return len(self._readers)

    def __contains__(self, client: Monitored) -> bool:
        return client in self._readers

    def add(self, reader: Monitored, clients: list[Monitored]) -> None:
        """Make `reader` a monitor of all clients."""
        if not self._readers:
            for client in clients:
                self.listen_to(client)
        self._readers[reader] = None

    def remove(self, reader: Monitored, clients: list[Monitored]) -> None:
        """Stop sending to `reader`, if it is a monitor."""
        if reader in self._readers:
            del self._readers[reader]
            if not self._readers:
                for client in clients:
                    client.set_hook(HookOrder.MONITOR, None)

    def listen_to(self, client: Monitored) -> None:
        """Start monitoring a client's requests."""
        client.set_hook(HookOrder.MONITOR, partial(self._report, client))

    def report_call(self, database: int, args: list[bytes]) -> None:
        """Show a command that a script calls."""
        self._show(_database_after(args, database), b"lua", args)

    def _report(self, client: Monitored, requests: list[Request]) -> list[Request]:
        database, address = _next_database(client), client.client_address.encode()
        for request in requests:
            database = _database_after(request, database)
            self._show(database, address, inside(request))
        return requests

    def _show(self, database: int, origin: bytes, args: list[bytes]) -> None:
        spec = self._table.find(args)
        if spec is None or "admin" in spec.flags or not spec.low <= len(args) <= spec.high:
            return
        seconds, milliseconds = divmod(self._clock.wall_ms(), 1000)
        fields = (seconds, milliseconds, database, origin, _quoted(args))
        line = MonitorLine(b"+%d.%03d000 [%d %b] %b\r\n" % fields)
        for reader in list(self._readers):
            if may_see(reader.settings.acl_checker, args):
                reader.mailbox.push(line)


def _next_database(client: Monitored) -> int:
    """Return the database of a client's next request; an earlier SELECT may still be waiting."""
    if client.settings.selected is not None:
        return client.settings.selected.database
    database = client.settings.database
    for request in client.pipeline.backlog.requests:
        database = _database_after(request, database)
    return database


def _database_after(args: list[bytes], database: int) -> int:
    chosen = database_chosen_by(args)
    return database if chosen is None else chosen


def _quoted(args: list[bytes]) -> bytes:
    """Format a request as Redis does, with each argument quoted and escaped."""
    shown = cut(without_secrets(args)[:_ARGUMENTS_MAX], _ARGUMENT_BYTES_MAX)
    if len(args) > _ARGUMENTS_MAX:
        shown.append(b"... (%d more arguments)" % (len(args) - _ARGUMENTS_MAX))
    return b" ".join(b'"%b"' % _SPECIAL.sub(_escape, arg) for arg in shown)


def _escape(match: re.Match[bytes]) -> bytes:
    special = match[0]
    return _ESCAPES.get(special) or b"\\x%02x" % special[0]
