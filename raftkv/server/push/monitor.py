"""MONITOR: clients that are told every request of this node's clients.

Requests are told as they arrive, so those of a transaction stand between MULTI and EXEC. Those that
are refused because of their words, and those of administrators, are left out, as in Redis;
passwords are hidden. `visibility` decides who may see a request. While nobody
monitors, nothing here is called.

A monitor that reads too slowly is closed like a subscriber (`mailbox`).
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final, Protocol

from raftkv.resp.parser import Request
from raftkv.seams import Clock
from raftkv.server.clients.redaction import cut, inside, without_secrets
from raftkv.server.clients.request_hooks import Place, Stage
from raftkv.server.clients.session import Session
from raftkv.server.clients.visibility import may_see
from raftkv.server.command_table import CommandTable
from raftkv.server.push.mailbox import Mailbox

# Limits: what is shown of a request. To show a value of megabytes would hold up everybody.
_WORDS_MAX: Final = 1024
_WORD_BYTES_MAX: Final = 4096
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
    """A connection, as far as monitors are concerned.

    Attributes:
        client_address: Shown with its requests.
        mailbox: Takes what it is told if it monitors itself.
        session: Says what it may know then.
    """

    client_address: str
    mailbox: Mailbox
    session: Session

    def set_stage(self, place: Place, stage: Stage | None) -> None:
        """Let its requests be seen, or no longer."""
        ...


class Line:
    """One line for monitors, the same in each version of the protocol."""

    __slots__ = ("_data",)

    def __init__(self, data: bytes) -> None:
        """Keep an encoded line."""
        self._data = data

    def encoded(self, _protocol: int) -> bytes:
        """Return the bytes for the client."""
        return self._data


class Monitors:
    """All monitors of one node; true while there are any."""

    def __init__(self, table: CommandTable, clock: Clock) -> None:
        """Start without any."""
        self._table = table
        self._clock = clock
        self._readers: dict[Monitored, None] = {}

    def __len__(self) -> int:
        return len(self._readers)

    def __contains__(self, client: Monitored) -> bool:
        return client in self._readers

    def add(self, reader: Monitored, clients: list[Monitored]) -> None:
        """Tell a client what all clients send from now on."""
        if not self._readers:
            for client in clients:
                self.listen_to(client)
        self._readers[reader] = None

    def remove(self, reader: Monitored, clients: list[Monitored]) -> None:
        """Tell a client nothing more, if it was told anything."""
        if reader in self._readers:
            del self._readers[reader]
            if not self._readers:
                for client in clients:
                    client.set_stage(Place.MONITOR, None)

    def listen_to(self, client: Monitored) -> None:
        """Tell the requests of one more client."""
        client.set_stage(Place.MONITOR, partial(self._tell, client))

    def _tell(self, client: Monitored, requests: list[Request]) -> list[Request]:
        wall_ms = self._clock.wall_ms()
        head = b"+%d.%06d [0 %b]" % (
            wall_ms // 1000,
            wall_ms % 1000 * 1000,
            client.client_address.encode(),
        )
        for request in requests:
            words = inside(request)
            spec = self._table.find(words)
            if spec is None or "admin" in spec.flags or not spec.low <= len(words) <= spec.high:
                continue
            line = Line(b"%b %b\r\n" % (head, _quoted(words)))
            for reader in list(self._readers):
                if may_see(reader.session.judge, words):
                    reader.mailbox.push(line)
        return requests


def _quoted(words: list[bytes]) -> bytes:
    """Show a request as Redis does: each word in quotes, with escapes."""
    shown = cut(without_secrets(words)[:_WORDS_MAX], _WORD_BYTES_MAX)
    if len(words) > _WORDS_MAX:
        shown.append(b"... (%d more arguments)" % (len(words) - _WORDS_MAX))
    return b" ".join(b'"%b"' % _SPECIAL.sub(_escape, word) for word in shown)


def _escape(match: re.Match[bytes]) -> bytes:
    special = match[0]
    return _ESCAPES.get(special) or b"\\x%02x" % special[0]
