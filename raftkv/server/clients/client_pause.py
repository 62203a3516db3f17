"""CLIENT PAUSE: delays the requests of this node's clients until a given time.

A pause delays all requests, or each client's requests from its first write on, in arrival order.
The server stops reading from a client that has a delayed request. Requests that arrived before the
pause, and those forwarded by other nodes, are not affected.

Outside a pause, only `tick` is called.
"""

from __future__ import annotations

from functools import partial
from typing import Final, Protocol

from raftkv.resp.parser import Request
from raftkv.server.clients.request_hooks import HookOrder, RequestHook
from raftkv.server.command_table import CommandTable, Kind

_WRITES: Final = (int(Kind.WRITE), int(Kind.BLOCKING))
# Other commands that a write pause must also delay.
_LIKE_WRITES: Final = frozenset(("publish", "spublish"))


class PausableClient(Protocol):
    """The connection interface that a pause needs."""

    def unsubmitted(self) -> list[Request]:
        """Return the requests that were accepted but still wait in the MULTI queue or backlog."""
        ...

    def set_hook(self, place: HookOrder, stage: RequestHook | None) -> None:
        """Install a request hook, or remove it if `stage` is None."""
        ...

    def set_paused(self, paused: bool) -> None:
        """Stop or resume reading requests."""
        ...

    def take(self, requests: list[Request]) -> None:
        """Execute the requests that the pause delayed."""
        ...


class ClientPause:
    """The node's CLIENT PAUSE state; truthy while a pause is active."""

    def __init__(self, table: CommandTable) -> None:
        self._table = table
        self._until_ms: int | None = None
        self._holds_all = False
        self._clients: dict[PausableClient, list[Request]] = {}

    def __bool__(self) -> bool:
        return self._until_ms is not None

    def begin(self, clients: list[PausableClient], until_ms: int, *, all_requests: bool) -> None:
        """Start a pause; if one is active, keep the later end time and the stricter mode."""
        if self._until_ms is None:
            self._until_ms = until_ms
            self._holds_all = all_requests
            for client in clients:
                self.include(client)
        else:
            self._until_ms = max(self._until_ms, until_ms)
            self._holds_all |= all_requests

    def include(self, client: PausableClient) -> None:
        """Apply the active pause to a client."""
        self._clients[client] = []
        client.set_hook(HookOrder.PAUSE, partial(self._hold, client))

    def forget(self, client: PausableClient) -> None:
        """Drop a disconnected client and its delayed requests."""
        self._clients.pop(client, None)

    def end(self) -> None:
        """End the pause and execute all delayed requests."""
        self._until_ms = None
        clients, self._clients = self._clients, {}
        for client in clients:
            client.set_hook(HookOrder.PAUSE, None)
        for client, requests in clients.items():
            if requests:
                client.set_paused(False)
                client.take(requests)

    def tick(self, now_ms: int) -> None:
        """End the pause if it has expired."""
        if self._until_ms is not None and now_ms >= self._until_ms:
            self.end()

    def _hold(self, client: PausableClient, requests: list[Request]) -> list[Request]:
        held = self._clients[client]
        position = 0
        if not held:
            while position < len(requests) and not self._is_held(client, requests[position]):
                position += 1
        if position < len(requests):
            held += requests[position:]
            client.set_paused(True)
        return requests[:position]

    def _is_held(self, client: PausableClient, args: Request) -> bool:
        if self._holds_all:
            # A gateway that took the pause for an outage would close its clients.
            return args[:2] != [b"RAFT", b"GATEWAY"]
        if args[0].lower() == b"exec":
            # Only a write from before the pause can be in the transaction; a later one is held.
            return any(map(self._writes, client.unsubmitted()))
        return self._writes(args)

    def _writes(self, args: Request) -> bool:
        spec = self._table.find(args)
        if spec is None:
            return False
        return (spec.kind in _WRITES and "readonly" not in spec.flags) or spec.name in _LIKE_WRITES
