"""Tracks a node's peer connections, from their creation until their sockets are released."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from raftkv.transport.handshake import (
    Side,
)
from raftkv.transport.link import PeerLink

# Maximum unauthenticated connections. At the limit, a new one evicts the oldest. A handshake takes
# milliseconds, so an attacker must keep opening this many within that time to lock peers out.
UNPROVEN_LINKS_MAX: Final = 64

# How long a stopping node waits for peers to read its queued frames.
_LINGER_S: Final = 0.25


class PeerConnections:
    """All links that hold a socket, established or not.

    Attributes:
        open: The links not yet reported as closed, oldest first.
    """

    def __init__(self) -> None:
        self.open: dict[PeerLink, None] = {}
        # Closed links whose last frames the peer has not read yet.
        self._lingering: set[PeerLink] = set()
        self._all_gone = asyncio.Event()

    def unproven(self) -> list[PeerLink]:
        """Return the accepted connections that have not authenticated yet."""
        return [
            link for link in self.open if link.side is Side.ACCEPTOR and link.handshake.peer is None
        ]

    def make_room(self) -> None:
        """Keep to `UNPROVEN_LINKS_MAX` when one more connection is accepted."""
        unproven = self.unproven()
        if len(unproven) >= UNPROVEN_LINKS_MAX:
            unproven[0].close("too many connections without a handshake")

    def link_closed(self, link: PeerLink) -> None:
        self.open.pop(link, None)
        if link.has_connection:
            self._lingering.add(link)
            self._all_gone.clear()

    def link_gone(self, link: PeerLink) -> None:
        self._lingering.discard(link)
        if not self._lingering:
            self._all_gone.set()

    def tick(self) -> None:
        for link in list(self.open):
            link.tick()
        for link in list(self._lingering):
            link.tick()

    async def release(self) -> None:
        """Give the peers of closed links a moment to read, then release the sockets."""
        if self._lingering:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._all_gone.wait(), _LINGER_S)
        for link in list(self._lingering):
            link.close("this node is stopping")
