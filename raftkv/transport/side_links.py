"""A second connection beside each link, for frames that must not wait behind its backlog.

While a node executes a long command its event loop stands still, so whatever the operating
system has not taken stays unsent, with everything behind it. A side link carries almost nothing
and therefore always has room.

Invariants: the node that dialed a link dials its side link, with the same handshake, secret and
TLS; a side link belongs to the same process as its link and ends with it; its own end is not
reported, and it is dialed again.

Owner: transport.mesh. Tests: tests/unit/transport/test_side_links.py.
"""

from __future__ import annotations

from collections.abc import Mapping

from raftkv.transport.dialer import Dialer
from raftkv.transport.link import PeerLink
from raftkv.types import NodeId


class SideLinks:
    """The side links of one node, and their dialers."""

    def __init__(self, links: Mapping[NodeId, PeerLink]) -> None:
        """Start with none; `links` is the owner's table of the links that are up."""
        self._links = links
        self._up: dict[NodeId, PeerLink] = {}
        self._dialers: dict[NodeId, Dialer] = {}

    def get(self, node: NodeId) -> PeerLink | None:
        """Return the side link to a node, if one is up."""
        return self._up.get(node)

    def add_dialer(self, node: NodeId, dialer: Dialer) -> None:
        """Keep a dialer until the link to that node ends."""
        self._dialers[node] = dialer

    @property
    def dialers(self) -> list[Dialer]:
        """Those that are at work."""
        return list(self._dialers.values())

    def _belongs(self, side: PeerLink) -> bool:
        """Whether a proven side link comes from a process whose link is up."""
        link = self._links.get(side.node_id)
        if link is None or link.handshake.peer is None or side.handshake.peer is None:
            return False
        return (
            link.handshake.peer.incarnation == side.handshake.peer.incarnation
            and link.handshake.secret == side.handshake.secret
        )

    def link_up(self, side: PeerLink) -> None:
        """Enter a side link in place of an older one, or close it if it belongs to no link."""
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
        """Forget a side link; its dialer tries again."""
        node = side.node_id
        if self._up.get(node) is side:
            del self._up[node]
        if node in self._dialers:
            self._dialers[node].link_closed(side)

    def end(self, node: NodeId) -> None:
        """Give up the side link to a node whose link has ended."""
        if node in self._dialers:
            self._dialers.pop(node).stop()
        if node in self._up:
            self._up[node].close("its link has ended")
