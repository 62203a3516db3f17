"""A second connection per peer, for frames that must not wait for the main link's backlog.

A long command blocks the event loop. Data that the operating system has not accepted then stays
unsent, along with everything queued after it. A side link carries almost no traffic, so its socket
buffer always has room.

Invariants: the node that dialed a link also dials its side link, with the same handshake, secret
and TLS mode; a side link connects to the same process as its link and closes with it; a side link
that closes on its own is redialed and not reported.
"""

from __future__ import annotations

from collections.abc import Mapping

from raftkv.transport.dialer import Dialer
from raftkv.transport.link import PeerLink
from raftkv.types import NodeId


class SideLinks:
    """Manages the second connection to each peer, used for urgent frames, and its dialer."""

    def __init__(self, links: Mapping[NodeId, PeerLink]) -> None:
        """Create an empty set of side links; `links` holds the established main links."""
        self._links = links
        self._up: dict[NodeId, PeerLink] = {}
        self._dialers: dict[NodeId, Dialer] = {}
        self._lost: set[NodeId] = set()

    def is_lost(self, node: NodeId) -> bool:
        """Whether the current link to `node` had a side link, and has none now."""
        return node in self._lost and node not in self._up

    def get(self, node: NodeId) -> PeerLink | None:
        return self._up.get(node)

    def add_dialer(self, node: NodeId, dialer: Dialer) -> None:
        """Keep a dialer until the main link to `node` closes."""
        self._dialers[node] = dialer

    @property
    def dialers(self) -> list[Dialer]:
        """The active dialers."""
        return list(self._dialers.values())

    def _belongs(self, side: PeerLink) -> bool:
        """Whether a side link reaches the same process with the same secret as the main link."""
        link = self._links.get(side.node_id)
        return (
            link is not None
            and link.has_peer_of(side)
            and link.handshake.secret == side.handshake.secret
        )

    def link_up(self, side: PeerLink) -> None:
        """Register a side link, replacing any older one; close it if no main link matches."""
        node = side.node_id
        if not self._belongs(side):
            side.close("no link to that process")
            return
        if node in self._up:
            self._up[node].close("replaced by a newer side link")
        self._up[node] = side
        if node in self._dialers:
            self._dialers[node].link_up(side)

    def link_closed(self, side: PeerLink) -> None:
        """Forget a side link; its dialer reconnects."""
        node = side.node_id
        if self._up.get(node) is side:
            del self._up[node]
            self._lost.add(node)
        if node in self._dialers:
            self._dialers[node].link_closed(side)

    def end(self, node: NodeId) -> None:
        """Close the side link to `node`, and stop its dialer, after the main link has closed."""
        if node in self._dialers:
            self._dialers.pop(node).stop()
        if node in self._up:
            self._up[node].close("its link has ended")
        self._lost.discard(node)
