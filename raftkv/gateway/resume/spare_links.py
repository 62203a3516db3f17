"""Idle connections to the followers, so that a failover need not wait for handshakes.

A spare has the gateway's login, and gets its client when it is used. Both the gateway and the node
keep spares only while they have plenty of room.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from raftkv.gateway.discovery import WatchedNode
from raftkv.gateway.resume.node_link import NodeLink

# Limit: spares at each node.
SPARES_MAX: Final = 256
_LOOK_S: Final = 0.25
# The pause after a handshake, as a multiple of its duration.
_PAUSE_FACTOR: Final = 2
# After a change of leader, clients use the spares, and nothing must compete with them.
_SETTLE_S: Final = 2.0
_REFUSED_S: Final = 10.0


class Demand(NamedTuple):
    """The gateway's clients, how many more it may accept, and whether a leader serves them."""

    clients: int = 0
    free_places: int = 0
    has_leader: bool = False


class SpareLinks:
    """Keeps as many spares at each follower as the gateway has clients.

    Args:
        open_spare: Returns a new spare, or None if the node refuses; raises `OSError`.
        credentials: Returns an object that changes with the gateway's certificates.
    """

    def __init__(
        self,
        open_spare: Callable[[str, tuple[str, int]], Awaitable[NodeLink | None]],
        credentials: Callable[[], object],
    ) -> None:
        self.demand: Callable[[], Demand] = Demand
        self._open_spare = open_spare
        self._credentials = credentials
        self._links: dict[WatchedNode, list[NodeLink]] = {}
        self._settled_s = 0.0

    def leader_changed(self) -> None:
        self._settled_s = time.monotonic() + _SETTLE_S

    def take(self, node: WatchedNode) -> NodeLink | None:
        links = self._links.get(node)
        while links:
            if not (link := links.pop()).is_lost:
                return link
        return None

    def drop(self, node: WatchedNode, *, keep: int = 0) -> None:
        links = self._links.get(node, [])
        while len(links) > keep:
            links.pop().abort()

    async def keep_at(self, node: WatchedNode) -> None:
        """Add and close a node's spares, until cancelled."""
        self._links[node] = []
        credentials = self._credentials()
        try:
            while True:
                before, credentials = credentials, self._credentials()
                if node.report is None or before is not credentials:
                    self.drop(node)
                await asyncio.sleep(await self._adjust(node))
        finally:
            self.drop(node)
            del self._links[node]

    async def _adjust(self, node: WatchedNode) -> float:
        """Take one step towards the wanted number; return the seconds until the next."""
        begun_s, demand, links = time.monotonic(), self.demand(), self._links[node]
        # A client takes two descriptors, so all spares take at most half of the free ones.
        limit = min(demand.free_places // len(self._links), SPARES_MAX)
        self.drop(node, keep=max(limit, 0))
        if not demand.has_leader or begun_s < self._settled_s or node.report is None:
            return _LOOK_S
        wanted = min(demand.clients, limit) if node.may_lead_next else 0
        links[:] = [link for link in links if not link.is_lost]
        if len(links) >= wanted:
            # Gradually, because short-lived clients would cost a handshake at every follower.
            self.drop(node, keep=max(wanted, len(links) - 1, 0) if node.may_lead_next else 0)
            return _LOOK_S
        with contextlib.suppress(OSError):
            link = await self._open_spare(node.address, node.report.endpoint)
            if link is None:
                return _REFUSED_S
            links.append(link)
            return min((time.monotonic() - begun_s) * _PAUSE_FACTOR, _LOOK_S)
        return _LOOK_S
