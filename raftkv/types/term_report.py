"""What a node tells a gateway that confirms reads; see docs/internals/gateway-reads.md."""

from __future__ import annotations

import msgspec


class TermReport(msgspec.Struct, array_like=True, frozen=True):
    """A node's term at one moment. A later release may append fields that have defaults.

    Attributes:
        term: 0 if the node confirms nothing.
        voters: Only from the leader: the id and the disk id of each voter.
    """

    cluster_id: str
    term: int
    node_id: str
    disk_id: str
    voters: tuple[tuple[str, str], ...] = ()
