"""Traffic and lifecycle counters for a node's peer links.

Counting costs one integer addition per read or flush, and nothing per frame. Totals never decrease,
even when links close.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from raftkv.transport.link import PeerLink

# The metrics of `PeerMesh.counters`. Names that end in `_total` are counters; the rest are gauges.
PEER_METRICS: Final[Mapping[str, str]] = {
    "accepts_failed_total": "Times that accept() failed on the peer address",
    "bytes_received_total": "Bytes received from peers",
    "bytes_sent_total": "Bytes sent to peers",
    "frames_received_total": "Frames received from peers",
    "frames_sent_total": "Frames sent to peers",
    "handshakes_failed_total": "Accepted connections that closed before completing the handshake",
    "links": "Established peer links",
    "links_down_total": "Established links that closed",
    "links_refused_total": "Handshakes that ended with a refusal by either side",
    "links_unproven": "Accepted connections that have not authenticated yet",
    "links_up_total": "Links established",
    "queued_bytes": "Bytes queued for peers and not yet accepted by the operating system",
}


class LinkTotals:
    """Traffic totals of closed links, and counts of link events."""

    __slots__ = (
        "bytes_received",
        "bytes_sent",
        "frames_received",
        "frames_sent",
        "handshakes_failed",
        "links_down",
        "links_refused",
        "links_up",
    )

    def __init__(self) -> None:
        self.bytes_received = 0
        self.bytes_sent = 0
        self.frames_received = 0
        self.frames_sent = 0
        self.handshakes_failed = 0
        self.links_down = 0
        self.links_refused = 0
        self.links_up = 0

    def add(self, link: PeerLink) -> None:
        """Add the traffic of a link to the totals."""
        self.bytes_received += link.bytes_received
        self.bytes_sent += link.bytes_sent
        self.frames_received += link.frames_received
        self.frames_sent += link.frames_sent

    def as_dict(self, open_links: Iterable[PeerLink]) -> dict[str, int]:
        """Return the totals by metric name, including the traffic of `open_links`."""
        sums = LinkTotals()
        for name in self.__slots__:
            setattr(sums, name, getattr(self, name))
        for link in open_links:
            sums.add(link)
        return {f"{name}_total": getattr(sums, name) for name in self.__slots__}
