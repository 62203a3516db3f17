"""Clients whose certificate may not be accepted any more, because a CA was taken away.

Only a handshake tells for certain. So those in doubt are asked to connect again: all who have shown
a certificate, unless a CA that stays has signed it. They go a few at a time, each once it has its
answers, and whoever waits for longer is disconnected. Who is still trusted is back at once.

Owner: the listener. Called only on the thread that owns the state.
"""

from __future__ import annotations

import math
import ssl
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Protocol

# All have gone after this time, and the answers that the last ones wait for.
SPREAD_S: Final = 30
ANSWERS_S: Final = 10


class Certified(Protocol):
    """A connection, as far as its certificate is concerned."""

    @property
    def issuer(self) -> object:
        """Name of the CA that has signed the certificate; None if it has shown none."""
        ...

    def finish(self) -> None:
        """Take no more requests, and end once all are answered."""
        ...

    def abort(self) -> None:
        """Close the socket at once; harmless where that is done."""
        ...


class Recertified:
    """Those of one node."""

    def __init__(
        self, context: Callable[[], ssl.SSLContext], clients: Callable[[], Iterable[Certified]]
    ) -> None:
        """Take what is in force now.

        Args:
            context: Returns that for the next client.
            clients: Returns those that came over TLS.
        """
        self._context = context
        self._clients = clients
        self._in_force = context()
        self._waiting: deque[Certified] = deque()
        self._each_second = 0
        # Those that go, by the second at which they are cut off.
        self._going: deque[tuple[int, Certified]] = deque()

    def second_passed(self, second: int) -> None:
        """Look whether a CA was taken away, and let the next clients go."""
        context = self._context()
        if context is not self._in_force:
            before, self._in_force = self._in_force, context
            self._doubt(before, context)
        for _ in range(min(len(self._waiting), self._each_second)):
            client = self._waiting.popleft()
            client.finish()
            self._going.append((second + ANSWERS_S, client))
        while self._going and self._going[0][0] <= second:
            self._going.popleft()[1].abort()

    def _doubt(self, before: ssl.SSLContext, now: ssl.SSLContext) -> None:
        gone = set(before.get_ca_certs(binary_form=True)) - set(now.get_ca_certs(binary_form=True))
        if not gone:
            return
        staying = {repr(one["subject"]) for one in now.get_ca_certs()}
        if len(staying) < len(now.get_ca_certs()) or staying & _names_gone(before, gone):
            # Several CAs of one name: which of them has signed cannot be seen.
            staying = set()
        self._waiting = deque(
            client
            for client in self._clients()
            if client.issuer is not None and repr(client.issuer) not in staying
        )
        self._each_second = math.ceil(len(self._waiting) / SPREAD_S)


def _names_gone(before: ssl.SSLContext, gone: set[bytes]) -> set[str]:
    """Return the names of the CAs that are not trusted any more."""
    pairs = zip(before.get_ca_certs(binary_form=True), before.get_ca_certs(), strict=True)
    return {repr(one["subject"]) for raw, one in pairs if raw in gone}
