"""CLIENT PAUSE: requests of this node's clients that wait until a moment.

All of them, or from the first write on, in the order in which they came. A client with a request
that waits is not read any further. What had arrived before the pause goes on, and so do the
requests that other nodes forward here.

While there is no pause, nothing here is called but `tick`.
"""

from __future__ import annotations

from functools import partial
from typing import Final, Protocol

from raftkv.resp.parser import Request
from raftkv.server.clients.request_hooks import Place, Stage
from raftkv.server.command_table import CommandTable, Kind

_WRITES: Final = (int(Kind.WRITE), int(Kind.BLOCKING))
# What else a client expects to have no effect while writes are paused.
_LIKE_WRITES: Final = frozenset(("exec", "publish", "spublish"))


class Paused(Protocol):
    """A connection, as far as a pause is concerned."""

    def set_stage(self, place: Place, stage: Stage | None) -> None:
        """Let its requests be held back, or no longer."""
        ...

    def set_paused(self, paused: bool) -> None:
        """Read no more of its requests, or go on."""
        ...

    def take(self, requests: list[Request]) -> None:
        """Carry out what was held back."""
        ...


class Pauses:
    """The pause of a node, if there is one; true while it lasts."""

    def __init__(self, table: CommandTable) -> None:
        """Start without one."""
        self._table = table
        self._until_ms: int | None = None
        self._holds_all = False
        self._clients: dict[Paused, list[Request]] = {}

    def __bool__(self) -> bool:
        return self._until_ms is not None

    def begin(self, clients: list[Paused], until_ms: int, *, all_requests: bool) -> None:
        """Hold back requests; of two pauses, the longer and the stricter counts."""
        if self._until_ms is None:
            self._until_ms = until_ms
            self._holds_all = all_requests
            for client in clients:
                self.include(client)
        else:
            self._until_ms = max(self._until_ms, until_ms)
            self._holds_all |= all_requests

    def include(self, client: Paused) -> None:
        """Hold back the requests of a client."""
        self._clients[client] = []
        client.set_stage(Place.PAUSE, partial(self._hold, client))

    def forget(self, client: Paused) -> None:
        """A client is gone, and with it what was held back."""
        self._clients.pop(client, None)

    def end(self) -> None:
        """Carry out everything that was held back."""
        self._until_ms = None
        clients, self._clients = self._clients, {}
        for client in clients:
            client.set_stage(Place.PAUSE, None)
        for client, requests in clients.items():
            if requests:
                client.set_paused(False)
                client.take(requests)

    def tick(self, now_ms: int) -> None:
        """End the pause when its time is over."""
        if self._until_ms is not None and now_ms >= self._until_ms:
            self.end()

    def _hold(self, client: Paused, requests: list[Request]) -> list[Request]:
        held = self._clients[client]
        position = 0
        if not held:
            while position < len(requests) and not self._is_held(requests[position]):
                position += 1
        if position < len(requests):
            held += requests[position:]
            client.set_paused(True)
        return requests[:position]

    def _is_held(self, words: Request) -> bool:
        spec = self._table.find(words)
        if self._holds_all or spec is None:
            return self._holds_all
        return spec.kind in _WRITES or spec.name in _LIKE_WRITES
