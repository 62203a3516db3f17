"""Decides which members a node dials, and when."""

from __future__ import annotations

import random
from collections.abc import Callable, Container, Iterable, Mapping
from functools import partial

from raftkv.transport.dialer import Dialer
from raftkv.transport.handshake import (
    Side,
)
from raftkv.transport.link import PeerLink
from raftkv.transport.mesh_options import MeshTiming, TlsContexts
from raftkv.types import Member, NodeId


class MemberDialers:
    """One dialer for each member. Of two nodes without a link, the greater id dials first."""

    def __init__(
        self,
        node_id: NodeId,
        linked: Container[NodeId],
        make_link: Callable[[NodeId], PeerLink],
        random_source: random.Random,
        timing: MeshTiming,
        tls: TlsContexts | None,
    ) -> None:
        self._node_id = node_id
        self._linked = linked
        self._make_link = make_link
        self._random = random_source
        self._timing = timing
        self._tls = tls
        self._dialers: dict[NodeId, Dialer] = {}
        self._missing_ticks: dict[NodeId, int] = {}
        self._hurried: set[NodeId] = set()  # in this tick

    def get(self, node: NodeId) -> Dialer | None:
        return self._dialers.get(node)

    def take_all(self) -> list[Dialer]:
        """Forget all dialers, and return them for the caller to stop."""
        dialers, self._dialers = self._dialers, {}
        return list(dialers.values())

    def set_members(self, members: Mapping[NodeId, Member]) -> None:
        """Keep exactly one dialer for each member."""
        for node_id, dialer in list(self._dialers.items()):
            member = members.get(node_id)
            if member is None or member.peer != dialer.address:
                dialer.stop()
                del self._dialers[node_id]
        tls = self._tls
        for node_id, member in members.items():
            if node_id not in self._dialers:
                self._dialers[node_id] = dialer = Dialer(
                    member.peer,
                    partial(self._make_link, node_id),
                    self._random,
                    connect_timeout_s=self._timing.connect_timeout_s,
                    tls=None if tls is None else lambda: tls.dialing,
                    may_be_plain=tls is not None and not tls.is_required,
                )
                dialer.pause()
        self.resume()

    def dial_beside(
        self, link: PeerLink, address: str, make_link: Callable[[], PeerLink]
    ) -> Dialer:
        """Return a new dialer with the same IP address and TLS mode as `link`."""
        tls = self._tls
        return Dialer(
            address,
            make_link,
            self._random,
            connect_timeout_s=self._timing.connect_timeout_s,
            tls=(lambda: tls.dialing) if tls is not None and link.is_encrypted else None,
            ip_address=link.address.rpartition(":")[0],
        )

    def link_up(self, node: NodeId, link: PeerLink) -> None:
        """Stop dialing a member while this link lasts."""
        self._missing_ticks.pop(node, None)
        dialer = self._dialers.get(node)
        if dialer is not None:
            dialer.link_up(link)
            if link.side is Side.ACCEPTOR:
                dialer.pause()

    def tick(self, missing: Iterable[NodeId]) -> None:
        """Count one more tick for the members without a link."""
        self._missing_ticks = {node: self._missing_ticks.get(node, 0) + 1 for node in missing}
        self._hurried.clear()
        self.resume()

    def hurry(self, node: NodeId) -> None:
        """Dial a member at once, whatever its id; once a tick, since it may close every link."""
        dialer = self._dialers.get(node)
        if dialer is not None and node not in self._linked and node not in self._hurried:
            self._hurried.add(node)
            dialer.hurry()

    def resume(self) -> None:
        """Dial the members without a link, except those that still have time to dial first."""
        for node_id, dialer in self._dialers.items():
            is_late = self._missing_ticks.get(node_id, 0) >= self._timing.knock_ticks
            if node_id not in self._linked and (node_id < self._node_id or is_late):
                dialer.resume()
