"""Finds out which CLIENT TRACKING clients must track the keys that a script reads.

A script does not know its client. So each tracking client's script calls are recorded on arrival,
and a script that starts is matched by its database, text and arguments. If two clients make the
same call at once, both track the keys of both executions, which errs on the safe side.

A script that runs on another node reports nothing here. The router avoids that for read-only
scripts, whose replies clients cache; where it cannot, all keys of the client are invalidated.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.scripts.eval import unpack_context

# Limit: different calls noted for a client that always has a request pending.
CALLS_MAX: Final = 1024


class TrackingClient(Protocol):
    """A client that has CLIENT TRACKING on and may call scripts."""

    has_ended: bool

    @property
    def is_settled(self) -> bool:
        """Whether the client has no pending request."""
        ...

    @property
    def was_forwarded(self) -> bool:
        """Whether another node has executed any of the client's requests."""
        ...


class ScriptReads[C: TrackingClient]:
    """The pending scripts of one node's tracking clients."""

    def __init__(self, distrust: Callable[[C], None]) -> None:
        """Create an empty table; `distrust` is called to invalidate a client's whole cache."""
        self._distrust = distrust
        self._callers: dict[int, dict[C, None]] = {}
        # For each call of a client, whether it is read-only and has not run on this node.
        self._calls: dict[C, dict[int, bool]] = {}

    def expect(self, client: C, script: Command) -> None:
        """Record a script call that a tracking client has sent."""
        if len(self._calls.get(client, ())) >= CALLS_MAX:
            self._forget(client)
            self._distrust(client)
        call = _hash_of(script)
        self._calls.setdefault(client, {})[call] = script[0] == Opcode.EVAL_RO
        self._callers.setdefault(call, {})[client] = None

    def start(self, script: Command) -> list[C]:
        """Return the clients that may have sent a script which starts on this node."""
        if not self._callers:
            return []
        call = _hash_of(script)
        callers = [client for client in self._callers.get(call, ()) if not client.has_ended]
        for client in callers:
            self._calls[client][call] = False
        return callers

    def settle(self, client: C) -> None:
        """Forget a client's scripts if they have all finished."""
        if client in self._calls and (client.has_ended or client.is_settled):
            self._check_ran_here(client)
            self._forget(client)

    def tick(self) -> None:
        """Forget finished scripts; invalidate the caches of clients whose scripts ran elsewhere."""
        for client in list(self._calls):
            self._check_ran_here(client)
            self.settle(client)

    def _check_ran_here(self, client: C) -> None:
        if not client.has_ended and client.was_forwarded and any(self._calls[client].values()):
            self._distrust(client)

    def _forget(self, client: C) -> None:
        for call in self._calls.pop(client):
            callers = self._callers[call]
            del callers[client]
            if not callers:
                del self._callers[call]


def _hash_of(script: Command) -> int:
    """Hash a script call, ignoring which user makes it."""
    _, database, _ = unpack_context(script[1])
    return hash((database, *script[2:]))
