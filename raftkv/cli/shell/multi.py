"""MULTI and WATCH in the shell, queued locally and sent as one request.

The shell's client follows the leader and reconnects when needed. A server-side MULTI would not
survive that: a command meant to be queued would be executed at once. So commands are queued here,
and EXEC sends `KV EXEC` with the revisions that WATCH read. An invalid command is rejected at EXEC,
and then nothing is executed.
"""

from __future__ import annotations

from raftkv import Client
from raftkv.errors import CommandError


class ShellTransaction:
    """The queued commands and watched keys of the shell.

    Attributes:
        is_open: MULTI is in effect.
    """

    def __init__(self, client: Client[bytes]) -> None:
        self.is_open = False
        self._client = client
        self._queue: list[list[bytes]] = []
        self._watched: dict[bytes, int] = {}

    def execute(self, args: list[bytes]) -> object:
        """Execute or queue one command and return its reply; raises like `Client.execute`."""
        name = args[0].upper()
        if name == b"WATCH" and len(args) > 1:
            return self._watch(args[1:])
        if name in (b"MULTI", b"EXEC", b"DISCARD", b"UNWATCH") and len(args) == 1:
            return self._control(name)
        if name == b"RESET":
            self._forget()
        elif self.is_open:
            self._queue.append(args)
            return b"QUEUED"
        return self._client.execute(*args)

    def _watch(self, keys: list[bytes]) -> object:
        if self.is_open:
            raise CommandError("ERR WATCH inside MULTI is not allowed")
        try:
            revisions = self._client.execute("KV", "TOKENS", *keys)
        except CommandError:
            # An earlier release, or a user whose rules were written for one.
            revisions = self._client.execute("KV", "REVISIONS", *keys)
        for key, revision in zip(keys, revisions, strict=True):
            self._watched.setdefault(key, revision)
        return b"OK"

    def _control(self, name: bytes) -> object:
        if name == b"MULTI":
            if self.is_open:
                raise CommandError("ERR MULTI calls can not be nested")
            self.is_open = True
        elif name == b"UNWATCH":
            self._watched = {}
        elif not self.is_open:
            raise CommandError(f"ERR {name.decode()} without MULTI")
        elif name == b"EXEC":
            request = self._request()
            self._forget()
            return self._client.execute(*request)
        else:
            self._forget()
        return b"OK"

    def _request(self) -> list[bytes | int]:
        request: list[bytes | int] = [b"KV", b"EXEC", len(self._watched)]
        for key, revision in self._watched.items():
            request += (key, revision)
        request.append(len(self._queue))
        for args in self._queue:
            request += (len(args), *args)
        return request

    def _forget(self) -> None:
        self.is_open = False
        self._queue = []
        self._watched = {}
