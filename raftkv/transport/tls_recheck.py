"""Disconnects TLS clients whose certificate may no longer be trusted after a CA was removed.

Only a new handshake can tell for certain, so every client with a certificate must reconnect, unless
a remaining CA signed it. Clients are closed a few at a time, each after its last reply or a
timeout. A client that is still trusted can reconnect at once.

Called only on the event loop thread.
"""

from __future__ import annotations

import math
import ssl
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Protocol

# The closes are spread over SPREAD_S, and each waits up to REPLY_WAIT_S for pending replies.
SPREAD_S: Final = 30
REPLY_WAIT_S: Final = 10


class TlsClient(Protocol):
    """The part of a TLS connection that the recheck uses."""

    @property
    def issuer(self) -> object:
        """Name of the CA that signed the certificate; None without a certificate."""
        ...

    def finish(self) -> None:
        """Accept no more requests, and close after the last reply."""
        ...

    def abort(self) -> None:
        """Close the socket at once; safe to call on a closed one."""
        ...


class CertificateRecheck:
    """Watches one node's trusted CAs, and closes the clients affected by a removal."""

    def __init__(
        self, context: Callable[[], ssl.SSLContext], clients: Callable[[], Iterable[TlsClient]]
    ) -> None:
        """Start watching; `context` returns the SSL context, `clients` the TLS connections."""
        self._context = context
        self._clients = clients
        self._current = context()
        self._waiting: deque[TlsClient] = deque()
        self._per_second = 0
        # Clients being closed, each with the second at which it is aborted.
        self._closing: deque[tuple[int, TlsClient]] = deque()

    def second_passed(self, second: int) -> None:
        """Check whether a CA was removed, and close the next group of clients."""
        context = self._context()
        if context is not self._current:
            before, self._current = self._current, context
            self._queue_affected(before, context)
        for _ in range(min(len(self._waiting), self._per_second)):
            client = self._waiting.popleft()
            client.finish()
            self._closing.append((second + REPLY_WAIT_S, client))
        while self._closing and self._closing[0][0] <= second:
            self._closing.popleft()[1].abort()

    def _queue_affected(self, before: ssl.SSLContext, now: ssl.SSLContext) -> None:
        removed = set(before.get_ca_certs(binary_form=True)) - set(
            now.get_ca_certs(binary_form=True)
        )
        if not removed:
            return
        remaining = {repr(one["subject"]) for one in now.get_ca_certs()}
        if len(remaining) < len(now.get_ca_certs()) or remaining & _removed_names(before, removed):
            # Several CAs share a name, so the issuer does not identify which one signed.
            remaining = set()
        self._waiting = deque(
            client
            for client in self._clients()
            if client.issuer is not None and repr(client.issuer) not in remaining
        )
        self._per_second = math.ceil(len(self._waiting) / SPREAD_S)


def _removed_names(before: ssl.SSLContext, removed: set[bytes]) -> set[str]:
    """Return the names of the CAs that are no longer trusted."""
    pairs = zip(before.get_ca_certs(binary_form=True), before.get_ca_certs(), strict=True)
    return {repr(one["subject"]) for raw, one in pairs if raw in removed}
