"""Which leader may serve a client, and the attempts to open a link to it."""

from __future__ import annotations

import asyncio
import ssl
from typing import Final, NamedTuple, Protocol

from raftkv.gateway.clock import Clock
from raftkv.gateway.resume.leader_watch import Leader, LeaderWatch
from raftkv.gateway.resume.linker import OWN_ADDRESSES, Linker, addresses_of
from raftkv.gateway.resume.node_link import NodeLink

_RETRY_S: Final = 0.02
_RETRY_S_MAX: Final = 1.0


class RouteHost(Protocol):
    """What the routes of a gateway share; see `resumer.Resumer`."""

    clock: Clock
    watch: LeaderWatch
    linker: Linker
    link_turns: asyncio.Semaphore

    def refusal(self, leader: Leader) -> str: ...


class Refusal(NamedTuple):
    """Why a client must be closed: one of `CLOSE_REASONS`, and the error for its requests."""

    reason: str
    error: str = ""


class ClientRoute:
    """One client's way to the leader.

    Attributes:
        leader: That of its latest link.
        addresses: See `linker.addresses_of`.
        verified_by: The context of its TLS handshake; None without TLS.
        lost_s: When a link last failed. The leader must have answered since.
        restores: Attempts to restore its state since the last that succeeded.
        failure: Why the last attempt to open a link failed.
    """

    def __init__(self, host: RouteHost, inherited_cluster_id: str | None) -> None:
        self._host = host
        self._inherited_cluster_id = inherited_cluster_id
        self.leader: Leader | None = None
        self.addresses: tuple[bytes, ...] = OWN_ADDRESSES
        self.verified_by: ssl.SSLContext | None = None
        self.lost_s = 0.0
        self.restores = 0
        self.failure = ""

    def attach(self, transport: asyncio.BaseTransport) -> None:
        self.verified_by = transport.get_extra_info("sslcontext")
        self.addresses = addresses_of(transport)

    @property
    def origin(self) -> str:
        """The client's address, for the log."""
        _, ip, port = self.addresses
        return f"{ip.decode() or 'localhost'}:{port.decode()}"

    @property
    def cluster_id(self) -> str | None:
        """That of its latest leader, also in an earlier process; None if it has had none."""
        return self.leader.cluster_id if self.leader else self._inherited_cluster_id

    def refusal(self, leader: Leader) -> Refusal | None:
        """Return why this leader must not serve the client, if there is a reason."""
        previous, why = self.cluster_id, self._host.refusal(leader)
        if previous is None and not why:
            # The files may have changed since its handshake.
            why = self._host.linker.refusal(leader, self.verified_by)
        if why:
            return Refusal("refused", f"ERR the gateway cannot serve clients: {why}")
        return None if previous in (None, leader.cluster_id) else Refusal("cluster_changed")

    async def open_link(self, losses: int) -> NodeLink | Refusal:
        """Try until a leader decides. After many `losses` of links, it pauses first."""
        host, failures = self._host, max(losses, self.restores)
        is_resumed = self.cluster_id is not None
        while True:
            if failures > 2:
                await host.clock.sleep(min(_RETRY_S * (failures - 2) ** 2, _RETRY_S_MAX))
            leader = await host.watch.confirmed(self.lost_s)
            if refusal := self.refusal(leader):
                return refusal
            try:
                async with host.link_turns:
                    link = await host.linker.open(leader, self.addresses, is_resumed=is_resumed)
            except OSError as error:
                self.failure = f"{leader.node.address}: {str(error) or 'no answer in time'}"
                self.lost_s, failures = host.clock.now_s(), failures + 1
                continue
            if isinstance(link, str):
                return Refusal("refused", link)
            self.leader = leader
            return link
