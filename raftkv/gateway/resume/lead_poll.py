"""Detects a new leader at once, by keeping a long poll open at every follower.

An answer is only a hint. It has the node probed, and `leader_watch` then checks it as any other.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from raftkv.errors import ProtocolError
from raftkv.gateway.discovery import Discovery, WatchedNode
from raftkv.gateway.probe import Probe

_RETRY_S: Final = 0.25
# A node before release 0.6.0 refuses the poll, and so does one that rejects the gateway's login.
_REFUSED_S: Final = 10.0


class LeadPoll:
    """Keeps a connection to each node that is not the leader, and offers it once that leads."""

    def __init__(self, discovery: Discovery) -> None:
        self._discovery = discovery
        self._offered: dict[WatchedNode, Probe] = {}
        discovery.companions.append(self._keep_polling)

    def take(self, node: WatchedNode) -> Probe:
        """Return a probe for a leader, which the caller closes; logged in already, if possible."""
        return self._offered.pop(node, None) or self._discovery.probe_of(node.address)

    async def _keep_polling(self, node: WatchedNode) -> None:
        while True:
            if node.may_lead_next:
                with contextlib.suppress(OSError, ProtocolError, UnicodeError):
                    await self._poll(node)
            await asyncio.sleep(_RETRY_S)

    async def _poll(self, node: WatchedNode) -> None:
        probe = self._discovery.probe_of(node.address)
        is_taken = False
        try:
            await probe.ask()
            leads = 0
            while leads == 0:
                (leads,) = await probe.exchange([(b"RAFT", b"GATEWAY", b"AWAIT")])
            if leads == 1:
                self._offered[node] = probe
                node.wake.set()
                try:
                    await asyncio.sleep(_RETRY_S)
                finally:
                    is_taken = self._offered.pop(node, None) is None
                return
        finally:
            if not is_taken:
                probe.close()
        await asyncio.sleep(_REFUSED_S)
