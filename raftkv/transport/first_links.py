"""The links that a node waits for after its start, before it reports that it is ready.

A rolling restart stops the next node once this one is ready, and the remaining two then need their
link. The wait is bounded, or one dead member would keep the others from becoming ready.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable
from typing import Final

from raftkv.types import Member, NodeId

# Enough for either side to dial, and to replace a half-open link.
ADDRESS_WAIT_S: Final = 2.0
# If both nodes have moved, neither finds the other until a cached DNS answer expires. Kubernetes
# caches them for 30 s.
NAME_WAIT_S: Final = 40.0


class FirstLinks:
    """Tracks the members that have not been linked since the start.

    Attributes:
        left_s: The remaining wait for each. None is ever added, so a ready node stays ready.
    """

    def __init__(self, members: Iterable[Member] = ()) -> None:
        self.left_s = {member.id: _wait_s(member.peer) for member in members}

    def advance(self, elapsed_s: float, missing: Collection[NodeId]) -> None:
        """Go on waiting only for the members that are still `missing`, and still have time."""
        self.left_s = {
            node: left_s - elapsed_s
            for node, left_s in self.left_s.items()
            if node in missing and left_s > elapsed_s
        }


def _wait_s(address: str) -> float:
    host = address.rpartition(":")[0].strip("[]")
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return ADDRESS_WAIT_S if host == "localhost" else NAME_WAIT_S
    return ADDRESS_WAIT_S
