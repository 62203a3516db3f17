"""Decides which node gets a new connection, and which node's connections are closed.

Pure functions of what the nodes last reported.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.client.served_cluster import ServedCluster
from raftkv.client.status import NodeStatus

# As in `kv.catalog.cluster_version`, which would load the command table at the start.
OLDEST_SERVED: Final = 8
# How long new connections wait for a leader before they are sent to another node.
ELECTION_S: Final = 3.0
# A node that is silent or leaderless this long, while another node leads, loses its connections.
STRANDED_S: Final = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeAnswer:
    """A node's answer to one probe.

    Attributes:
        address: `host:port` as configured or advertised.
        endpoint: IP address and port that answered; a host name may have several.
        asked_s: When the probe was sent.
        connected_s: When the connection on which it was sent was opened.
        status: None if the node rejected the query.
        refusal: The error that it replied with instead.
        named_cluster: The cluster id that it gave all the same; empty if it has joined none.
        members: Client addresses of all members.
        redirects: As a follower, the node replies MOVED instead of proxying.
        is_open: The node serves clients that have not logged in.
        is_protected: Clients from other machines must be refused. Only an exposed gateway asks.
        lets_outsiders_in: The node does not refuse them itself; see `previous_release`.
    """

    address: str
    endpoint: tuple[str, int]
    asked_s: float
    connected_s: float = 0.0
    status: NodeStatus | None = None
    refusal: str = ""
    named_cluster: str | None = None
    members: tuple[str, ...] = ()
    redirects: bool = False
    is_open: bool = False
    is_protected: bool = False
    lets_outsiders_in: bool = False

    @property
    def cluster_id(self) -> str:
        """Empty if the node has not named its cluster."""
        return self.status.cluster_id if self.status else self.named_cluster or ""

    def obstacle(self, served: ServedCluster) -> str:
        """Return why its cluster cannot take the place of the served one, or ""."""
        named = self.status.fields.get("cluster_id") if self.status else self.named_cluster
        if named is None:
            return ""
        return served.obstacle(self.cluster_id, self.revision if self.status else None)

    @property
    def revision(self) -> int:
        return int(self.status.fields.get("revision", 0)) if self.status else 0

    @property
    def has_old_version(self) -> bool:
        """Whether the node said that its cluster's version admits nodes older than 0.7.0."""
        level = int(self.status.fields.get("level", 0)) if self.status else 0
        return 0 < level < OLDEST_SERVED

    @property
    def is_leaderless(self) -> bool:
        """Whether the node said that it knows no leader."""
        if self.status is None:
            return self.refusal.startswith("CLUSTERDOWN")
        return not self.status.leader_id


def of_one_cluster(reports: Sequence[ProbeAnswer], served: ServedCluster) -> list[ProbeAnswer]:
    """Return the reports of the cluster to use; none if that would be a guess.

    The served cluster is kept, also during an election and while it is silent. It yields only to
    one that may replace it, and that alone has a leader.
    """
    clusters = {one.cluster_id for one in reports} - {""}
    if not served.cluster_id and len(clusters) < 2:
        return list(reports)
    led = {one.cluster_id for one in reports if not (one.is_leaderless or one.obstacle(served))}
    led.discard("")
    chosen = led.pop() if len(led) == 1 else served.cluster_id
    if clusters <= {chosen}:
        return [one for one in reports if one.cluster_id or not one.obstacle(served)]
    return [one for one in reports if chosen and one.cluster_id == chosen]


def find_leader(reports: Sequence[ProbeAnswer]) -> ProbeAnswer | None:
    """Return the leader's probe result, unless another node reports a leader in a later term."""
    led = [(one, one.status) for one in reports if one.status and one.status.leader_id]
    term = max((status.term for _, status in led), default=0)
    return next((one for one, status in led if status.is_leader and status.term == term), None)


def choose_node(reports: Sequence[ProbeAnswer], *, leaderless_s: float) -> ProbeAnswer | None:
    """Return the node for a new connection, or None if the connection should wait.

    Args:
        reports: Probe results of the responsive nodes.
        leaderless_s: For how long none of them has been the leader.
    """
    if leader := find_leader(reports):
        return leader
    if leaderless_s < ELECTION_S and any(one.status for one in reports):
        return None
    # A follower may reach a leader that the gateway cannot. Even a node without a leader serves
    # stale reads, and tells the client what is wrong. A witness serves neither reads nor watches.
    return min(
        (one for one in reports if not (one.status and one.status.is_witness)),
        key=lambda one: (one.is_leaderless, -one.status.term if one.status else 0),
        default=None,
    )


def nodes_for_setup(reports: Sequence[ProbeAnswer], cluster_id: str) -> list[ProbeAnswer]:
    """Return the nodes that may answer the setup of clients, those with the newest data first."""
    able = [
        one
        for one in reports
        if one.status and one.cluster_id == cluster_id and not one.status.is_witness
    ]
    return sorted(able, key=lambda one: -one.revision)
